"""What the scheduler knows of a request."""

from __future__ import annotations

import hashlib
import math
import time
from array import array
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

import terrace
from terrace.engines.identity.checkpoint import adapter_digest
from terrace.engines.vllm_connector.document_requests import DocumentRequest
from terrace.engines.vllm_connector.found import Lookup
from terrace.engines.vllm_connector.handover import Awaited, PartialBlock
from terrace.engines.vllm_connector.messages import (
    Adapter,
    GroupBlocks,
    Split,
    Subject,
    approximate_hashes,
)
from terrace.engines.vllm_connector.scores import TokenScores
from terrace.engines.vllm_hashes import ContentHashes
from terrace.engines.vllm_internals.groups import GroupRule
from terrace.engines.vllm_internals.scheduler import Request

_NULL_BLOCK = 0  # vLLM's placeholder for a block that the request does not need
_EXACT_LAST_TOKENS = 64  # of a load in `hot`


@dataclass(eq=False)
class Known:
    """A request that vLLM has not finished."""

    request: Request
    hashes: ContentHashes
    hash_tokens: int
    retention: terrace.Retention | None = None
    adapter: Adapter | None = None  # of a request with one, after find_adapter()
    lookup: Lookup | None = None
    former_lookup: Lookup | None = None  # the same under the former identity
    loads_former: bool = False  # that one has found more
    counted: Lookup | None = None  # the one that tells the nodes of the request
    place: terrace.Place | None = None  # of its blocks, also the generated ones
    needs_place: bool = True  # its next save needs a lookup first
    placing: Lookup | None = None  # that lookup, while the saves wait for it
    placing_until: float = 0.0
    update: str = ""  # the weights for which `lookup` was made
    gave_up: bool = False  # a load or lookup failed: vLLM computes, else it would ask for ever
    local_tokens: int = 0  # found in vLLM's own prefix cache
    stored_tokens: int = 0  # that the nodes have or were sent
    found_tokens: int = 0  # that the nodes had at its lookup
    found_tail: int = 0  # Lookup.tail
    has_run: bool = False  # in its present blocks, so none of them waits for a load
    saves: bool = True
    compute_seconds: float = 0  # of the tokens of its load; 0: unknown
    stored_runs: bytes = b""  # Lookup.runs, for its load
    spared_tokens: int = 0  # stored ones that are counted as not worth loading
    by_layer: bool = False  # it would run while its blocks arrive
    documents: DocumentRequest | None = None  # if it names any
    hot: bool = False  # its engine's form
    exact_hashes: int = 0  # in `hot`: it loads so many first hashes from exact writers
    scores: TokenScores | None = None  # of the first tokens of its prompt
    awaited: Awaited | None = None  # in decode, until vLLM gives it blocks
    unsaved_partial: PartialBlock | None = None  # in prefill
    partial_end: int = 0  # tokens, once that block was sent

    @property
    def approximate(self) -> bool:
        """Its blocks may be, so none of them is loaded or saved as a prefix."""
        return self.documents is not None and self.documents.search is not None

    @property
    def has_documents(self) -> bool:
        """That were not refused."""
        return self.documents is not None and self.documents.plan is not None

    @property
    def lookups(self) -> list[Lookup]:
        return [each for each in (self.lookup, self.former_lookup) if each is not None]

    def find_adapter(self) -> None:
        """Reads files, so it is a job for the lookup thread. Raises UnknownCheckpoint."""
        number, path = self.request.adapter()
        self.adapter = Adapter(number, adapter_digest(path))

    def subject(self, update: str) -> Subject | None:
        """`update`: a digest of the weights, if they have changed. None: the adapter is unknown."""
        adapter = self.adapter
        if adapter is None and self.request.has_adapter:
            return None
        if adapter is None and not update:
            return Subject()
        text = f"{update} {adapter.digest if adapter else ''}"
        return Subject(hashlib.sha256(text.encode()).digest()[:16], adapter)

    def waits_for_place(self) -> bool:
        if self.placing is not None:
            if not self.placing.done and time.monotonic() < self.placing_until:
                return True
            self.place, self.placing = self.placing.place or self.place, None
        return False

    @property
    def splits(self) -> bool:
        """Its lookup has planned to compute beside the load."""
        return self.lookup is not None and self.lookup.split is not None and not self.loads_former

    def split(self, end: int, rates: bytes) -> Split:
        """If it `splits`. For a load that ends after `end` tokens."""
        lookup = self.lookup
        assert lookup is not None
        assert lookup.split is not None
        size = lookup.stores[0].rule.block_tokens
        return Split(
            array("i", self.request.all_token_ids[:end]),
            self.request.num_tokens,
            self.local_tokens // size,
            lookup.split.found.first(end // size),
            lookup.inputs and lookup.inputs.first(end // size),
            rates,
            lookup.split.estimate.compute_seconds,
            self.request.lora,
        )

    def hashed_tokens(self) -> int:
        return len(self.hashes.all()) * self.hash_tokens

    def stored_hash(self, tokens: int, *, saves: bool = False) -> bytes:
        """Covers the first `tokens` tokens. An engine in `hot` saves nothing as exact."""
        hash_ = bytes(self.hashes.all()[tokens // self.hash_tokens - 1])
        if not self.hot or (not saves and tokens <= self.exact_hashes * self.hash_tokens):
            return hash_
        return approximate_hashes([hash_])[0]

    def stored_hashes(self) -> list[bytes]:
        """Of the stored tokens, as the nodes know them."""
        hashes = self.hashes.all()[: self.stored_tokens // self.hash_tokens]
        return approximate_hashes(hashes, self.exact_hashes) if self.hot else hashes

    def blocks(
        self, rule: GroupRule, ids: Sequence[int], begin: int, end: int, *, saves: bool = False
    ) -> GroupBlocks:
        """The blocks that end after token `begin` and by token `end`, without those that vLLM
        skips. `ids` is the request's block table."""
        size = rule.block_tokens
        return self.chosen_blocks(rule, ids, range(begin // size, end // size), saves=saves)

    def chosen_blocks(
        self, rule: GroupRule, ids: Sequence[int], chosen: Iterable[int], *, saves: bool
    ) -> GroupBlocks:
        """As blocks(), for these ascending places in the table."""
        size = rule.block_tokens
        wanted = [i for i in chosen if ids[i] != _NULL_BLOCK]
        hashes = [self.stored_hash((i + 1) * size, saves=saves) for i in wanted]
        follows = wanted and wanted[0] > 0 and wanted[-1] - wanted[0] == len(wanted) - 1
        parent = self.stored_hash(wanted[0] * size) if follows else None
        ends = int(wanted[:1] == [0]), math.ceil(_EXACT_LAST_TOKENS / size)
        scores = self.scores.of_blocks(wanted, size) if saves and self.scores else None
        return GroupBlocks(rule.group, hashes, [ids[i] for i in wanted], parent, ends, scores)

    def blocks_to_load(
        self, rule: GroupRule, ids: Sequence[int], begin: int, end: int, run_blocks: int
    ) -> GroupBlocks:
        """As blocks(), with the runs that its lookup has found."""
        blocks, tokens = self.blocks(rule, ids, begin, end), run_blocks * rule.block_tokens
        if run_blocks == 1:
            return blocks
        first, last = begin // rule.block_tokens, end // rule.block_tokens - 1
        runs = [
            (self.stored_hash((run + 1) * tokens), run * run_blocks - first)
            for run in range(
                first // run_blocks, min(last // run_blocks + 1, len(self.stored_runs))
            )
            if self.stored_runs[run]
        ]
        assert not runs or len(blocks.ids) == last + 1 - first  # full attention skips no block
        return replace(blocks, runs=runs)

    def blocks_to_save(
        self, rule: GroupRule, ids: Sequence[int], begin: int, end: int, run_blocks: int
    ) -> GroupBlocks:
        """As blocks(). If they end a run, they also have the earlier blocks of that run."""
        tokens = run_blocks * rule.block_tokens
        count = end // tokens - begin // tokens
        if run_blocks == 1 or count <= 0:
            return self.blocks(rule, ids, begin, end, saves=True)
        begin -= begin % tokens
        blocks = self.blocks(rule, ids, begin, end, saves=True)
        assert len(blocks.ids) == (end - begin) // rule.block_tokens
        firsts = range(0, count * run_blocks, run_blocks)
        return replace(blocks, runs=[(blocks.hashes[i + run_blocks - 1], i) for i in firsts])
