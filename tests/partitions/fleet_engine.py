"""Makes the calls of an adapter with tiny blocks and without a model. It reads one call from each
line of its input, and prints the result. Both are JSON.

Usage: fleet_engine.py OPTIONS_AS_JSON"""

import ctypes
import hashlib
import itertools
import json
import logging
import sys
import time
import zlib
from collections.abc import Sequence
from typing import Any

import terrace
from terrace.engines.core.identity.records import Identity, IdentityRecords
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.prefix_search import PrefixSearch
from terrace.engines.core.search.prompt_probe import PromptFacts, PromptProbe
from terrace.engines.core.search.rules import GroupRule, ResumeRule
from terrace.engines.core.search.stored import Stored

BLOCK_TOKENS = 64
COPY_SECONDS_MAX = 0.3  # for the few blocks of one shard
PROMPT_BLOCKS_MAX = 1024
RING_BYTES = 16 << 20
SYSTEM_PROMPT_BLOCKS = 22
# The blocks of a run, and the last blocks that a prefix needs of each further KV cache group.
MODELS = {
    "dense": (4, ()),
    "window": (4, (16, 16, 16)),
    "long-window": (4, (600,)),  # more keys than a message has, as with pages of one token
    "state": (1, (1, 1)),
}


def prefix_of(codes: Sequence[int]) -> int:
    return next((i for i, code in enumerate(codes) if code), len(codes))


def names_of(conversation: int, blocks: int) -> list[bytes]:
    """Conversations with negative numbers share a system prompt."""
    shared = SYSTEM_PROMPT_BLOCKS if conversation < 0 else 0
    owners = (b"system" if block < shared else b"%d" % conversation for block in range(blocks))
    return [b"%s.%d" % (owner, block) for block, owner in enumerate(owners)]


def ignore(_: int) -> None:
    pass


class Calls:
    """A prompt is the first blocks of a numbered conversation."""

    def __init__(
        self, block_bytes: int = 256, shards: int = 2, deadline: float = 30, model: str = "dense",
        is_rank: bool = False, **options: Any,
    ) -> None:  # fmt: skip
        """`is_rank`: it looks up as one of several ranks does."""
        self._is_rank = is_rank
        self._run_blocks, windows = MODELS[model]
        self._block_bytes, self._deadline = block_bytes, deadline
        rings = {"load_ring_bytes": RING_BYTES, "save_ring_bytes": RING_BYTES}
        self._client = terrace.Client(device="cpu", **rings, **{"node_patience": 10} | options)
        pool_type = ctypes.c_char * (PROMPT_BLOCKS_MAX * block_bytes)
        self._pools = [pool_type() for _ in range(shards)]
        self._groups = [self._open(model, GroupRule(0, BLOCK_TOKENS, full=True), self._run_blocks)]
        for group, trailing in enumerate(windows, 1):
            self._groups.append(self._open(model, GroupRule(group, BLOCK_TOKENS, trailing), 1))
        self._shards, *self._window_shards = map(self._with_pools, self._groups)

    def _open(self, model: str, rule: GroupRule, run_blocks: int) -> GroupNamespace:
        layers = [terrace.Layer.opaque(self._block_bytes // BLOCK_TOKENS)]
        name = f"{model}-{rule.group}"
        fingerprint = terrace.Fingerprint(name, tokens_per_chunk=BLOCK_TOKENS, layers=layers)
        namespace = self._client.namespace(name, fingerprint)
        if run_blocks > 1:
            namespace.open_runs(run_blocks)
        shards = tuple(bytes([shard]) for shard in range(len(self._pools)))
        return GroupNamespace(rule, shards, namespace, self._block_bytes, len(shards), run_blocks)

    def _with_pools(self, group: GroupNamespace) -> terrace.Shards:
        shards = enumerate(group.shards)
        return terrace.Shards([terrace.Shard(group.namespace, s, self._pool(i)) for i, s in shards])

    def _pool(self, shard: int) -> terrace.Pool:
        address, size = ctypes.addressof(self._pools[shard]), self._block_bytes
        return terrace.Pool([terrace.Plane(address, size, size, PROMPT_BLOCKS_MAX, 0)])

    def sessions(self) -> int:
        return sum(node.up for node in self._client.nodes())

    def members(self) -> int:
        return sum(node.state == "up" for node in self._client.nodes())

    def is_copying(self) -> bool:
        before = self._client.statistics()["bytes_copied"]
        time.sleep(COPY_SECONDS_MAX)
        return self._client.statistics()["bytes_copied"] > before

    def compare_identities(self, dtype: str) -> None:
        """Starts the thread that every adapter runs. Its warnings go to the host's log."""
        identity = Identity.of("vllm", "any", {"weights": "w", "dtype": dtype})
        IdentityRecords(self._client, identity, logging.getLogger())

    def requests(self, conversations: Sequence[int], blocks: int, store: bool = True) -> list[int]:
        """Returns for each prompt how many blocks were loaded."""
        return [self._request(names_of(each, blocks), store) for each in conversations]

    def timed_lookup(self, conversation: int, blocks: int) -> tuple[int, float]:
        """Returns the found blocks, and the seconds."""
        names = names_of(conversation, blocks)
        begin = time.monotonic()
        found = self._look_up(names)
        return found.hit_tokens // BLOCK_TOKENS, time.monotonic() - begin

    def erase(self, conversation: int, blocks: Sequence[int]) -> None:
        """Erases the objects of the first KV cache group that end in these blocks."""
        group = self._groups[0]
        names = names_of(conversation, max(blocks) + 1)
        raw_keys = [names[block] + shard for block in blocks for shard in group.shards]
        keys = group.namespace.raw_keys(raw_keys)
        group.namespace.erase(keys).wait()
        if self._run_blocks > 1:
            group.namespace.runs.erase(keys).wait()

    def report_compute(self, tokens: int, seconds: float) -> None:
        self._client.report_compute(tokens, seconds)

    def _look_up(self, names: list[bytes]) -> Stored:
        """As the vLLM connector does, which wants an early bound of the hit."""
        tokens = len(names) * BLOCK_TOKENS
        facts = PromptFacts(b"", tokens, seed=zlib.crc32(names[-1]) if self._is_rank else 0)
        probe = PromptProbe(self._client, facts, self._deadline)
        search = PrefixSearch(probe, self._groups, names, BLOCK_TOKENS, ResumeRule(BLOCK_TOKENS))
        for operations in itertools.chain(
            search.find(tokens, tokens, counted=True, lease=0, tell_bound=ignore),
            search.find_checkpoint(tokens, lease=0),
        ):
            for operation in operations:
                operation.wait()
        return search.answer(tokens)

    def _request(self, names: list[bytes], store: bool) -> int:
        found = self._look_up(names)
        hit = self._load(names[: found.hit_tokens // BLOCK_TOKENS], found)
        if store and hit < len(names):
            self._save(names, hit, found)
        return hit

    def _kv(self, names: Sequence[bytes], shard: int) -> bytes:
        seeds = (hashlib.shake_128(name + bytes([shard])) for name in names)
        return b"".join(seed.digest(self._block_bytes) for seed in seeds)

    def _load(self, names: list[bytes], found: Stored) -> int:
        if not names:
            return 0
        for pool in self._pools:
            ctypes.memset(pool, 0, len(pool))
        batch = self._batch(names, 0, found.runs, place=found.place)
        hit = prefix_of(self._client.load_named([batch], deadline=self._deadline).wait().codes)
        for shard, pool in enumerate(self._pools):
            assert pool[: hit * self._block_bytes] == self._kv(names[:hit], shard)
        return hit

    def _save(self, names: list[bytes], hit: int, found: Stored) -> None:
        for shard, pool in enumerate(self._pools):
            pool.raw = self._kv(names, shard)
        each = self._run_blocks
        runs = len(names) // each
        begin = hit - hit % each if hit // each < runs else hit
        parent = names[begin - 1] if begin else None
        batches = [self._batch(names, begin, [True] * runs, place=found.place, parent=parent)]
        batches += self._checkpoint(names, found)
        # An engine also keeps a checkpoint where a prompt leaves the stored prefix.
        if found.attended_tokens > found.hit_tokens:
            batches += self._checkpoint(names[: found.attended_tokens // BLOCK_TOKENS], found)
        self._client.save_named(batches, deadline=self._deadline).wait()

    def _checkpoint(self, names: list[bytes], found: Stored) -> list[terrace.NamedBlocks]:
        batches = []
        for group, shards in zip(self._groups[1:], self._window_shards, strict=True):
            ids = range(len(names))[-group.rule.trailing :]
            objects, single = terrace.Names.of(names[ids.start :]), [0] * len(ids)
            batches.append(terrace.NamedBlocks(shards, objects, single, ids, place=found.place))
        return batches

    def _batch(
        self, names: list[bytes], begin: int, is_run: Sequence[int], **options: Any
    ) -> terrace.NamedBlocks:
        each = self._run_blocks
        last_names, run_blocks, end = [], [], begin
        while end < len(names):
            fits = each > 1 and end % each == 0 and end + each <= len(names)
            run_blocks.append(each if fits and is_run[end // each] else 0)
            end += run_blocks[-1] or 1
            last_names.append(names[end - 1])
        objects = terrace.Names.of(last_names)
        return terrace.NamedBlocks(self._shards, objects, run_blocks, range(begin, end), **options)


def main() -> None:
    calls = Calls(**json.loads(sys.argv[1]))
    for line in sys.stdin:
        method, arguments, options = json.loads(line)
        print(json.dumps(getattr(calls, method)(*arguments, **options)), flush=True)


if __name__ == "__main__":
    main()
