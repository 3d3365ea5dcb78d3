"""Finds documents by a vector, and starts to bring their KV to DRAM (Chameleon, VLDB 2025)."""

from __future__ import annotations

import collections
import contextlib
import hashlib
import logging
import struct
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import cast

from terrace._library import KEY_BYTES
from terrace.batching import split_keys
from terrace.client import Client
from terrace.documents import QUALITIES, DocumentId, Documents
from terrace.engines.core.warnings import Warnings
from terrace.errors import Error, Status
from terrace.index import Index, IndexEntry, Vector
from terrace.operation import Operation
from terrace.prompt import Part

PREFETCHES_MAX = 256  # in flight; a client has 1,024 operations
_KEY = struct.Struct(f"<{KEY_BYTES}sIB")  # of an index entry: the fields of a DocumentId
# Repeating the call cures none of these.
_MISTAKES = (
    Status.INVALID_ARGUMENT,
    Status.FAILED_PRECONDITION,
    Status.PERMISSION_DENIED,
    Status.UNAUTHENTICATED,
)


@dataclass(frozen=True)
class FoundDocument:
    id: DocumentId
    similarity: float  # the cosine
    data: bytes  # as given to add()
    keys: bytes  # of its chunks, shard after shard
    # OK: the nodes have all its KV. NOT_FOUND: those that answered lack some. Else none answered.
    status: Status

    @property
    def stored(self) -> bool:
        """False: an engine has to compute the document, or some of it."""
        return self.status is Status.OK


@dataclass(frozen=True)
class Retrieval:
    documents: Sequence[FoundDocument]  # nearest first
    prefetches: Sequence[Operation] = ()  # the caller need not wait for them
    error: str = ""  # why the index service gave no answer


class DocumentIndex:
    """The vectors of documents whose KV is in one namespace. Thread-safe."""

    def __init__(
        self, index: Index, documents: Documents, name: str, *, shards: Sequence[int] = (0,)
    ) -> None:
        """`name` is that of a collection of documents, and should cover its embedding model.
        `shards` are the tensor-parallel ranks that store KV. Uses no network."""
        if not shards:
            raise ValueError("shards is empty; it must name at least one rank, such as (0,)")
        self._index, self._documents, self._shards = index, documents, tuple(shards)
        self._client = cast(Client, documents.client)
        self.scope = f"documents\0{documents.name}\0{name}".encode()
        self._warnings = Warnings(logging.getLogger("terrace"))
        self._lock = threading.Lock()
        self._prefetches: collections.deque[Operation] = collections.deque()  # guarded by _lock

    def add(
        self,
        documents: Sequence[DocumentId],
        vectors: Sequence[Vector],
        data: Sequence[bytes] | None = None,
        *,
        ttl: float | None = None,
        deadline: float | None = None,
    ) -> None:
        """Adds the documents, or replaces their entries. Their KV may be stored later. A search
        returns `data`, such as a document's text or address, of at most 4,096 bytes. `ttl` is in
        seconds. Raises terrace.Error, also if the index service is down."""
        data = [b""] * len(documents) if data is None else data
        if not len(documents) == len(vectors) == len(data):
            raise ValueError(
                f"{len(documents)} documents, {len(vectors)} vectors and {len(data)} items of "
                "data; each document needs one of each"
            )
        entries = [
            IndexEntry(_entry_id(key), vector, key, its, ttl)
            for key, vector, its in zip(map(_key_of, documents), vectors, data, strict=True)
        ]
        self._index.add(self.scope, entries, deadline=deadline, namespace=self._documents.name)

    def remove(self, documents: Sequence[DocumentId], *, deadline: float | None = None) -> int:
        """Returns how many entries it has removed. The KV stays. Raises as add() does."""
        ids = [_entry_id(_key_of(document)) for document in documents]
        return self._index.remove(self.scope, ids, deadline=deadline)

    def search(self, vector: Vector, count: int = 5, *, deadline: float = 1.0) -> Retrieval:
        """The nearest documents, at most 256. The nodes are reading their KV when it returns, and
        a load may follow at once. It blocks for `deadline` seconds at most.

        An index service that does not answer gives no documents. terrace.Error: a wrong vector or
        count, or a refused token."""
        if not 0 < deadline <= 3600:
            raise ValueError(
                f"deadline is {deadline}; it must be above 0, and at most 3600 seconds"
            )
        end = time.monotonic() + deadline
        try:
            neighbors = self._index.search(self.scope, vector, count, deadline=deadline)
        except Error as error:
            if error.status in _MISTAKES:
                raise
            self._warnings.log(f"a search finds no documents: {error}")
            return Retrieval((), error=str(error))
        ids = [_document_of(neighbor.key) for neighbor in neighbors]
        keys, prefetches = [], []
        self._take_results()
        for id_ in ids:  # before the lookups, so that no read waits for a round trip
            keys.append([self._documents.keys(id_, shard) for shard in self._shards])
            prefetches += self._prefetch(b"".join(keys[-1]))
        lookups = [self._look_up(its, end - time.monotonic()) for its in keys]
        found = [
            FoundDocument(id_, neighbor.similarity, neighbor.data, b"".join(its), _status(lookup))
            for id_, neighbor, its, lookup in zip(ids, neighbors, keys, lookups, strict=True)
        ]
        return Retrieval(found, prefetches)

    def _look_up(self, keys: Sequence[bytes], deadline: float) -> Operation | Status:
        """Each document is a prompt of its own. The engine's lookup counts as its use."""
        parts = [Part(self._documents, of_shard) for of_shard in keys]
        try:
            return self._client.lookup_prompt(parts, deadline=deadline, counted=False)
        except Error as error:
            return error.status

    def _prefetch(self, keys: bytes) -> list[Operation]:
        started = []
        with self._lock, contextlib.suppress(Error):  # the load then reads the slower tier
            for some, _ in split_keys(keys):
                if len(self._prefetches) < PREFETCHES_MAX:
                    started.append(self._documents.prefetch(some))
                    self._prefetches.append(started[-1])
        return started

    def _take_results(self) -> None:
        """Of earlier prefetches. Client.poll() would also take the caller's own results."""
        with self._lock:
            for _ in range(len(self._prefetches)):
                try:
                    self._prefetches[0].wait(0)
                    self._prefetches.popleft()
                except TimeoutError:
                    self._prefetches.rotate(-1)


def _key_of(document: DocumentId) -> bytes:
    if not document.tokens:
        raise ValueError("a document has no tokens; name it with DocumentId.root(...).then(tokens)")
    return _KEY.pack(document.digest, document.tokens, QUALITIES.index(document.quality))


def _document_of(key: bytes) -> DocumentId:
    digest, tokens, quality = _KEY.unpack(key)
    return DocumentId(digest, tokens, QUALITIES[quality])


def _entry_id(key: bytes) -> int:
    return int.from_bytes(hashlib.sha256(key).digest()[:8], "little")


def _status(lookup: Operation | Status) -> Status:
    if isinstance(lookup, Status):
        return lookup
    result = lookup.wait()
    missing = [Status(code) for code in result.codes if code != Status.OK]
    return missing[0] if missing else Status.OK if result.codes else result.status
