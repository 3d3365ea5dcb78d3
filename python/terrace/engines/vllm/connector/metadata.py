"""What the scheduler and the workers tell each other. vLLM pickles it."""

from __future__ import annotations

import enum
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import terrace
from terrace.engines.core.documents.fill import Fill
from terrace.engines.core.documents.plan import DocumentPlan
from terrace.engines.core.documents.variants import Variant
from terrace.engines.core.features import Features
from terrace.engines.core.identity.records import Identity
from terrace.engines.core.load_rule import NO_LIMITS, LoadLimits
from terrace.engines.vllm.connector.scores import TokenScores
from terrace.engines.vllm.internals import interface

TRIAL_BLOCKS = 2


@dataclass(frozen=True)
class Adapter:
    """A LoRA adapter, as the scheduler found it on disk."""

    number: int  # vLLM's lora_int_id
    digest: str


@dataclass(frozen=True)
class KeySalt:
    """What decides the KV of blocks, beyond their hashes and their namespace."""

    digest: bytes = b""  # stands for updated weights and the adapter
    adapter: Adapter | None = None

    def names(self, hashes: Sequence[bytes], shard: int) -> list[bytes]:
        """The names of objects, as the library makes them. The hash of a block covers all tokens
        before it, the content of images, the cache salt, and the adapter's name: see
        hashes.py."""
        suffix = self.digest + suffix_of_shard(shard)
        return [hash_ + suffix for hash_ in hashes]


def suffix_of_shard(shard: int) -> bytes:
    return shard.to_bytes(2, "little")


@dataclass(frozen=True)
class GroupBlocks:
    """Consecutive blocks of one KV cache group. The fields are those of terrace.NamedBlocks."""

    group: int
    hashes: terrace.Names  # of each run or single block
    run_blocks: array[int]
    ids: array[int]
    skipped: int = 0
    parent: bytes | None = None
    exact_ends: tuple[int, int] = (0, 0)
    scores: TokenScores | None = None  # of their tokens

    @staticmethod
    def singles(group: int, hashes: Sequence[bytes], ids: Sequence[int]) -> GroupBlocks:
        run_blocks = array("I", [0]) * len(hashes)
        return GroupBlocks(group, terrace.Names.of(hashes), run_blocks, array("I", ids))


@dataclass(frozen=True)
class Trial:
    """A request of the connector itself, which vLLM computes in this step. Afterwards the workers
    may overwrite its blocks."""

    tokens: list[int]
    table: list[int]
    features: frozenset[str]  # to set up


@dataclass(frozen=True)
class OverlappedLoad:
    """A load that may compute some of its blocks. They begin with the prompt's first block."""

    tokens: array[int]  # of the blocks
    hashes: Sequence[bytes]  # of each block
    prompt_tokens: int
    ready: int  # blocks that vLLM's own cache has
    found: terrace.Result
    inputs_found: terrace.Result | None  # of their layer inputs
    rates: bytes  # how fast the engine computes
    seconds: float  # to compute the prompt; 0: unknown


@dataclass(frozen=True)
class Load:
    request: str
    salt: KeySalt
    blocks: list[GroupBlocks]
    by_layer: bool  # the request runs in this step
    # After a failure vLLM can keep the blocks before the first bad one. Otherwise it starts anew.
    keeps_prefix: bool
    place: terrace.Place | None
    overlapped: OverlappedLoad | None = None
    legacy: bool = False  # its blocks are stored under the legacy identity
    limits: LoadLimits = NO_LIMITS
    # Not empty: it is a piece of this request's jump, and `request` is only its name. No request
    # waits for it, and it begins when the piece before it has arrived.
    jump: str = ""

    @staticmethod
    def lost(request: str, ids: list[int], by_layer: bool, keeps_prefix: bool) -> Load:
        """One that has failed in the scheduler. `ids`: its blocks in the first group."""
        blocks = [GroupBlocks.singles(0, [], ids)]
        return Load(request, KeySalt(), blocks, by_layer, keeps_prefix, None)

    @property
    def patience(self) -> float:
        """Its request waits so many seconds for progress; 0: for load_deadline."""
        return self.limits.stall_seconds

    @property
    def is_lost(self) -> bool:
        return any(not blocks.run_blocks for blocks in self.blocks)

    @property
    def can_wait(self) -> bool:
        """Whether nothing writes to its blocks until the worker has begun it."""
        return not (self.by_layer or self.overlapped or self.is_lost)


@dataclass(frozen=True)
class DocumentWork:
    request: str
    plan: DocumentPlan
    fill: Fill
    tokens: Sequence[int]  # up to the end of the fill
    table: list[int]  # the request's blocks
    start: int  # tokens that vLLM's own cache has, or that a Load of the same step brings
    retention: terrace.Retention
    extra: bytes  # as in DocumentId.root()
    hurries: bool  # it computes while loads are late
    stores: bool  # it makes documents for the nodes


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
    tokens_kept: int = 0  # loaded from the nodes, and not repaired

    def for_response(self) -> dict[str, Any]:
        internal = "variants", "tokens_kept"
        return {"reuse": {name: each for name, each in vars(self).items() if name not in internal}}


class SaveOrder(enum.Enum):
    """Why nothing overwrites the blocks of a save before the device has read them."""

    HELD = enum.auto()  # the scheduler holds them
    # vLLM has evicted them for this step, so the worker orders the writes:
    BEFORE_STEP = enum.auto()  # it reads them before the step begins
    BEFORE_LOADS = enum.auto()  # only loads of the step write to them, and those wait


@dataclass(frozen=True)
class Save:
    salt: KeySalt
    blocks: GroupBlocks
    retention: terrace.Retention | None
    place: terrace.Place | None  # all ranks store on the node that it names
    block_hashes: Sequence[bytes] = ()  # of each block, while the workers store layer inputs
    computed_step: int = 0  # that has completed the blocks
    claim_stamp: int | None = None  # of a second save
    order: SaveOrder = SaveOrder.HELD


@dataclass
class ConnectorMetadata(interface.WorkMetadata):  # type: ignore[misc]
    """From the scheduler to the workers, in each step."""

    step: int  # from 1
    loads: list[Load] = field(default_factory=list)
    cancelled: Sequence[str] = ()  # pieces of jumps. The workers still report their ends
    saves: list[Save] = field(default_factory=list)
    documents: list[DocumentWork] = field(default_factory=list)
    trial: Trial | None = None
    side_tokens: int = 0  # the budget of extra passes
    computes: bool = False  # the model runs
    prefills: bool = False  # some request computes a whole block
    prepares_saves: bool = False  # blocks of this step are saved as soon as vLLM accepts it
    identify: bool = False  # each worker answers with WorkerMetadata.weights_digest
    cache_empty: bool = False  # with `identify`: vLLM's cache has no KV
    # The workers have nothing to do and nothing under way, so they do not report this step.
    is_quiet: bool = False

    @property
    def has_work(self) -> bool:
        transfers = self.loads or self.saves or self.documents
        return bool(transfers or self.prepares_saves or self.trial or self.identify)


@dataclass(frozen=True)
class NamespaceSpec:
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
    """What a worker can do with extra passes."""

    # By Source.width. The first one has the type of the engine's cache.
    documents: Mapping[int, NamespaceSpec] = field(default_factory=dict)
    document_chunks_max: int = 0  # of one request that stores documents
    inputs: NamespaceSpec | None = None  # layer inputs


@dataclass(frozen=True)
class WorkerInfo:
    """What a worker is. It is not vLLM's handshake, because MultiConnector passes on only one
    connector's."""

    groups: list[NamespaceSpec]
    legacy_groups: list[NamespaceSpec]  # see worker/namespaces.py
    label: NamespaceSpec
    identity: Identity
    ring_shares: Mapping[int, float]  # by group: the share of its save ring that a block takes


@dataclass
class LoadResults:
    """Of the loads that have ended since a worker's last message. The sets have requests."""

    failed: set[str] = field(default_factory=set)
    late: set[str] = field(default_factory=set)  # those of them that met their deadline
    cut_short: set[str] = field(default_factory=set)  # whose blocks are stored, but came too late
    outcomes: dict[str, DocumentOutcome] = field(default_factory=dict)


@dataclass(frozen=True)
class SaveResult:
    """Of the saves of one step. The sets have indices of ConnectorMetadata.saves."""

    step: int
    seconds: float = 0  # until the nodes had answered
    dropped: frozenset[int] = frozenset()  # for lack of room, so they may succeed later
    failed: frozenset[int] = frozenset()


@dataclass
class WorkerMetadata:
    """From one worker to the scheduler: after each step that is not quiet, and after a poll in
    which a load has failed."""

    worker: tuple[int, int]  # pipeline stage, and rank in it
    step: int  # 0: after a poll, so only `loads` counts
    loads: LoadResults | None = None
    gathered: int = 0  # the device has read the saves of all steps up to this one
    saves: Sequence[SaveResult] = ()
    info: WorkerInfo | None = None  # in its first message, if it can cache
    abilities: Abilities | None = None  # once, at the end of the probation of extra passes
    weights_digest: str = ""  # empty: the weights are those of the namespaces
    weights_changed: bool = False  # since ConnectorMetadata.identify
    has_mixed_kv: bool = False  # the engine's cache may hold KV of its earlier weights
    features: Features | None = None  # in its first message, and when it has lost one
    rates: bytes = b""  # how fast the nodes deliver
    busy: bool = False  # it needs more steps for its extra passes
    uses_inputs: bool = False  # layer inputs pay
    layers_wait: bool = False  # each of its layers has been seen to wait for a load by layer


@dataclass
class WorkerMetadataList(interface.ReportMetadata):  # type: ignore[misc]
    """vLLM merges the messages of several workers, and those of several steps and polls."""

    of_workers: list[WorkerMetadata]

    def aggregate(self, other: WorkerMetadataList) -> WorkerMetadataList:
        return WorkerMetadataList(self.of_workers + other.of_workers)
