"""An engine without a model. It looks prompts up with the vLLM connector's code, and loads and
saves as that connector does: 8 shards, runs, and one save in each step."""

from __future__ import annotations

import collections
import ctypes
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar, cast

import terrace
from terrace.engines.core.search.checkpoints import replace_before
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.prefix_search import PrefixSearch
from terrace.engines.core.search.prompt_probe import Asks, PromptFacts, PromptProbe
from terrace.engines.core.search.rules import GroupRule, ResumeRule
from terrace.engines.vllm.connector.metadata import suffix_of_shard
from terrace.engines.vllm.connector.scheduler.lookup import LEASE_SECONDS

SHARDS = 8
BLOCK_TOKENS, RUN_BLOCKS, STEP_BLOCKS = 512, 4, 16
BLOCK_BYTES, STATE_BYTES = 8 << 10, 16 << 10  # of a shard
HEADER_BYTES = 4 << 10  # of each stored object
RUN_BYTES = SHARDS * (RUN_BLOCKS * BLOCK_BYTES + HEADER_BYTES)
_DEADLINE_SECONDS = 30
_CHECKPOINT = terrace.Retention(type="checkpoint")
_T = TypeVar("_T")


@dataclass(frozen=True)
class Sizes:
    block_bytes: int = BLOCK_BYTES
    state_bytes: int = STATE_BYTES
    step_blocks: int = STEP_BLOCKS  # that one save takes


_DEFAULT_SIZES = Sizes()


def _finish(task: Asks[_T]) -> _T:
    try:
        while True:
            next(task)  # the task itself waits for the operation
    except StopIteration as end:
        return cast(_T, end.value)


class Group:
    """One KV cache group. All blocks have the same bytes, so they share their memory."""

    def __init__(self, client: terrace.Client, rule: GroupRule, block_bytes: int) -> None:
        layer = terrace.Layer.opaque(block_bytes // BLOCK_TOKENS)
        model = terrace.Fingerprint("trace", tokens_per_chunk=BLOCK_TOKENS, layers=[layer])
        namespace, runs = client.namespace(f"group-{rule.group}", model), 1
        if not rule.trailing:
            namespace.open_runs(runs := RUN_BLOCKS)
        shards = tuple(map(suffix_of_shard, range(SHARDS)))
        self.stored = GroupNamespace(rule, shards, namespace, block_bytes, SHARDS, runs)
        self._memory = [bytearray(1024 * block_bytes) for _ in range(2)]
        self.source, self.target = (self._shards(each, block_bytes) for each in self._memory)

    def _shards(self, memory: bytearray, size: int) -> terrace.Shards:
        address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
        plane = terrace.Plane(address, size, size, len(memory) // size, 0)
        pool, namespace = terrace.Pool([plane]), self.stored.namespace
        return terrace.Shards(
            [terrace.Shard(namespace, suffix_of_shard(shard), pool) for shard in range(SHARDS)]
        )


class Engine:
    def __init__(self, client: terrace.Client, hybrid: bool, sizes: Sizes = _DEFAULT_SIZES) -> None:
        self._client = client
        self._step_blocks = sizes.step_blocks
        self.attention = Group(client, GroupRule(0, BLOCK_TOKENS, full=True), sizes.block_bytes)
        state = GroupRule(1, BLOCK_TOKENS, trailing=1, state=True)
        self.states = Group(client, state, sizes.state_bytes) if hybrid else None
        self.counts = collections.Counter[str]()

    def _search(
        self, hashes: Sequence[bytes], *, counted: bool, lease: float
    ) -> tuple[PromptProbe, PrefixSearch]:
        tokens = len(hashes) * BLOCK_TOKENS
        probe = PromptProbe(self._client, PromptFacts(b"", tokens + 1), _DEADLINE_SECONDS)
        groups = [group.stored for group in (self.attention, self.states) if group]
        search = PrefixSearch(probe, groups, hashes, BLOCK_TOKENS, ResumeRule(BLOCK_TOKENS))
        _finish(search.find(tokens, tokens + 1, counted=counted, lease=lease))
        _finish(search.find_checkpoint(tokens, lease))
        return probe, search

    def stored_blocks(self, hashes: Sequence[bytes]) -> int:
        """Of the prefix that a request would hit. This is no use of it."""
        _, search = self._search(hashes, counted=False, lease=0)
        return search.answer(len(hashes) * BLOCK_TOKENS).hit_tokens // BLOCK_TOKENS

    def serve(self, hashes: Sequence[bytes]) -> Iterator[None]:
        """Yields after each step."""
        tokens = len(hashes) * BLOCK_TOKENS
        probe, search = self._search(hashes, counted=True, lease=LEASE_SECONDS)
        answer = search.answer(tokens)
        hit, branch = answer.hit_tokens // BLOCK_TOKENS, answer.attended_tokens // BLOCK_TOKENS
        self._load(hashes, hit, answer.runs, answer.place)
        for lease in probe.leases:
            self._client.release(lease)
        self.counts.update(asked=len(hashes), hit=hit)
        for begin in range(hit - hit % RUN_BLOCKS, len(hashes), self._step_blocks):
            yield
            end = min(begin + self._step_blocks, len(hashes))
            batches = self._attention_of(hashes, begin, end, answer.runs, answer.place)
            if self.states:
                batches += self._states_of(
                    hashes, range(max(begin, hit), end), branch, answer.place
                )
            self._save(batches)
        if self.states and (answer.attended_tokens or hit):
            _finish(replace_before(tokens, BLOCK_TOKENS, search, answer))

    def _load(self, hashes: Sequence[bytes], hit: int, runs: bytes, place: Any) -> None:
        names, sizes = list[bytes](), list[int]()
        for first in range(0, hit, RUN_BLOCKS):
            count = min(RUN_BLOCKS, hit - first)
            if runs[first // RUN_BLOCKS :][:1] == b"\1":
                names, sizes = [*names, hashes[first + RUN_BLOCKS - 1]], [*sizes, count]
            else:
                names, sizes = [*names, *hashes[first : first + count]], [*sizes, *[0] * count]
        if not hit:
            return
        batches = [_batch(self.attention.target, names, sizes, place=place)]
        if self.states:
            batches.append(_batch(self.states.target, [hashes[hit - 1]], [0], place=place))
        loaded = self._client.load_named(batches, deadline=_DEADLINE_SECONDS).wait()
        self.counts["loads failed"] += loaded.status is not terrace.Status.OK

    def _attention_of(
        self, hashes: Sequence[bytes], begin: int, end: int, runs: bytes, place: Any
    ) -> list[terrace.NamedBlocks]:
        """Without the runs that the lookup has found."""
        batches, shards = [], self.attention.source
        for first in range(begin, end, RUN_BLOCKS):
            own, parent = hashes[first : first + RUN_BLOCKS], hashes[first - 1] if first else None
            if len(own) < RUN_BLOCKS:
                batches.append(_batch(shards, own, [0] * len(own), parent=parent, place=place))
            elif runs[first // RUN_BLOCKS :][:1] != b"\1":
                batches.append(_batch(shards, own[-1:], [RUN_BLOCKS], parent=parent, place=place))
        return batches

    def _states_of(
        self, hashes: Sequence[bytes], blocks: range, branch: int, place: Any
    ) -> list[terrace.NamedBlocks]:
        """At the end of the prompt, and where it branches from another one."""
        assert self.states is not None
        return [
            _batch(
                self.states.source, [hashes[end - 1]], [0], place=place,
                retention=None if end == branch else _CHECKPOINT,
            )
            for end in sorted({branch, len(hashes)})
            if end - 1 in blocks
        ]  # fmt: skip

    def _save(self, batches: list[terrace.NamedBlocks]) -> None:
        if batches:
            codes = self._client.save_named(batches, deadline=_DEADLINE_SECONDS).wait().codes
            stored = codes.count(terrace.Status.OK) + codes.count(terrace.Status.ALREADY_EXISTS)
            self.counts.update(saved=len(codes), refused=len(codes) - stored)


def _batch(
    shards: terrace.Shards, names: Sequence[bytes], sizes: list[int], **more: Any
) -> terrace.NamedBlocks:
    ids = range(sum(max(size, 1) for size in sizes))
    return terrace.NamedBlocks(shards, terrace.Names.of(names), sizes, ids, **more)
