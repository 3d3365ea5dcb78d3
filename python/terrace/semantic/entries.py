"""The cache's entries: each is an answer in the nodes, and a vector in the index."""

from __future__ import annotations

import contextlib
import json
import math
import os
import struct
from dataclasses import dataclass
from typing import NamedTuple

from terrace.errors import Error, Status
from terrace.index import Index, IndexEntry, NoteCursor
from terrace.namespace import Namespace
from terrace.retention import Retention
from terrace.semantic.connection import Connection
from terrace.semantic.query import Query
from terrace.semantic.request import digest_of

# An entry's data in the index: the version, Query.digest, Query.guard, the group, and the size of
# the object. Query.sketches follow.
_DATA = struct.Struct("<B16s8sQI")
_VERSION = 1
# A note that gives an entry another group: a mark, the start of the entry's key, and the group.
# Only 0.3 and 0.4 regrouped entries. Their notes are read, and renewed before they fade.
_GROUP_NOTE = struct.Struct("<3s8sQ")
_GROUP_MARK = b"\xffgr"
_GROUP_NOTE_AGE_MAX = 16  # notes; the index keeps an entry's last 32
# An object's name is its scope and random bytes: objects never change, so each answer has its own.
_UNIQUE_BYTES = 16
_WRITE_DEADLINES = 4  # a write may wait for a disk
_REJECTION_WORTH = _POOLS_WORTH = 100.0
_CLEAR_SECONDS = 10.0
# Without a time, a node would take an answer to be as cheap as KV of its size.
_UNKNOWN_SECONDS = 1.0


@dataclass(frozen=True)
class StoredKv:
    """Names the KV of a turn: `keys` in the namespace with this name. It is the KV of the stored
    question and its answer, so for the question that is asked it is always approximate."""

    namespace: str
    keys: bytes
    tokens: int = 0

    def __post_init__(self) -> None:
        if not isinstance(self.keys, bytes) or not self.keys or len(self.keys) % 32:
            raise ValueError(f"keys is {self.keys!r:.60}; it must be one or more keys of 32 bytes")

    @property
    def quality(self) -> str:
        return "approximate"


class Answer(NamedTuple):
    """The object of an entry."""

    text: str
    asked: tuple[str, ...]  # Query.texts
    data: bytes
    seconds: float
    cost: float
    kv: StoredKv | None

    def pack(self) -> bytes:
        """A line of JSON, then the data."""
        kv = self.kv and (self.kv.namespace, self.kv.keys.hex(), self.kv.tokens)
        head = json.dumps([self.text, self.asked, self.seconds, self.cost, kv])
        return head.encode() + b"\n" + self.data

    @staticmethod
    def unpack(packed: bytes) -> Answer:
        head, _, data = packed.partition(b"\n")
        text, asked, seconds, cost, kv = json.loads(head)
        named = kv and StoredKv(kv[0], bytes.fromhex(kv[1]), kv[2])
        return Answer(text, tuple(asked), data, seconds, cost, named)


class Entry(NamedTuple):
    digest: bytes
    guard: bytes
    group: int  # equal for entries whose answers are the same
    size: int
    key: bytes  # empty: a hit for this question was reported wrong, and there is no answer yet
    group_fades: bool = False  # the note that names its group is old


class Found(NamedTuple):
    entry: Entry
    similarity: float
    sketches: bytes
    notes: list[bytes]


class Entries:
    """Thread-safe. Calls raise terrace.Error. `deadline` is that of each read, in seconds."""

    def __init__(self, connection: Connection, deadline: float, durability: str) -> None:
        self._connection, self._name = connection, connection.name
        self._read, self._write = deadline, _WRITE_DEADLINES * deadline
        self._durability = durability
        # The scope with the notes of all small scopes. Each begins with its Query.pool.
        self.pools = b"semantic pools " + digest_of(self._name)
        self._pools_log, self._kept_log = 0, -1

    @property
    def _objects(self) -> Namespace:
        return self._connection.get().objects

    @property
    def _index(self) -> Index:
        return self._connection.get().index

    def search(self, query: Query, count: int) -> list[Found]:
        found = []
        for near in self._index.search(query.scope, query.vector, count, deadline=self._read):
            if len(near.data) >= _DATA.size and near.data[0] == _VERSION:
                _, digest, guard, group, size = _DATA.unpack_from(near.data)
                entry, notes = _regrouped(Entry(digest, guard, group, size, near.key), near.notes)
                found.append(Found(entry, near.similarity, near.data[_DATA.size :], notes))
        return found

    def load(self, scope: bytes, entry: Entry) -> Answer | None:
        """None: the object is gone. The entry is then removed."""
        into = bytearray(entry.size)
        result = self._objects.fetch(entry.key, [into], deadline=self._read).wait()
        if result.status in (Status.NOT_FOUND, Status.DATA_LOSS):
            self._index.remove(scope, [_id_of(entry.digest)], deadline=self._read)
            return None
        result.check()
        return Answer.unpack(bytes(into))

    def add(
        self, query: Query, answer: Answer, group: int, ttl: float | None, worth: float
    ) -> None:
        """Replaces the entry of the identical request."""
        name, packed = query.scope + os.urandom(_UNIQUE_BYTES), answer.pack()
        key = self._objects.raw_keys([name])
        self._objects.put(
            key,
            [packed],
            names=[name],
            durability=self._durability,
            deadline=self._write,
            recompute_us=[math.ceil((answer.seconds or _UNKNOWN_SECONDS) * 1e6)],
            retention=Retention(ttl=ttl or 0, type="answer"),
        ).wait().check()
        entry = Entry(query.digest, query.guard, group, len(packed), key)
        self._add(query, entry, ttl, worth)

    def reject(self, query: Query) -> None:
        """Adds an entry without an answer. For its neighbors it counts as another answer."""
        entry = Entry(query.digest, query.guard, _id_of(query.digest), 0, b"")
        self._add(query, entry, None, _REJECTION_WORTH)

    def erase_answer(self, entry: Entry) -> None:
        """For an entry that was replaced. If this fails, the node evicts the object in time."""
        if entry.key:
            with contextlib.suppress(Error):
                self._objects.erase(entry.key, deadline=self._read).wait()

    def count_use(self, scope: bytes, entry: Entry) -> None:
        with contextlib.suppress(Error):  # the hit is good without it
            self._index.update(scope, _id_of(entry.digest), used=True, deadline=self._read)

    def add_note(self, scope: bytes, entry: Entry, note: bytes, pool: bytes) -> None:
        """`pool`: the one that learns from the note too, or empty."""
        id_ = _id_of(entry.digest)
        self._index.update(scope, id_, entry_note=note, scope_note=note, deadline=self._write)
        if entry.group_fades:
            renewed = _GROUP_NOTE.pack(_GROUP_MARK, entry.key, entry.group)
            self._index.update(scope, id_, entry_note=renewed, deadline=self._write)
        if not pool:
            return
        if (log := self._pools_log) != self._kept_log:
            # A full index drops a scope without entries first, and a purge finds a scope by them.
            keeper = IndexEntry(0, [1.0], worth=_POOLS_WORTH)
            self._index.add(self.pools, [keeper], deadline=self._write, namespace=self._name)
            self._kept_log = log
        self._index.update(self.pools, scope_note=pool + note, deadline=self._write)

    def read_notes(self, scope: bytes, after: NoteCursor) -> tuple[list[bytes], NoteCursor]:
        notes, end = self._index.read_notes(scope, after, deadline=self._read)
        if scope == self.pools:
            self._pools_log = end.log
        return notes, end

    def clear(self) -> None:
        """The names of the objects tell the scopes. A scope without any object can give no hit."""
        self._index.clear(self.pools, deadline=_CLEAR_SECONDS)
        cleared: set[bytes] = set()
        cursor = ""
        while True:
            page = self._objects.list(cursor, deadline=_CLEAR_SECONDS).wait().check()
            for scope in {listed.name[:-_UNIQUE_BYTES] for listed in page.entries} - cleared:
                self._index.clear(scope, deadline=_CLEAR_SECONDS)
                cleared.add(scope)
            if keys := b"".join(listed.key for listed in page.entries):
                erased = self._objects.erase(keys, deadline=_CLEAR_SECONDS).wait()
                if erased.status is not Status.NOT_FOUND:
                    erased.check()
            if not (cursor := page.cursor):
                return

    def _add(self, query: Query, entry: Entry, ttl: float | None, worth: float) -> None:
        data = _DATA.pack(_VERSION, entry.digest, entry.guard, entry.group, entry.size)
        added = IndexEntry(
            _id_of(entry.digest), query.vector, entry.key, data + query.sketches, ttl, worth
        )
        self._index.add(query.scope, [added], deadline=self._write, namespace=self._name)


def _regrouped(entry: Entry, notes: list[bytes]) -> tuple[Entry, list[bytes]]:
    """The entry in its latest group, and the decision's notes."""
    others = []
    for i, note in enumerate(notes):
        if len(note) != _GROUP_NOTE.size or not note.startswith(_GROUP_MARK):
            others.append(note)
            continue
        _, key, group = _GROUP_NOTE.unpack(note)
        if entry.key.startswith(key):
            entry = entry._replace(group=group, group_fades=len(notes) - i > _GROUP_NOTE_AGE_MAX)
    return entry, others


def _id_of(digest: bytes) -> int:
    return int.from_bytes(digest[:8], "little")
