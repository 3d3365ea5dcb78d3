"""What the nodes have of a request: the question to the lookup thread, and its answer."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import terrace
from terrace.engines.vllm_connector.messages import Subject
from terrace.engines.vllm_connector.rules import restorable_tokens
from terrace.engines.vllm_internals.groups import GroupRule

# An answer of the nodes is used for this long, and the found objects are kept from eviction twice
# as long. Afterwards the scheduler asks again.
FRESH_SECONDS = 5.0
LEASE_SECONDS = 2 * FRESH_SECONDS


@dataclass
class Store:
    """The objects of one KV cache group in one namespace."""

    rule: GroupRule
    shards: tuple[int, ...]
    namespace: terrace.Namespace
    shard_bytes: int  # of a block
    worker_shards: int  # that the first worker loads
    run_blocks: int = 1

    def keys(self, hashes: list[bytes], subject: Subject, shard: int) -> bytes:
        return self.namespace.raw_keys(subject.names(hashes, shard))


@dataclass(frozen=True)
class SplitPlan:
    """The workers load some of the first `estimate.load` blocks, and compute the others."""

    estimate: terrace.Estimate
    found: terrace.Result  # on all shards


@dataclass(eq=False)
class Lookup:
    """What the nodes have of a list of blocks, once `done`. The lookup thread writes, the scheduler
    reads `done` first."""

    hashes: Sequence[bytes]
    hash_tokens: int
    prompt_tokens: int
    tokens_max: int  # of a hit: vLLM computes at least one token
    subject: Callable[[], Subject | None]  # called on the lookup thread; None: nothing is stored
    tags: terrace.Retention | None = None
    counted: bool = True  # False: the nodes have counted its request already
    loads: bool = True  # False: only the place is needed
    may_split: bool = True  # False: no side pass can compute beside its load
    former: bool = False  # it looks under the former identity
    compares: bool = True  # False: load all, also if computing seems faster
    asked: float = field(default_factory=time.monotonic)
    begun: bool = False
    done: bool = False
    place: terrace.Place | None = None
    failed: bool = False  # for some blocks there was no answer, so they count as missing
    dropped: bool = False  # the scheduler needs neither the answer nor the leases
    leases: list[int] = field(default_factory=list)
    stores: Sequence[Store] = ()
    # For each store: [i] is 0 if all its shards have block i, else 1. Empty: nothing is there.
    missing: list[bytearray] = field(default_factory=list)
    runs: bytes = b""  # as terrace.Result.runs
    hit_tokens: int = 0  # hit(tokens_max), so that the scheduler does not search
    attended_tokens: int = 0  # the same for attended()
    tail: int = 0  # the tokens up to a checkpoint inside a block; 0: there is none
    compute_seconds: float = 0  # of the prompt; 0: unknown
    waits_for: int = 0  # operations
    # Loading more tokens would take longer than computing them. None: load all.
    worth_tokens: int | None = None
    # Of the first store's first shard: keys and what was found. All load alike.
    sample: tuple[bytes, terrace.Result] | None = None
    split: SplitPlan | None = None  # None: the workers only load
    inputs: terrace.Result | None = None  # what was found of the blocks' layer inputs
    # Of an engine in `hot`: so many first hashes are stored as exact. None: not known yet.
    exact_hashes: int | None = None

    def hashes_of(self, store: Store) -> list[bytes]:
        """Of the store's blocks."""
        step = store.rule.block_tokens // self.hash_tokens
        return list(self.hashes[step - 1 :: step])  # a block's last hash covers all of it

    def restorable(self, limit: int) -> int:
        """The longest prefix of whole blocks, within `limit` tokens, that vLLM can resume from."""
        rules = [store.rule for store in self.stores]
        return restorable_tokens(self.missing, rules, limit) if self.missing else 0

    def hit(self, limit: int) -> int:
        """The same with a partial tail."""
        return max(self.restorable(limit), self.tail if self.tail <= limit else 0)

    def attended(self, limit: int) -> int:
        """As restorable(), for the groups with full attention alone. They come first."""
        rules = [store.rule for store in self.stores if store.rule.full]
        missing = self.missing[: len(rules)]
        return restorable_tokens(missing, rules, limit) if missing else 0

    @property
    def may_fill_gaps(self) -> bool:
        """Whether a side pass can continue behind any loaded block."""
        return len({store.rule for store in self.stores}) == 1

    @property
    def holder(self) -> int:
        """The id of the node with most of its blocks, from a terrace_place."""
        return int.from_bytes((self.place or b"")[8:16], "little")

    def split_end(self) -> int:
        """The tokens up to the last block that the split loads."""
        assert self.split is not None
        size = self.stores[0].rule.block_tokens
        blocks = min(self.split.estimate.load, self.tokens_max // size)
        return (bytes(map(bool, self.split.found.codes)).rfind(0, 0, blocks) + 1) * size
