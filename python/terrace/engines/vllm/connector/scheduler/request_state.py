"""What the scheduler knows of a request. Each record in it has one owner, which alone writes it."""

from __future__ import annotations

import hashlib
import sys
from dataclasses import dataclass, field

import terrace
from terrace.engines.core.documents.fill import Fill
from terrace.engines.core.identity.checkpoint import adapter_digest
from terrace.engines.core.load_rule import NO_LIMITS, LoadLimits
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.documents.requests import DocumentRequest
from terrace.engines.vllm.connector.metadata import Adapter, KeySalt
from terrace.engines.vllm.connector.scheduler.block_hashes import BlockHashes
from terrace.engines.vllm.connector.scheduler.handover import (
    ForeignHandover,
    PartialBlock,
    RemotePrefill,
)
from terrace.engines.vllm.connector.scheduler.lookup import Answer, Lookup
from terrace.engines.vllm.connector.scores import TokenScores
from terrace.engines.vllm.internals.blocks import Block
from terrace.engines.vllm.internals.scheduler import Request
from terrace.engines.vllm.retention import hints_of, token_limit_of


@dataclass(frozen=True)
class RequestOptions:
    """What a request says about its KV."""

    retention: terrace.Retention | None = None
    scores: TokenScores | None = None  # of the first tokens of its prompt
    max_load_tokens: int | None = None  # behind those of vLLM's own cache. None: no limit
    max_offload_tokens: int | None = None  # it saves only so many first tokens
    saves: bool = True  # False: a hint forbids it

    @staticmethod
    def read(request: Request, warnings: Warnings) -> RequestOptions:
        """Wrong values are logged and ignored."""
        given = request.kv_transfer_params
        if not (given or request.has_hints or request.cache_salt):
            return _NO_OPTIONS
        hints = hints_of(given, request, warnings)
        return RequestOptions(
            hints.retention, TokenScores.read(given, warnings),
            token_limit_of(given, "max_load_tokens", warnings),
            token_limit_of(given, "max_offload_tokens", warnings), hints.saves,
        )  # fmt: skip


_NO_OPTIONS = RequestOptions()


@dataclass(frozen=True)
class Offer:
    """The tokens [begin, end) that the workers would load, by this answer."""

    answer: Answer
    begin: int
    end: int
    spared_tokens: int = 0  # stored ones that are not worth loading
    limits: LoadLimits = NO_LIMITS
    is_legacy: bool = False  # they are stored under the legacy identity
    overlaps: bool = False  # by the plan in answer.choice
    by_layer: bool = False  # the request runs while they arrive
    is_handover: bool = False  # a prefill engine has just computed them
    end_max: int = 0  # of a plain load that may be slower than computing; 0: `end` is final
    fill: Fill | None = None  # documents follow `end`, in the same load

    @property
    def last(self) -> int:
        """The end of all that vLLM counts as loaded."""
        return self.end if self.fill is None else self.fill.end

    @property
    def slots(self) -> int:
        """The load needs blocks for so many tokens."""
        return self.end if self.fill is None else self.fill.slots

    @staticmethod
    def nothing(local_tokens: int) -> Offer:
        return Offer(Answer(), local_tokens, local_tokens)


@dataclass
class LookupState:
    """Of RequestLookups."""

    current: Lookup | None = None
    renewal: Lookup | None = None  # it replaces `current` once it has its answer
    first: Lookup | None = None  # the one that tells the nodes of the request
    place: terrace.Place | None = None  # by the last answer that had one
    failure_counted: Lookup | None = None
    claimed_max: int = sys.maxsize  # for Question.claimed_tokens. ClaimPlanner writes it


@dataclass
class LoadState:
    """Of Planner and its Jumps. Its offer stays until the load has ended."""

    offer: Offer | None = None
    is_in_flight: bool = False  # some worker may still write to its blocks
    had_turn: bool = False  # vLLM has admitted it for a load before
    gave_up: bool = False  # a load or lookup failed: vLLM computes, else it would ask for ever
    waits_since: float | None = None  # for its answer, since vLLM first asked
    # Its local tokens then, and whose load it waited for. -1 and "": it waited for a jump.
    followed: tuple[int, str] | None = None
    may_jump: bool = True  # False: vLLM has preempted it during a jump
    resumes: bool = False  # after a jump: vLLM's own cache has its hit
    # ClaimPlanner writes these two.
    waits_for_second_save: bool = False
    second_save_since: tuple[float, int] | None = None  # the time and the step


@dataclass
class ReuseState:
    """Of DocumentStage."""

    approximate_from: int | None = None  # the blocks from this token on have approximate names
    approximate_names: bytes | None = None  # for bytes.translate(), if it may take such blocks
    is_private: bool = False  # an ingest: no other request finds its blocks
    probe: Lookup | None = None  # for approximate blocks behind its exact hit
    probed_hit: int = -1  # that hit
    prefix_tokens: int = 0  # that it loads before its documents
    has_begun: bool = False  # vLLM has given it blocks, so their names are final


@dataclass
class SaveState:
    """Of SavePlanner. All numbers are tokens."""

    due: int = 0  # no step needs a look at the request before it has computed so many
    start: int | None = None  # that vLLM had or loaded when the request began. None: it has not
    planned: int = 0  # of the groups without runs
    planned_runs: int = 0  # of those with runs
    has_saves: bool = False  # which need the answer of its lookup, also after its end
    trusts_lookup: bool = True  # False: a load has failed, so found blocks may be useless
    # The oldest blocks of its windows, which vLLM may free before the end. By group and place.
    window_edge: dict[tuple[int, int], Block] = field(default_factory=dict)
    partial: PartialBlock | None = None  # in prefill: the one that it hands over
    partial_end: int = 0  # once that block is planned
    is_suspect: bool = False  # vLLM has gone on with it after a bad step
    is_handed_over: bool = False  # another engine decodes it
    claim_stamp: int | None = None  # of a second save

    def rewind(self, tokens: int) -> None:
        """The saves from this token on are planned again."""
        self.planned, self.planned_runs = min(self.planned, tokens), min(self.planned_runs, tokens)
        self.due = 0
        if tokens < self.partial_end:
            self.partial_end = 0


@dataclass(eq=False)
class RequestState:
    """A request that vLLM has not finished, or that still has saves."""

    request: Request
    hashes: BlockHashes
    options: RequestOptions
    adapter: Adapter | None = None  # of a request with one, after find_adapter()
    documents: DocumentRequest | None = None  # of DocumentRequests, if it may reuse any
    remote_prefill: RemotePrefill | None = None  # in decode, until vLLM gives it blocks
    foreign: ForeignHandover | None = None  # of Planner
    lookups: LookupState = field(default_factory=LookupState)
    load: LoadState = field(default_factory=LoadState)
    saves: SaveState = field(default_factory=SaveState)
    reuse: ReuseState = field(default_factory=ReuseState)

    @property
    def awaits_foreign_transfer(self) -> bool:
        """Another connector will load its prompt, as soon as vLLM gives it blocks."""
        return self.foreign is not None and not self.foreign.allocations

    @property
    def reuses_documents(self) -> bool:
        """Its blocks may be approximate, so they have other names than a router expects."""
        return self.reuse.approximate_from is not None or self.reuse.is_private

    @property
    def has_documents(self) -> bool:
        """It may still reuse some."""
        is_refused = self.documents is None or self.documents.plan is None
        return not (is_refused or self.reuse.has_begun)

    @property
    def is_ingest(self) -> bool:
        plan = self.documents and self.documents.plan
        return bool(plan and plan.ingest)

    def find_adapter(self) -> None:
        """Reads files, so it is a job for the lookup thread. Raises UnknownCheckpoint."""
        number, path = self.request.adapter()
        self.adapter = Adapter(number, adapter_digest(path))

    def salt(self, weights_digest: str) -> KeySalt | None:
        """None: the adapter is unknown."""
        adapter = self.adapter
        if adapter is None and self.request.has_adapter:
            return None
        if adapter is None and not weights_digest:
            return KeySalt()
        text = f"{weights_digest} {adapter.digest if adapter else ''}"
        return KeySalt(hashlib.sha256(text.encode()).digest()[:16], adapter)
