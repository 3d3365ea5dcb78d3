"""A lookup: the scheduler's question, and the lookup thread's answer."""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import terrace
from terrace.engines.core.search.stored import Stored
from terrace.engines.vllm.connector.metadata import KeySalt
from terrace.operation import TIERS, TIERS_OF_MASK

# An answer is renewed after this time. The nodes keep what it has found twice as long.
FRESH_SECONDS = 5.0
LEASE_SECONDS = 2 * FRESH_SECONDS
_IS_ON_DISK = bytes(bool(tiers) and tiers[0] not in ("hbm", "dram") for tiers in TIERS_OF_MASK)
_ONLY_SHARED = 1 << TIERS.index("shared")


class Disk(NamedTuple):
    """A node's drives, or its way to the shared tier."""

    node: int
    is_shared: bool


@dataclass(frozen=True)
class Question:
    hashes: Sequence[bytes]
    prompt_tokens: int
    tokens_max: int  # of a hit: vLLM computes at least one token
    weights_digest: str
    salt: Callable[[], KeySalt | None]  # called on the lookup thread; None: nothing is stored
    tags: terrace.Retention | None = None
    counted: bool = True  # False: the nodes have counted its request already
    loads: bool = True  # False: it only serves the request's saves
    may_jump: bool = False  # vLLM can compute beside its load
    may_overlap: bool = False  # extra passes can compute beside its load
    compares: bool = True  # False: load all, also if computing seems faster
    partial_index: int | None = None  # this hash is that of a partial block of a prefill engine
    claimed_tokens: int = 0  # the first ones, which count as found for full attention
    asked: float = field(default_factory=time.monotonic)


@dataclass(frozen=True)
class OverlapPlan:
    """The workers load some of the first `estimate.load` blocks, and compute the others."""

    estimate: terrace.Estimate
    found: terrace.Result  # on all shards
    inputs_found: terrace.Result | None  # of the blocks' layer inputs

    def blocks(self, limit: int) -> int:
        """Up to the last one that it loads among the first `limit`."""
        return bytes(map(bool, self.found.codes)).rfind(0, 0, min(self.estimate.load, limit)) + 1


@dataclass(frozen=True)
class Choice:
    """How loading compares with computing."""

    token_seconds: float = 0  # to compute a token of the prompt, on average; 0: unknown
    # Loading more tokens would take longer than computing them. None: load all.
    worth_tokens: int | None = None
    overlap: OverlapPlan | None = None  # None: the workers only load
    block_seconds: tuple[float, float] = (0, 0)  # of the first group's, from memory and from disk
    checkpoint_seconds: float = 0  # to load the windows and states
    stretches: Sequence[range] = ()  # of stored tokens at whose ends vLLM can resume, for jumps


@dataclass(frozen=True)
class Answer(Stored):
    """What the nodes have of a request, and how it should get that."""

    is_remote: bool = False  # the node with most of its blocks is on another host
    exact_hashes: int = 0  # of an engine in `hot`: so many first hashes are stored as exact
    choice: Choice = Choice()
    legacy: Answer | None = None  # the same under the legacy identity, if that has more

    @staticmethod
    def of(stored: Stored) -> Answer:
        return Answer(**vars(stored))

    @functools.cached_property
    def on_disk(self) -> bytes:
        """For each block of the first group: 1 if a load reads it from NVMe or the shared tier."""
        return self.tiers.translate(_IS_ON_DISK)

    def disk_blocks(self, begin: int) -> int:
        """Of the first group's blocks of the hit, behind the first `begin` tokens."""
        if not self.hit_tokens:
            return 0
        size = self.block_tokens
        return self.on_disk.count(1, begin // size, self.hit_tokens // size)

    def in_memory(self, begin: int) -> int:
        """The longest hit that has no block on a disk behind the first `begin` tokens."""
        size = self.block_tokens
        return self.restorable((self.on_disk + b"\1").find(1, begin // size) * size)

    def sources(self, begin: int, end: int) -> dict[str, int]:
        """These tokens by vLLM's names of tiers. The first group speaks for all."""
        size = self.block_tokens
        disk = min(end - begin, self.on_disk.count(1, begin // size, -(-end // size)) * size)
        return {"disk": disk, "p2p" if self.is_remote else "host": end - begin - disk}

    def load_seconds(self, begin: int, end: int) -> float:
        """Of these tokens and a checkpoint, if nothing else loads."""
        (memory, disk), slow = self.choice.block_seconds, self.sources(begin, end)["disk"]
        seconds = (memory * (end - begin - slow) + disk * slow) / self.block_tokens
        return seconds + self.choice.checkpoint_seconds

    @property
    def disk(self) -> Disk:
        """The slowest one that a load would read."""
        return Disk(self.holder, _ONLY_SHARED in self.tiers)


@dataclass(eq=False)
class Lookup:
    """A question, and what has come of it so far. Each field is written once, by one thread."""

    question: Question
    # By the lookup thread. `tokens_bound` may come early: no hit is longer.
    tokens_bound: int | None = None
    answer: Answer | None = None
    seconds: float | None = None  # until the first of the two came
    leases: list[int] = field(default_factory=list)  # both threads take them out
    # By the scheduler:
    is_released: bool = False  # no load follows, so the leases end
    is_cancelled: bool = False  # nor does a save
    is_prefetched: bool = False
    prefetch_end: threading.Event | None = None

    def decides(self, local_tokens: int) -> bool:
        """Whether the answer is there, or cannot add to the tokens of vLLM's own cache."""
        is_miss = self.tokens_bound is not None and self.tokens_bound <= local_tokens
        return is_miss or self.answer is not None
