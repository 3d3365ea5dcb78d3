"""A namespace: the KV of one model, or any objects, of one tenant."""

from __future__ import annotations

import builtins
import ctypes
from array import array
from collections.abc import Sequence
from dataclasses import dataclass, replace

from terrace import _abi
from terrace._library import KEY_BYTES, check, number_of
from terrace.batching import count_keys
from terrace.buffers import Buffer, Held, parts_of
from terrace.hot_cold import FORMS, CodedPlane
from terrace.identity import Fingerprint
from terrace.operation import Connection, Operation, Place, Result
from terrace.retention import Retention

DURABILITIES = ("memory", "nvme", "shared")


@dataclass(frozen=True)
class Plane:
    """One plane of a paged KV cache: block b is the `block_bytes` bytes at address + b * stride."""

    address: int
    stride: int
    block_bytes: int
    blocks: int
    layer: int
    v: bool = False  # of V; else of K, or of both joined


class Pool:
    """All planes of a paged KV cache. The memory must live as long as the operations on it. For
    Client.load_blocks() and save_blocks() it is memory of the client's device, which may be a GPU,
    and a layer whose blocks are not contiguous has several planes, in the order of its bytes."""

    def __init__(self, planes: Sequence[Plane]) -> None:
        self.planes = tuple(planes)
        self.packed = b"".join(
            _abi.SEGMENT.pack(p.address, p.stride, p.block_bytes, p.layer, p.v, p.blocks)
            for p in planes
        )


@dataclass(frozen=True)
class Estimate:
    """Load the first `load` chunks and compute the rest. Times are in seconds; 0: not known yet."""

    load: int
    seconds: float
    compute_seconds: float  # without any load
    load_seconds: float = 0  # Namespace.estimate(): of all stored chunks, also those behind a gap


class Namespace:
    """Made by Client.namespace(). Keys are 32 bytes each, one after the other in one `bytes`.

    The submitting calls return an Operation at once. They never block and never use the network.
    They raise terrace.Error: INVALID_ARGUMENT names the limit; RESOURCE_EXHAUSTED: too many
    operations in flight; UNAVAILABLE: no node answers. Deadlines and leases are in seconds; None is
    the client's deadline.
    """

    def __init__(self, client: Connection, name: str, fingerprint: Fingerprint, id_: int) -> None:
        self.client = client
        self.name = name
        self.fingerprint = fingerprint
        self.id = id_
        self.planes: Sequence[CodedPlane] | None = None  # as given to Client.coded_namespace()
        self.runs: Namespace | None = None  # after open_runs()

    def open_runs(self, chunks: int) -> Namespace:
        """Opens the namespace in which so many consecutive chunks of a prompt are one object, a
        run. A run begins at a multiple of `chunks`, and has the key that its last chunk has here.
        From now on Client.lookup_prompt() also finds runs, and Blocks may name them. Blocks and
        raises as Client.namespace(). Other clients open the runs in this way too, not by name."""
        id_ = ctypes.c_uint32()
        check(self.client._call("open_runs", self.id, chunks, ctypes.byref(id_)))
        long = replace(
            self.fingerprint, tokens_per_chunk=chunks * self.fingerprint.tokens_per_chunk
        )
        self.runs = Namespace(self.client, f"{self.name}-runs-{chunks}", long, id_.value)
        return self.runs

    def prefix_keys(self, tokens: Sequence[int], shard: int = 0, extra: bytes = b"") -> bytes:
        """The keys of the full chunks of a token sequence. `shard` is the tensor-parallel rank,
        `extra` anything else that changes the KV, such as a LoRA adapter."""
        chunks = len(tokens) // max(1, self.fingerprint.tokens_per_chunk)
        keys, packed = bytearray(KEY_BYTES * chunks), array("I", tokens)
        check(
            self.client._call(
                "prefix_keys", self.id, packed.buffer_info()[0], len(packed), shard, extra,
                len(extra), _address(keys),
            )
        )  # fmt: skip
        return bytes(keys)

    def raw_keys(self, names: Sequence[bytes]) -> bytes:
        """The keys of the engine's own names, of at most 1024 bytes each."""
        keys, lengths = bytearray(KEY_BYTES * len(names)), array("I", map(len, names))
        check(
            self.client._call(
                "raw_keys", self.id, b"".join(names), lengths.buffer_info()[0], len(names),
                _address(keys),
            )
        )  # fmt: skip
        return bytes(keys)

    def lookup(
        self,
        keys: bytes,
        *,
        lease: float = 0,
        deadline: float | None = None,
        counted: bool = True,
        node: int = 0,
    ) -> Operation:
        """Which keys the nodes have. A lease keeps them from eviction; counted=False leaves the
        lookup out of the nodes' hit ratio. `node`: ask only the node with this Node.id."""
        options = _options(deadline, lease_ms=int(lease * 1000), uncounted=not counted, node=node)
        return self._submit("lookup", None, keys, count_keys(keys), options)

    def match(
        self,
        keys: bytes | Sequence[bytes],
        *,
        trailing: Sequence[int] | None = None,
        lease: float = 0,
        deadline: float | None = None,
        counted: bool = True,
    ) -> Operation:
        """How many chunks of a prefix the nodes have: Result.longest. With several lists of keys,
        for example one per rank, a chunk counts if all lists have it. A prefix needs the last
        trailing[i] keys of list i (0: all)."""
        lists = [keys] if isinstance(keys, bytes) else keys
        if len({count_keys(list_) for list_ in lists}) != 1:
            raise ValueError(f"{len(lists)} lists of keys: one or more, of equal length")
        needed = None if trailing is None else _numbers("I", trailing, len(lists), "trailing")
        options = _options(deadline, lease_ms=int(lease * 1000), uncounted=not counted)
        return self._submit(
            "match", None, b"".join(lists), count_keys(lists[0]), len(lists),
            None if needed is None else needed.buffer_info()[0], options,
        )  # fmt: skip

    def estimate(
        self,
        keys: bytes,
        found: Sequence[Result],
        *,
        prompt_tokens: int = 0,
        deadline: float | None = None,
        other_bytes: float = 0,
    ) -> Estimate:
        """How many chunks of a prompt to load, so that its first token is ready soonest. `found`:
        the results of lookup() or match() for the keys, which are in prefix order. `prompt_tokens`
        includes those without a key. Loads that take longer than `deadline` do not count. Neither
        blocks nor uses the network. `other_bytes`: of other groups, in times those of the keys."""
        count = sum(len(result.codes) for result in found)
        if count != count_keys(keys):
            raise ValueError(f"results of {count} keys for {count_keys(keys)} keys")
        infos = b"".join(result.packed_infos for result in found)
        plan = _abi.Plan(ctypes.sizeof(_abi.Plan))
        check(
            self.client._call(
                "estimate_groups", self.id, keys, infos, count, prompt_tokens,
                _milliseconds(deadline), other_bytes, ctypes.byref(plan),
            )
        )  # fmt: skip
        return Estimate(plan.load, plan.time_ns / 1e9, plan.compute_ns / 1e9, plan.load_ns / 1e9)

    def fetch(
        self,
        keys: bytes,
        buffers: Sequence[Buffer | builtins.list[Buffer]],
        *,
        lease: int = 0,
        deadline: float | None = None,
        place: Place | None = None,
        by_object: bool = False,
        offsets: Sequence[int] = (),
    ) -> Operation:
        """Loads each object into its buffer, or into its list of buffers. `place`: Result.place of
        their prompt's lookup, if another client made it. by_object: the engine waits for no layer
        before the end, which is faster for small planes. `offsets`: the first byte to load of each
        object; none: 0."""
        objects, held, _keep = self._objects(keys, buffers, writable=True, offsets=offsets)
        _locate(objects, place)
        options = _options(deadline, lease=lease, by_object=by_object)
        return self._submit("fetch", held, ctypes.byref(objects), options)

    def put(
        self,
        keys: bytes,
        buffers: Sequence[Buffer | builtins.list[Buffer]],
        *,
        names: Sequence[bytes] | None = None,
        sections: int = 1,
        durability: str = "memory",
        deadline: float | None = None,
        later: bool = False,
        recompute_us: Sequence[int] | None = None,
        retention: Retention | None = None,
        place: Place | None = None,
        parent: bytes | None = None,
    ) -> Operation:
        """Stores each buffer, or list of buffers, as an object. `names` are what list() returns,
        `sections` the equal parts that a fetch can load alone. `place`: Result.place of their
        prompt's lookup. `parent`: the objects are consecutive blocks of a prompt, after this key.
        Without a place they go to the node on which this client has seen the parent."""
        objects, held, keep = self._objects(keys, buffers, writable=False)
        objects.sections = sections
        keep += _describe(objects, names, recompute_us, retention)
        _locate(objects, place, parent)
        options = _options(deadline, durability=_durability(durability), later=later)
        return self._submit("put", held, ctypes.byref(objects), options)

    def fetch_blocks(
        self,
        keys: bytes,
        pool: Pool,
        blocks: Sequence[int],
        *,
        lease: int = 0,
        deadline: float | None = None,
        place: Place | None = None,
        by_object: bool = False,
    ) -> Operation:
        """Loads chunks into blocks of a paged cache: the same number for each chunk, first token to
        last. The options are those of fetch()."""
        objects, _keep = _paged(keys, pool, blocks)
        _locate(objects, place)
        options = _options(deadline, lease=lease, by_object=by_object)
        return self._submit("fetch", None, ctypes.byref(objects), options)

    def put_blocks(
        self,
        keys: bytes,
        pool: Pool,
        blocks: Sequence[int],
        *,
        names: Sequence[bytes] | None = None,
        durability: str = "memory",
        deadline: float | None = None,
        later: bool = False,
        recompute_us: Sequence[int] | None = None,
        retention: Retention | None = None,
        place: Place | None = None,
        parent: bytes | None = None,
    ) -> Operation:
        """Stores chunks from blocks of a paged cache."""
        objects, keep = _paged(keys, pool, blocks)
        keep += _describe(objects, names, recompute_us, retention)
        _locate(objects, place, parent)
        options = _options(deadline, durability=_durability(durability), later=later)
        return self._submit("put", None, ctypes.byref(objects), options)

    def prefetch(self, keys: bytes, *, deadline: float | None = None) -> Operation:
        """Makes the nodes bring at most 512 objects from NVMe or the shared tier to DRAM. A fetch
        may follow at any moment, and shares the reads. The code of a key is OK when DRAM has it,
        RESOURCE_EXHAUSTED if DRAM has no space, and FAILED_PRECONDITION if its node is too old."""
        return self._submit("prefetch", None, keys, count_keys(keys), _options(deadline))

    def erase(self, keys: bytes, *, deadline: float | None = None) -> Operation:
        return self._submit("erase", None, keys, count_keys(keys), _options(deadline))

    def prefetch_chunks(
        self, keys: bytes, *, form: str = "exact", deadline: float | None = None
    ) -> Operation:
        """As prefetch(), for up to 2**20 chunks. In a coded namespace it takes the parts that a
        load in `form` needs."""
        number = number_of("form", form, FORMS)
        return self._submit(
            "prefetch_chunks", None, keys, count_keys(keys), number, _options(deadline)
        )

    def erase_chunks(self, keys: bytes, *, deadline: float | None = None) -> Operation:
        """As erase(), for up to 2**20 chunks. In a coded namespace it erases both parts."""
        return self._submit("erase_chunks", None, keys, count_keys(keys), _options(deadline))

    def list(
        self, cursor: str = "", limit: int = 512, *, deadline: float | None = None, node: int = 0
    ) -> Operation:
        """A page of at most `limit` objects. Continue with Result.cursor until it is empty.
        `node`: only those of the node with this Node.id."""
        return self._submit("list", None, cursor.encode(), limit, _options(deadline, node=node))

    def touch(self, keys: bytes) -> None:
        """A request used these chunks, in prefix order. Eviction then removes the end of a prefix
        first."""
        self.client._call("touch", self.id, keys, count_keys(keys))

    def report_output(self, last_key: bytes, tokens: int) -> None:
        """A request whose last full chunk has this key has ended after so many generated tokens. A
        hint for the nodes' eviction policy."""
        if count_keys(last_key) != 1:
            raise ValueError(f"{count_keys(last_key)} keys; one is needed")
        self.client._call("report_output", self.id, last_key, tokens)

    def report_replaced(self, keys: bytes) -> None:
        """Their conversation has a later checkpoint than these objects. Those with the retention
        type "checkpoint" then have a lower value. A hint."""
        self.client._call("report_replaced", self.id, keys, count_keys(keys))

    def claim(self, keys: bytes) -> None:
        """The engine's GPU holds these chunks or runs of a prompt, with all their shards. Give the
        keys of one shard in prefix order, and only after a lookup with a Result.claim_stamp. A full
        node then evicts them first, until their next use and for at most 120 s. Before the engine
        drops them, it must touch() them, and save the missing ones with that stamp. A hint."""
        self.client._call("claim", self.id, keys, count_keys(keys))

    def _submit(self, name: str, held: Held | None, *arguments: object) -> Operation:
        return self.client._submit(name, held, self.id, *arguments)

    def _objects(
        self,
        keys: bytes,
        buffers: Sequence[Buffer | builtins.list[Buffer]],
        *,
        writable: bool,
        offsets: Sequence[int] = (),
    ) -> tuple[_abi.Objects, Held, builtins.list[object]]:
        if len(buffers) != count_keys(keys):
            raise ValueError(f"{len(buffers)} buffers for {count_keys(keys)} keys")
        held, counts = Held(), array("I", [1]) * len(buffers)
        flat: builtins.list[int] = []
        firsts = _numbers("Q", offsets or [0] * len(buffers), len(buffers), "offsets")
        for i, buffer in enumerate(buffers):
            offset = firsts[i]
            if type(buffer) is tuple:  # what engines pass for thousands of blocks
                address, length = buffer
                flat += offset, address, length
                continue
            parts = parts_of(buffer)
            counts[i] = len(parts)
            for part in parts:
                address, length = (
                    part if type(part) is tuple else held.address_of(part, writable=writable)
                )
                flat += offset, address, length
                offset += length
        fragments = array("Q", flat)
        objects = _abi.Objects(
            size=ctypes.sizeof(_abi.Objects),
            keys=keys,
            count=len(counts),
            fragments=fragments.buffer_info()[0],
            fragment_counts=counts.buffer_info()[0],
        )
        keep: builtins.list[object] = [fragments, counts]
        objects.keep = keep
        return objects, held, keep


def _address(buffer: bytearray) -> int:
    """Of a buffer that no one resizes meanwhile."""
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer)) if buffer else 0


def _numbers(type_: str, values: Sequence[int], count: int, name: str) -> array[int]:
    if len(values) != count:
        raise ValueError(f"{name}: {len(values)} values; {count} needed")
    return array(type_, values)


def _durability(name: str) -> int:
    return number_of("durability", name, DURABILITIES)


def _options(deadline: float | None, **fields: int) -> object:
    return ctypes.byref(
        _abi.Options(ctypes.sizeof(_abi.Options), deadline_ms=_milliseconds(deadline), **fields)
    )


def _milliseconds(deadline: float | None) -> int:
    """At least 1, because 0 is the client's default."""
    return 0 if deadline is None else max(1, int(deadline * 1000))


def _paged(keys: bytes, pool: Pool, blocks: Sequence[int]) -> tuple[_abi.Objects, list[object]]:
    count, packed = count_keys(keys), array("I", blocks)
    if not count or len(packed) % count:
        raise ValueError(f"{len(packed)} blocks for {count} keys")
    objects = _abi.Objects(
        size=ctypes.sizeof(_abi.Objects),
        keys=keys,
        count=count,
        segments=pool.packed,
        segment_count=len(pool.planes),
        blocks=packed.buffer_info()[0],
        blocks_per_object=len(packed) // count,
    )
    keep: list[object] = [packed]
    objects.keep = keep
    return objects, keep


def _locate(objects: _abi.Objects, place: Place | None, parent: bytes | None = None) -> None:
    if place is not None:
        if not isinstance(place, bytes) or len(place) != ctypes.sizeof(_abi.Place):
            raise ValueError(f"place is {place!r:.80}; it must be the Result.place of a lookup")
        objects.place = _abi.Place.from_buffer_copy(place)
    if parent is not None:
        if count_keys(parent) != 1:
            raise ValueError(f"parent has {count_keys(parent)} keys; one is needed")
        objects.parent = parent


def _describe(
    objects: _abi.Objects,
    names: Sequence[bytes] | None,
    recompute_us: Sequence[int] | None,
    retention: Retention | None,
) -> list[object]:
    """Sets what only a put has. Returns what must live as long."""
    keep: list[object] = []
    if names is not None:
        lengths = _numbers("I", [len(name) for name in names], objects.count, "names")
        objects.names, objects.name_bytes = b"".join(names), lengths.buffer_info()[0]
        keep.append(lengths)
    if recompute_us is not None:
        times = _numbers("Q", recompute_us, objects.count, "recompute_us")
        objects.recompute_us = times.buffer_info()[0]
        keep.append(times)
    if retention is not None:
        objects.retention = ctypes.pointer(retention.to_c())
    return keep
