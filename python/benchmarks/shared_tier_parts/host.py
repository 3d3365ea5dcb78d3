"""A node with a shared tier, and its engine."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable, Iterator, Sequence

import bench_report
from sharded_engine import RUN_TOKENS, Prompt, ShardedEngine, prompt_of
from support.metrics import scrape
from terrace.local_node import LocalNode

TOKENS_PER_SECOND = 10_000  # that a host saves
OBJECT_BYTES = 16 << 10  # of a run in one shard
TURN_RUNS = 16
UNLIMITED = "1TiB"
_TURNS = 3  # of a conversation
_LIVE_CONVERSATIONS = 24  # a turn follows the one before after 10 s, when DRAM has lost it
_WAIT_SECONDS = 30
_POLL_SECONDS = 0.01


class Host(contextlib.ExitStack):
    """It ends as in a crash."""

    def __init__(
        self,
        medium_options: Sequence[str],
        *,
        dram: str = "32MiB",
        medium_size: str = UNLIMITED,
        object_bytes: int = OBJECT_BYTES,
        runs_max: int = _TURNS * TURN_RUNS,
    ) -> None:
        super().__init__()
        sizes = ("--dram-bytes", dram, "--shared-bytes-max", medium_size)
        self.node = LocalNode(*medium_options, *sizes)
        self.callback(self.node.kill)
        self.engine = self.enter_context(ShardedEngine(self.node.endpoint, object_bytes, runs_max))

    def count(self, name: str) -> float:
        """Of the node's counters for the shared tier."""
        return scrape(self.node.metrics_port).total(f"terrace_storage_shared_{name}_total")

    def wait_for(self, prompts: Iterable[Prompt]) -> None:
        """Until a lookup finds each one as a whole. Raises Unmeasurable."""
        deadline = time.monotonic() + _WAIT_SECONDS
        for prompt in prompts:
            while self.engine.stored_runs(prompt) < len(prompt):
                if time.monotonic() > deadline:
                    raise bench_report.Unmeasurable(f"the node does not find {prompt[0]!r}")
                time.sleep(_POLL_SECONDS)

    def publish(self, prompts: Iterable[Prompt]) -> None:
        """As an orderly stop does, which this is. Its DRAM must hold them."""
        for prompt in prompts:
            if not self.engine.save(prompt):
                raise bench_report.Unmeasurable(f"the node has refused {prompt[0]!r}")
        self.node.stop()


def paced_turns(name: str, seconds: float) -> Iterator[tuple[str, Prompt]]:
    """Sessions and their prompts, whose new tokens come at TOKENS_PER_SECOND. Raises Unmeasurable
    if the caller cannot keep that pace."""
    pause = TURN_RUNS * RUN_TOKENS / TOKENS_PER_SECOND
    began = time.monotonic()
    for number in range(int(seconds / pause)):
        time.sleep(max(0, began + number * pause - time.monotonic()))
        rounds, user = divmod(number, _LIVE_CONVERSATIONS)
        conversation, turn = divmod(rounds, _TURNS)
        session = f"{name}-{user}-{conversation}"
        yield session, prompt_of(session, (turn + 1) * TURN_RUNS)
    if time.monotonic() > began + seconds + _TURNS * pause:
        raise bench_report.Unmeasurable(f"a host saves less than {TOKENS_PER_SECOND} tokens/s")
