"""What the scheduler and the workers tell each other. vLLM pickles it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import terrace
from terrace.engines.documents.plan import DocumentPlan
from terrace.engines.documents.search import Source
from terrace.engines.documents.variants import Variant
from terrace.engines.features import Features
from terrace.engines.identity.records import Identity
from terrace.engines.vllm_connector.scores import TokenScores
from terrace.engines.vllm_internals.interface import ReportMetadata, WorkMetadata

TRIAL_BLOCKS = 2


@dataclass(frozen=True)
class Adapter:
    """A LoRA adapter, as the scheduler found it on disk."""

    number: int  # vLLM's lora_int_id
    digest: str


@dataclass(frozen=True)
class Subject:
    """Whose KV blocks are, beyond what their hashes and their namespace say."""

    salt: bytes = b""  # stands for updated weights and the adapter
    adapter: Adapter | None = None

    def names(self, hashes: list[bytes], shard: int) -> list[bytes]:
        """The names of objects. The hash of a block covers all tokens before it, the content of
        images, the cache salt, and the adapter's name: see vllm_hashes.py."""
        suffix = self.salt + shard.to_bytes(2, "little")
        return [hash_ + suffix for hash_ in hashes]


def approximate_hashes(hashes: Sequence[bytes], exact: int = 0) -> list[bytes]:
    """The hashes under which an engine in `hot` stores blocks, behind the first `exact` ones."""
    return [bytes(hash_) + (b"" if i < exact else b"~hot") for i, hash_ in enumerate(hashes)]


@dataclass(frozen=True)
class GroupBlocks:
    """Blocks of one KV cache group: their hashes and their places in the engine's cache."""

    group: int
    hashes: list[bytes]
    ids: list[int]
    parent: bytes | None = None  # the hash of the block before them, if they are consecutive
    exact_ends: tuple[int, int] = (0, 0)  # as in terrace.Blocks
    scores: TokenScores | None = None  # of their tokens
    runs: Sequence[tuple[bytes, int]] = ()  # as in terrace.Blocks, with hashes for keys

    def part(self, first: int, end: int) -> GroupBlocks:
        """The blocks [first, end) of a save. No run may cross either bound."""
        if first == 0 and end >= len(self.ids):
            return self
        scores = self.scores
        if scores is not None:
            size = len(scores.values) // len(self.ids)
            scores = TokenScores(scores.heads, scores.values[first * size : end * size])
        return GroupBlocks(
            self.group, self.hashes[first:end], self.ids[first:end],
            self.hashes[first - 1] if first else self.parent, (0, 0) if first else self.exact_ends,
            scores, [(hash_, at - first) for hash_, at in self.runs if first <= at < end],
        )  # fmt: skip


@dataclass(frozen=True)
class Trial:
    """A request of the connector itself, which vLLM computes in this step. Afterwards the workers
    may overwrite its blocks."""

    tokens: list[int]
    table: list[int]
    features: frozenset[str]  # to set up


@dataclass(frozen=True)
class Split:
    """A load that may compute some of its blocks. They begin with the prompt's first block."""

    tokens: Sequence[int]  # of the blocks
    prompt_tokens: int
    ready: int  # blocks that vLLM's own cache has
    found: terrace.Result
    inputs_found: terrace.Result | None  # of their layer inputs
    rates: bytes  # how fast the engine computes
    seconds: float  # to compute the prompt; 0: unknown
    lora: object  # Request.lora


@dataclass(frozen=True)
class Load:
    request: str
    subject: Subject
    blocks: list[GroupBlocks]
    by_layer: bool  # the request runs in this step
    # After a failure vLLM can keep the blocks before the first bad one. Otherwise it starts anew.
    keeps_prefix: bool
    place: terrace.Place | None
    split: Split | None = None
    former: bool = False  # its blocks are stored under the former identity
    compute_seconds: float = 0  # of its tokens. It waits no longer; 0: for load_deadline

    @staticmethod
    def lost(request: str, ids: list[int], by_layer: bool, keeps_prefix: bool) -> Load:
        """One that has failed in the scheduler. `ids`: its blocks in the first group."""
        return Load(request, Subject(), [GroupBlocks(0, [], ids)], by_layer, keeps_prefix, None)

    @property
    def is_lost(self) -> bool:
        return any(not blocks.hashes for blocks in self.blocks)


@dataclass(frozen=True)
class DocumentWork:
    request: str
    plan: DocumentPlan
    sources: list[Source]
    tokens: Sequence[int]  # up to plan.question_end
    table: list[int]  # the request's blocks
    start: int  # tokens that vLLM's own cache has
    retention: terrace.Retention
    hurries: bool  # it computes while loads are late


@dataclass
class DocumentOutcome:
    """What came of a request with documents. Its tokens are those of the documents."""

    exact: bool = True
    documents_found: int = 0
    tokens_loaded: int = 0
    tokens_repaired: int = 0
    tokens_computed: int = 0  # in place of loading them
    error: str = ""
    variants: dict[int, Variant] = field(default_factory=dict)  # new ones, by document

    def for_response(self) -> dict[str, Any]:
        return {"reuse": {name: value for name, value in vars(self).items() if name != "variants"}}


@dataclass(frozen=True)
class Save:
    subject: Subject
    blocks: list[GroupBlocks]
    retention: terrace.Retention | None
    place: terrace.Place | None = None  # all ranks store on the node that it names


@dataclass
class Work(WorkMetadata):  # type: ignore[misc]
    """From the scheduler to the workers, in each step."""

    step: int  # from 1
    loads: list[Load] = field(default_factory=list)
    saves: list[Save] = field(default_factory=list)
    documents: list[DocumentWork] = field(default_factory=list)
    trial: Trial | None = None
    side_tokens: int = 0  # the budget of side passes
    computes: bool = False  # the model runs
    prefills: bool = False  # some request computes a whole block
    identify: bool = False  # each worker answers with Report.update
    cache_empty: bool = False  # with `identify`: vLLM's cache has no KV


@dataclass(frozen=True)
class StoredGroup:
    """Where a worker keeps one shard of a KV cache group."""

    group: int
    namespace: str
    fingerprint: terrace.Fingerprint
    shard: int
    planes: tuple[terrace.CodedPlane, ...] = ()  # empty: the namespace is not coded
    run_blocks: int = 1  # above 1: the worker has opened the namespace of such runs
    block_bytes: int = 0

    def open(self, client: terrace.Client) -> terrace.Namespace:
        if self.planes:
            return client.coded_namespace(self.namespace, self.fingerprint, self.planes)
        return client.namespace(self.namespace, self.fingerprint)


@dataclass
class Abilities:
    """What a worker can do with side passes."""

    documents: StoredGroup | None = None
    document_chunks_max: int = 0  # of one request
    inputs: StoredGroup | None = None  # layer inputs


@dataclass(frozen=True)
class Hello:
    """What a worker is. It is not vLLM's handshake, because MultiConnector passes on only one
    connector's."""

    groups: list[StoredGroup]
    former_groups: list[StoredGroup]  # see namespaces.py
    label: StoredGroup
    identity: Identity


@dataclass
class Report:
    """From one worker to the scheduler, after a step."""

    worker: tuple[int, int]  # pipeline stage, and rank in it
    step: int
    gathered: int  # the device has read the saves of all steps up to this one
    hello: Hello | None = None  # in its first report, if it can cache
    abilities: Abilities | None = None  # once, at the end of the probation of side passes
    update: str = ""  # a digest of the weights; empty: they are those of the namespaces
    weights_changed: bool = False  # since Work.identify
    features: Features | None = None  # in its first report, and when it has lost one
    failed: set[str] = field(default_factory=set)  # requests whose loads failed
    late: set[str] = field(default_factory=set)  # those of them that met their deadline
    cut_short: set[str] = field(default_factory=set)  # whose blocks are stored, but came too late
    rates: bytes = b""  # how fast the nodes deliver
    outcomes: dict[str, DocumentOutcome] = field(default_factory=dict)  # by request
    busy: bool = False  # it needs more steps for its side work
    uses_inputs: bool = False  # layer inputs pay


@dataclass
class Reports(ReportMetadata):  # type: ignore[misc]
    of_workers: list[Report]

    def aggregate(self, other: Reports) -> Reports:
        return Reports(self.of_workers + other.of_workers)
