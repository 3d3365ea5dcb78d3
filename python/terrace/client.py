"""The client: its connection to the nodes, and the completions of its operations."""

from __future__ import annotations

import ctypes
import os
from array import array
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import TracebackType

from terrace import _abi
from terrace._library import LIBRARY, check, number_of
from terrace.blocks import Blocks, PackedBlocks, block_options
from terrace.buffers import Buffer, Held
from terrace.documents import Documents
from terrace.events import EventCursor, EventReader
from terrace.hot_cold import FORMS, CodedPlane
from terrace.identity import Fingerprint
from terrace.index import Index
from terrace.named import NamedBlocks, NamedPart, pack_batches, pack_parts, pack_place
from terrace.namespace import Namespace, _options
from terrace.operation import Connection, Operation, Place
from terrace.prompt import Part, pack_prompt
from terrace.ranked import RankedStore
from terrace.retention import Retention

DATA_PATHS = ("automatic", "tcp", "shm", "rdma")
NODE_STATES = ("up", "suspect", "draining", "gone")


@dataclass(frozen=True)
class Node:
    endpoint: str
    node_id: str
    version: str
    data_path: str
    up: bool  # the client has a session with it
    id: int = 0  # for the argument `node` of Namespace.lookup() and list()
    state: str = "up"  # one of NODE_STATES: what the controller says of it


def _setting(given: str | None, name: str) -> bytes | None:
    value = given if given is not None else os.environ.get(f"TERRACE_{name}")
    return value.encode() if value else None


def data_path_of(given: str | None) -> str:
    """The data path that a client asks for if its option `data_path` is `given`."""
    path = (_setting(given, "DATA_PATH") or b"auto").decode().lower()
    return "automatic" if path == "auto" else path  # the command line's word


class Client(Connection):
    """A connection to storage nodes. One serves a process. Thread-safe.

    Operations end at once with UNAVAILABLE while no node answers, so an engine can start before its
    nodes. Each text option that is None comes from the environment: TERRACE_ENDPOINTS,
    TERRACE_TENANT, TERRACE_TOKEN, TERRACE_TOKEN_FILE, TERRACE_NAME, TERRACE_DATA_PATH,
    TERRACE_TLS_CA_FILE, TERRACE_TLS_CERTIFICATE_FILE, TERRACE_TLS_KEY_FILE, TERRACE_TLS_NAME,
    TERRACE_RATES_FILE, TERRACE_RDMA_DEVICES, TERRACE_TRANSPORT_OPTIONS. Times are in seconds.

    Take the result of every operation: with Operation.wait(), with await, or with poll(). Until
    then the client keeps the operation's buffers alive.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        tenant: str | None = None,
        token: str | None = None,
        token_file: str | None = None,
        name: str | None = None,
        data_path: str | None = None,
        tls_ca_file: str | None = None,
        tls_certificate_file: str | None = None,
        tls_key_file: str | None = None,
        tls_name: str | None = None,
        rates_file: str | None = None,
        cpus: str = "",
        io_threads: int = 0,
        data_connections: int = 0,
        open_timeout: float = 5.0,
        deadline: float = 10.0,
        operations_max: int = 1024,
        wait_for_node: bool = False,
        device: str | None = None,
        load_ring_bytes: int = 0,
        save_ring_bytes: int = 0,
        follow_cluster: bool = True,
        node_patience: float = 0.04,
        copy_buffer_bytes: int = 64 << 20,
        rdma_devices: str | None = None,
        transport_options: str | Mapping[str, int | str] | None = None,
        copy_processors: int = 16,
        gpu_direct: bool = True,
    ) -> None:
        """`device` holds the pools of load_blocks() and save_blocks(): "cpu", "cuda:N", or "test",
        which is host memory that behaves like a GPU at its worst. The rings are pinned memory for
        blocks on their way; 0: 256 MiB for loads and 1 GiB for saves.

        follow_cluster=False: use only the endpoints, also if they belong to a cluster.
        `node_patience`: how long a lookup waits for a silent node that is not known to hold its
        keys. Through `copy_buffer_bytes` of memory the client copies stored prefixes to other
        nodes; 0: it copies nothing.

        `transport_options`: of RDMA, TCP and shared memory, with the names that a node has for
        them: {"rdma_gid_index": 3} or "rdma_gid_index=3, rdma_mtu_bytes=1024". One copy or decode
        launch uses at most `copy_processors` processors (SMs) of a GPU. `gpu_direct`: over RDMA,
        place the rings in the GPU's memory if its self-test passes."""
        if not 1 <= copy_processors <= 1024:
            raise ValueError(f"copy_processors is {copy_processors}; it must be 1 to 1024")
        if isinstance(transport_options, Mapping):
            transport_options = ",".join(f"{k}={v}" for k, v in transport_options.items())
        if not 0.001 <= node_patience <= 10:
            raise ValueError(f"node_patience is {node_patience}; it must be 0.001 to 10 seconds")
        if not 0 <= copy_buffer_bytes < 1 << 63:
            raise ValueError(f"copy_buffer_bytes is {copy_buffer_bytes}; it must be 0 to 2**63 - 1")
        if endpoints is not None and not isinstance(endpoints, str):
            endpoints = ",".join(endpoints)
        if token or token_file:  # an argument wins over both variables
            token, token_file = token or "", token_file or ""
        config = _abi.Config(
            size=ctypes.sizeof(_abi.Config),
            endpoints=_setting(endpoints, "ENDPOINTS"),
            tenant=_setting(tenant, "TENANT"),
            token=_setting(token, "TOKEN"),
            token_file=_setting(token_file, "TOKEN_FILE"),
            name=_setting(name, "NAME"),
            cpus=cpus.encode(),
            tls_ca_file=_setting(tls_ca_file, "TLS_CA_FILE"),
            tls_certificate_file=_setting(tls_certificate_file, "TLS_CERTIFICATE_FILE"),
            tls_key_file=_setting(tls_key_file, "TLS_KEY_FILE"),
            tls_name=_setting(tls_name, "TLS_NAME"),
            rates_file=_setting(rates_file, "RATES_FILE"),
            rdma_devices=_setting(rdma_devices, "RDMA_DEVICES"),
            transport_options=_setting(transport_options, "TRANSPORT_OPTIONS"),
            copy_processors=copy_processors,
            no_gpu_direct=not gpu_direct,
            io_threads=io_threads,
            data_path=number_of("data_path", data_path_of(data_path), DATA_PATHS),
            data_connections=data_connections,
            open_timeout_ms=int(open_timeout * 1000),
            default_deadline_ms=int(deadline * 1000),
            operations_max=operations_max,
            require_node=wait_for_node,
            device=None if device is None else device.encode(),
            load_ring_bytes=load_ring_bytes,
            save_ring_bytes=save_ring_bytes,
            only_endpoints=not follow_cluster,
            node_patience_ms=round(node_patience * 1000),
            copy_buffer_bytes=copy_buffer_bytes or -1,
        )
        super().__init__()
        check(LIBRARY.terrace_open(ctypes.byref(config), ctypes.byref(self._handle)))

    def namespace(self, name: str, fingerprint: Fingerprint) -> Namespace:
        """Opens or creates a namespace. terrace.Error FAILED_PRECONDITION: it exists with another
        fingerprint; the message names the field."""
        return Namespace(self, name, fingerprint, self._open("open_namespace", name, fingerprint))

    def coded_namespace(
        self, name: str, fingerprint: Fingerprint, planes: Sequence[CodedPlane] = ()
    ) -> Namespace:
        """As namespace(), for chunks of bf16 or f16 that may be stored as a hot and a cold part.
        `planes` cover each byte of a chunk once. Without them, each K and V plane of the
        fingerprint's layers is [tokens, heads, head size]. lookup_prompt(), estimate() and the
        loads and saves of Blocks treat both parts as one chunk; other calls see raw objects."""
        packed = b"".join(plane.pack() for plane in planes)
        id_ = self._open("open_coded_namespace", name, fingerprint, packed, len(planes))
        namespace = Namespace(self, name, fingerprint, id_)
        namespace.planes = tuple(planes)
        return namespace

    def documents(self, name: str, model: Fingerprint) -> Documents:
        """As namespace(), for the documents of this model."""
        return Documents(self, name, model, self._open("open_documents", name, model))

    def ranked(self, name: str, model: Fingerprint) -> RankedStore:
        """As namespace(), for this model's tables in the order of importance, and its profiles."""
        return RankedStore(self, name, model)

    def index(self, endpoints: str | Iterable[str] | None = None) -> Index:
        """The index services at `endpoints`. Index describes the default."""
        return Index(self, endpoints)

    def _open(self, call: str, name: str, fingerprint: Fingerprint, *more: object) -> int:
        id_ = ctypes.c_uint32()
        struct_, _keep = fingerprint.to_c()
        check(self._call(call, name.encode(), ctypes.byref(struct_), *more, ctypes.byref(id_)))
        return id_.value

    def register(self, memory: Buffer) -> None:
        """Prepares memory for RDMA; without effect on other data paths. It must stay where it is
        until unregister() or close()."""
        check(self._call("register", *Held().address_of(memory, writable=False)))

    def unregister(self, memory: Buffer) -> None:
        check(self._call("unregister", Held().address_of(memory, writable=False)[0]))

    @property
    def device_name(self) -> str:
        """For logs, such as "cuda:0 NVIDIA H100". Empty: the client has no device."""
        name: bytes = self._call("device_name")
        return name.decode(errors="replace")

    def lookup_prompt(
        self,
        parts: Sequence[Part],
        *,
        prompt_tokens: int = 0,
        seed: int = 0,
        tags: Retention | None = None,
        lease: float = 0,
        deadline: float | None = None,
        counted: bool = True,
        form: str = "exact",
    ) -> Operation:
        """Looks up all keys of one request: those of all ranks and KV cache groups, in at most
        1,024 parts with 1,048,576 keys together. The first part should have a key for every block.
        The result has a code for each key, part after part, and the place for the request's loads
        and saves. The nodes learn from it as one prompt, with the session, type and turn of `tags`.

        `prompt_tokens` includes those without a key; 0: unknown. `seed` chooses the node of a new
        conversation: ranks that look up separately give the same number; 0: the last key of the
        first part chooses. In a coded namespace a key counts as found if its chunk can be loaded in
        `form`. The other arguments are those of Namespace.lookup()."""
        prompt = pack_prompt(parts, prompt_tokens, seed, tags)
        prompt.form = number_of("form", form, FORMS)
        options = _options(deadline, lease_ms=int(lease * 1000), uncounted=not counted)
        return self._submit("lookup_prompt", None, ctypes.byref(prompt), options)

    def lookup_named(
        self,
        parts: Sequence[NamedPart],
        *,
        prompt_tokens: int = 0,
        tags: Retention | None = None,
        lease: float = 0,
        deadline: float | None = None,
        counted: bool = True,
        form: str = "exact",
        place: Place | None = None,
        seed: int = 0,
    ) -> Operation:
        """As lookup_prompt(), for blocks that are named once for all shards. The client's thread
        derives only the keys that it needs. Each shard counts as a part for the limits. The result
        has a code for each name, which is OK if all shards have the block. `place`: Result.place of
        an earlier lookup of the prompt, whose nodes are asked first."""
        prompt = pack_prompt((), prompt_tokens, seed, tags)
        prompt.form = number_of("form", form, FORMS)
        options = _options(deadline, lease_ms=int(lease * 1000), uncounted=not counted)
        return self._submit(
            "lookup_named", None, prompt, pack_parts(parts), len(parts), pack_place(place), options
        )

    def load_named(
        self,
        batches: Sequence[NamedBlocks],
        *,
        stream: int = 0,
        by_layer: bool = False,
        deadline: float | None = None,
        behind: Operation | None = None,
        bytes_per_second_min: int = 0,
    ) -> Operation:
        """As load_blocks(). A thread of the client derives the keys and plans the copies, so the
        call costs little for any number of blocks. The result has one code for each block, batch
        after batch: the first error of a shard. The load asks the nodes only when the earlier load
        `behind` has its answers, or has ended; that wait is no part of the deadline. With
        `bytes_per_second_min`, the load goes on beyond its deadline while the nodes deliver at that
        rate, also to other loads that share its link. Each request to a node must still end within
        the time that was left when it was sent."""
        if not 0 <= bytes_per_second_min < 1 << 64:
            raise ValueError(f"bytes_per_second_min is {bytes_per_second_min}; give 0 to 2**64 - 1")
        options = block_options(stream, 0, deadline)
        options.by_layer, options.behind = by_layer, behind.id if behind else 0
        options.bytes_per_s_min = bytes_per_second_min
        return self._submit("load_named", None, pack_batches(batches), len(batches), options)

    def save_named(
        self,
        batches: Sequence[NamedBlocks],
        *,
        stream: int = 0,
        durability: str = "memory",
        deadline: float | None = None,
        in_parts: bool = False,
        event: int = 0,
    ) -> Operation:
        """As save_blocks(), in the way of load_named()."""
        options = block_options(stream, event, deadline, durability)
        options.in_parts = in_parts
        return self._submit("save_named", None, pack_batches(batches), len(batches), options)

    def load_blocks(
        self,
        batches: Sequence[Blocks],
        *,
        stream: int = 0,
        event: int = 0,
        by_layer: bool = False,
        deadline: float | None = None,
    ) -> Operation:
        """Loads any number of chunks into pools of the client's device. The device writes after the
        work so far on `stream`, a cudaStream_t, or after `event`, a cudaEvent_t. No thread waits
        for either. by_layer: first layers first, for Operation.wait_layer(). The
        deadline counts only the time in which the load waits for a node. The result has one code
        for each key, batch after batch."""
        packed, options = PackedBlocks(batches), block_options(stream, event, deadline)
        options.by_layer = by_layer
        return self._submit("load_blocks", None, packed.batches, len(batches), options)

    def save_blocks(
        self,
        batches: Sequence[Blocks],
        *,
        stream: int = 0,
        event: int = 0,
        durability: str = "memory",
        deadline: float | None = None,
        in_parts: bool = False,
    ) -> Operation:
        """Gathers the blocks with one launch, ordered as in load_blocks(), and stores them. They
        must not change before Operation.gathered. Keys that find no room in the save ring get
        RESOURCE_EXHAUSTED. in_parts: the save waits for room instead, and takes a quarter of the
        ring at a time. Each part has the whole deadline, and a part that fails is the last."""
        packed, options = PackedBlocks(batches), block_options(stream, event, deadline, durability)
        options.in_parts = in_parts
        return self._submit("save_blocks", None, packed.batches, len(batches), options)

    def copy_blocks(self, from_: Blocks, to: Sequence[int], *, stream: int = 0) -> None:
        """For a self-test: copies the blocks of one chunk through the save ring to other blocks of
        its pool. Needs no node. Blocks until the device is done."""
        if len(to) != len(from_.ids):
            raise ValueError(f"{len(from_.ids)} blocks cannot be copied to {len(to)}")
        packed, ids = PackedBlocks([from_]), array("I", to)
        options = block_options(stream, 0, None)
        check(self._call("copy_blocks", packed.batches, ids.buffer_info()[0], options))

    def report_compute(self, tokens: int, seconds: float) -> None:
        """The engine computed the first `tokens` tokens of a prompt in this time, without loaded
        KV. Namespace.estimate() compares loads with that."""
        self._call("report_compute", tokens, max(0, int(seconds * 1e9)))

    def rates(self) -> bytes:
        """What this client has measured, for add_rates() of another client of the same engine."""
        room = 1024
        while True:
            text = ctypes.create_string_buffer(room)
            if (length := self._call("rates", text, room)) < room:
                return text.value
            room = length + 100  # other threads may measure meanwhile

    def add_rates(self, rates: bytes) -> None:
        """Takes over what is newer in the rates() of another client."""
        self._call("add_rates", rates)

    def release(self, lease: int) -> None:
        """Ends the lease of a result."""
        self._call("release", lease)

    def nodes(self) -> list[Node]:
        """The members of the cluster, at most 4,096, whose number can change from call to call; or
        else the endpoints in their order."""
        members = ctypes.POINTER(_abi.Member)()
        count = self._call("members", ctypes.byref(members))
        try:
            return [
                Node(
                    member.node.endpoint.decode(errors="replace"),
                    member.node.node_id.decode(errors="replace"),
                    member.node.version.decode(errors="replace"),
                    DATA_PATHS[member.node.data_path],
                    bool(member.node.up),
                    member.id,
                    NODE_STATES[member.state],
                )
                for member in members[:count]
            ]
        finally:
            LIBRARY.terrace_members_free(members)

    def events(self, endpoint: str, cursor: EventCursor | None = None) -> EventReader:
        """A reader of what the node at `endpoint` stores, moves and removes for this client's
        tenant: from now on, or from the `cursor` of an earlier reader. Does not use the network."""
        return EventReader(self, endpoint, cursor or EventCursor())

    def statistics(self) -> dict[str, int]:
        """Totals since the client was opened, and how many nodes answer."""
        statistics = _abi.Statistics(size=ctypes.sizeof(_abi.Statistics))
        self._call("get_statistics", ctypes.byref(statistics))
        return {name: getattr(statistics, name) for name, _ in statistics._fields_[1:]}

    def close(self) -> None:
        """Ends all operations as CANCELLED. Their buffers are free afterwards. Idempotent."""
        if self._handle and os.getpid() == self._pid:
            LIBRARY.terrace_close(self._handle)
            self.poll()

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def __del__(self) -> None:
        if getattr(self, "_handle", None) and os.getpid() == self._pid:
            self.close()  # so that the buffers of operations in flight are free
            LIBRARY.terrace_free(self._handle)
            self._handle = ctypes.c_void_p()  # in a cycle, a PlannedLoad may be collected later


def version() -> str:
    """The version of the client library."""
    text: bytes = LIBRARY.terrace_version()
    return text.decode()
