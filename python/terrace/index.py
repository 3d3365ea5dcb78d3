"""Vectors that point at stored objects, in the index services of a cluster.

    index = client.index()
    index.add(b"handbook", [IndexEntry(1, vector, key)])
    for neighbor in index.search(b"handbook", question, 5):
        print(neighbor.similarity, neighbor.key)

client/index.h describes the calls in full. They block until their deadline at most, which is in
seconds, and other threads run meanwhile. They raise terrace.Error. A vector is a buffer of float32
or a sequence of numbers.
"""

from __future__ import annotations

import ctypes
import math
import os
from array import array
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from ctypes import (
    POINTER,
    byref,
    c_char_p,
    c_uint64,
    c_void_p,
)
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeAlias

from terrace import _abi
from terrace._library import LIBRARY, check
from terrace.buffers import Buffer
from terrace.namespace import _milliseconds
from terrace.operation import Connection

Vector: TypeAlias = Sequence[float] | Buffer


class IndexEntry(NamedTuple):
    id: int  # 64 bits; unique in the scope
    vector: Vector
    key: bytes = b""  # of the object on the nodes; at most 64 bytes
    data: bytes = b""  # returned with the entry; at most 4,096 bytes
    ttl: float | None = None  # seconds; None: until it is evicted or removed
    worth: float = 1.0  # at its quota a tenant loses the least worth * log(2 + uses) first


@dataclass(frozen=True)
class Neighbor:
    id: int
    similarity: float  # the cosine
    key: bytes
    data: bytes
    notes: list[bytes]  # the entry's last 32, oldest first
    uses: int


class NoteCursor(NamedTuple):
    log: int = 0  # changes when the scope begins anew
    sequence: int = 0


class Index:
    """Made by Client.index(). Thread-safe. A scope has at most 1,024 bytes. The default deadline is
    1 s, and 10 s to add and remove."""

    def __init__(self, client: Connection, endpoints: str | Iterable[str] | None) -> None:
        """None: the services of TERRACE_INDEX_ENDPOINTS, or else those that the nodes name. Does
        not use the network."""
        self.client, self._handle = client, c_void_p()
        if endpoints is None:
            endpoints = os.environ.get("TERRACE_INDEX_ENDPOINTS", "")
        joined = endpoints if isinstance(endpoints, str) else ",".join(endpoints)
        check(client._call("index_open", joined.encode(), byref(self._handle)))

    def add(
        self,
        scope: bytes,
        entries: Sequence[IndexEntry],
        *,
        deadline: float | None = None,
        namespace: str = "",
    ) -> None:
        """An entry replaces the one with its id. All vectors of a scope have the same size.
        `namespace` is that of the objects; `terrace purge` of it removes the scope."""
        entries = list(entries)  # keeps their bytes alive
        packed = (_abi.IndexEntry * len(entries))()
        for i, entry in enumerate(entries):
            vector = _floats(entry.vector)
            packed[i] = _abi.IndexEntry(
                _id(entry.id), vector, len(vector) // 4, _to_c("key", entry.key),
                _to_c("data", entry.data), _ttl_ms(entry.ttl), entry.worth,
            )  # fmt: skip
        self._call("add_for", scope, deadline, namespace.encode(), packed, len(packed))

    def search(
        self, scope: bytes, vector: Vector, count: int = 1, *, deadline: float | None = None
    ) -> list[Neighbor]:
        """At most `count` entries (1 to 256), nearest first."""
        if not 0 <= count < 1 << 32:
            raise ValueError(f"a search for {count} neighbors; it takes 1 to 256")
        floats = _floats(vector)
        with self._reply("search", scope, deadline, floats, len(floats) // 4, count) as reply:
            return [
                Neighbor(
                    one.id,
                    one.similarity,
                    _from_c(one.key),
                    _from_c(one.data),
                    _notes(one),
                    one.uses,
                )
                for one in reply.neighbors[: reply.neighbor_count]
            ]

    def update(
        self,
        scope: bytes,
        id_: int = 0,
        *,
        used: bool = False,
        entry_note: bytes = b"",
        scope_note: bytes = b"",
        deadline: float | None = None,
    ) -> None:
        """Counts a use of an entry, and appends notes of at most 128 bytes to it or to the scope.
        An entry that is gone is skipped."""
        notes = _to_c("entry_note", entry_note), _to_c("scope_note", scope_note)
        self._call("update", scope, deadline, _id(id_), used, *notes)

    def read_notes(
        self, scope: bytes, after: NoteCursor | None = None, *, deadline: float | None = None
    ) -> tuple[list[bytes], NoteCursor]:
        """Those of the scope's last 8,192 notes that follow the cursor, and the next cursor."""
        with self._reply("read_notes", scope, deadline, _abi.NoteCursor(*(after or ()))) as reply:
            return _notes(reply), NoteCursor(reply.next.log, reply.next.sequence)

    def remove(self, scope: bytes, ids: Sequence[int], *, deadline: float | None = None) -> int:
        """Returns how many of the entries were there."""
        packed, removed = array("Q", map(_id, ids)), c_uint64()
        self._call("remove", scope, deadline, *packed.buffer_info(), byref(removed))
        return removed.value

    def clear(self, scope: bytes, *, deadline: float | None = None) -> int:
        """Removes the scope with its notes, and returns the number of its entries."""
        removed = c_uint64()
        self._call("clear", scope, deadline, byref(removed))
        return removed.value

    def service_of(self, scope: bytes) -> str:
        """HOST:PORT of the service that holds the scope, or would get it."""
        with self._reply("service_of", scope, None) as reply:
            return str(reply.service.decode())

    def _call(self, name: str, scope: bytes, deadline: float | None, *arguments: object) -> None:
        self.client._check_process()
        named = byref(_abi.Scope(_to_c("scope", scope), _milliseconds(deadline)))
        check(getattr(LIBRARY, f"terrace_index_{name}")(self._handle, named, *arguments))

    @contextmanager
    def _reply(
        self, name: str, scope: bytes, deadline: float | None, *arguments: object
    ) -> Iterator[_abi.IndexReply]:
        reply = POINTER(_abi.IndexReply)()
        try:
            self._call(name, scope, deadline, *arguments, byref(reply))
            yield reply.contents
        finally:
            LIBRARY.terrace_index_reply_free(reply)

    def __del__(self) -> None:
        if os.getpid() == self.client._pid:  # a forked process lacks the threads of gRPC
            LIBRARY.terrace_index_free(self._handle)


def _floats(vector: Any) -> bytes:
    if isinstance(vector, (bytes, bytearray)):
        if len(vector) % 4:
            raise ValueError(f"a vector of {len(vector)} bytes; a float32 has 4")
        return bytes(vector)
    if getattr(vector, "ndim", 1) != 1:
        raise ValueError(f"a vector of shape {tuple(vector.shape)}; it must have one axis")
    try:
        with memoryview(vector) as view:
            if view.format == "f":
                return view.tobytes()
    except TypeError:
        pass
    try:
        return array("f", vector.tolist() if hasattr(vector, "tolist") else vector).tobytes()
    except TypeError as error:
        raise TypeError(f"a vector must be a sequence of numbers: {error}") from None


def _id(id_: int) -> int:
    if not 0 <= id_ < 1 << 64:
        raise ValueError(f"id {id_} is not 0 to 2**64 - 1")
    return int(id_)


def _ttl_ms(ttl: float | None) -> int:
    if ttl is None or ttl == math.inf:
        return 0
    if not 0 < ttl < 1e12:
        raise ValueError(f"ttl is {ttl}; it must be None, or above 0 and below 10**12 seconds")
    return math.ceil(ttl * 1000)


def _to_c(what: str, value: bytes) -> _abi.Bytes:
    """Points into `value`, which the caller keeps alive."""
    if not isinstance(value, bytes):
        raise TypeError(f"{what} is a {type(value).__name__}; it must be bytes")
    return _abi.Bytes(ctypes.cast(c_char_p(value), c_void_p).value, len(value))


def _from_c(value: _abi.Bytes) -> bytes:
    return ctypes.string_at(value.address, value.count)


def _notes(owner: _abi.Neighbor | _abi.IndexReply) -> list[bytes]:
    return [_from_c(note) for note in owner.notes[: owner.note_count]]
