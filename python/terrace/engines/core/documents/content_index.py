"""Finds ingested documents by their content. The index consists of small objects on the nodes.

An anchor is a short passage that a rolling hash chooses. Its record names the document and the
offset at which it stands. Another object has the document's tokens. A search asks for the anchors
of its prompt, so its cost does not depend on the number of stored documents. The records have the
retention of their document, and end with it. docs/reference/formats.md has their bytes.

The methods are generators that yield the operations they wait for. They raise terrace.Error.
"""

from __future__ import annotations

import dataclasses
import struct
from array import array
from collections.abc import Sequence

import terrace
from terrace import DocumentId, Operation, Status
from terrace._library import KEY_BYTES
from terrace.batching import split_keys
from terrace.documents import anchors_of
from terrace.engines.core.documents.host_buffers import registered
from terrace.engines.core.documents.matches import Anchor, Match, matches_of
from terrace.engines.core.search.prompt_probe import Asks

_RECORD = struct.Struct("<32sII")  # the document's digest, its tokens, and the anchor's offset
_TOKEN_BYTES = 4
_EDGE_TOKENS = 2  # at each end of a document, which a prompt may tokenize differently
_ANCHOR_DISTANCE = 24  # a document stores only some of its anchors, and a prompt asks for all
_TEXT_TOKENS_MAX = 1 << 22  # that one search fetches


class ContentIndex:
    def __init__(
        self, client: terrace.Client, forms: Sequence[terrace.Documents], shard: int
    ) -> None:
        """`forms`: the namespaces in which a document may be stored. The last one names the index.
        `shard`: any rank that stores KV. Blocks, and raises terrace.Error."""
        self._client = client
        self._forms = forms
        self._shard = shard
        about = dataclasses.replace(forms[-1].fingerprint, layers=(), tokens_per_chunk=0)
        self._records = client.namespace(f"{forms[-1].name}-index", about)

    def find(
        self, tokens: Sequence[int], spans: Sequence[range], extra: bytes, deadline: float
    ) -> Asks[list[Match]]:
        """The stored passages within the ascending `spans` of a prompt. A span that is a whole
        document is found however short it is. `extra`: as in DocumentId.root()."""
        root = DocumentId.root((), extra)
        prompt = array("I", tokens)
        positions: list[int] = []
        keys = bytearray()
        for span in spans:
            text = prompt[span.start : span.stop]
            own_positions, own_keys = anchors_of(self._records, root, text)
            positions += [span.start, *(span.start + position for position in own_positions)]
            keys += self._whole_key(root, text) + own_keys
        records = yield from self._records_of(bytes(keys), deadline)
        anchors = [Anchor(positions[number], *record) for number, record in records.items()]
        texts = yield from self._texts_of([anchor.document for anchor in anchors], deadline)
        return matches_of(prompt, spans, anchors, texts)

    def add(
        self,
        name: DocumentId,
        tokens: Sequence[int],
        extra: bytes,
        *,
        retention: terrace.Retention,
        durability: str,
        deadline: float,
    ) -> Asks[None]:
        """After the document's chunks are stored. It takes over the anchors of other documents,
        unless it has a session or a time to live: its end would hide those documents."""
        offsets, keys = self._anchors_to_store(DocumentId.root((), extra), tokens)
        yield from self._free_anchors(keys, name, retention, deadline)
        values = [array("I", tokens).tobytes()]
        values += [_RECORD.pack(name.digest, name.tokens, offset) for offset in offsets]
        memory = bytearray(b"".join(values))
        buffers = _divide(memory, [len(value) for value in values])
        # No search finds the chunks without these few bytes.
        retention = dataclasses.replace(retention, priority="high")
        with registered(self._client, memory):
            for some, numbers in split_keys(self._text_key(name) + keys):
                put = self._records.put(
                    some,
                    buffers[numbers],
                    retention=retention,
                    durability=durability,
                    deadline=deadline,
                )
                yield [put]
                check_stored(put)

    def _whole_key(self, root: DocumentId, tokens: Sequence[int]) -> bytes:
        return self._records.raw_keys([b"whole" + root.then(tokens).digest])

    def _text_key(self, name: DocumentId) -> bytes:
        return self._records.raw_keys([b"text" + name.digest])

    def _anchors_to_store(self, root: DocumentId, tokens: Sequence[int]) -> tuple[list[int], bytes]:
        """Their offsets and their keys."""
        positions, keys = anchors_of(self._records, root, tokens[_EDGE_TOKENS:-_EDGE_TOKENS])
        offsets = {self._whole_key(root, tokens): 0}
        earliest = 0
        for position, (key, _) in zip(positions, split_keys(keys, 1), strict=True):
            if position >= earliest and key not in offsets:
                offsets[key] = _EDGE_TOKENS + position
                earliest = position + _ANCHOR_DISTANCE
        return list(offsets.values()), b"".join(offsets)

    def _free_anchors(
        self, keys: bytes, name: DocumentId, retention: terrace.Retention, deadline: float
    ) -> Asks[None]:
        records = yield from self._records_of(keys, deadline)
        owners = {name}
        if retention.session or retention.ttl:
            others = list({document for document, _ in records.values()} - owners)
            owners |= yield from self._still_stored(others, deadline)
        numbers = [number for number, (document, _) in records.items() if document not in owners]
        taken = _select(keys, numbers)
        yield [self._records.erase(some, deadline=deadline) for some, _ in split_keys(taken)]

    def _still_stored(self, others: list[DocumentId], deadline: float) -> Asks[set[DocumentId]]:
        """An anchor can outlive its document, and would then hide a new one with that passage."""
        texts = b"".join(map(self._text_key, others))
        with_text = yield from _stored(self._records, texts, deadline)
        with_chunks: set[int] = set()
        for form in self._forms:
            firsts = b"".join(form.keys(other, self._shard)[:KEY_BYTES] for other in others)
            with_chunks.update((yield from _stored(form, firsts, deadline)))
        return {others[number] for number in with_chunks.intersection(with_text)}

    def _records_of(self, keys: bytes, deadline: float) -> Asks[dict[int, tuple[DocumentId, int]]]:
        """The document and the offset of each stored anchor, by its number."""
        numbers = yield from _stored(self._records, keys, deadline)
        sizes = [_RECORD.size] * len(numbers)
        values = yield from self._fetch(_select(keys, numbers), sizes, deadline)
        records = {}
        for number, value in zip(numbers, values, strict=True):
            if value is not None:
                digest, tokens, offset = _RECORD.unpack(value)
                if offset < tokens:
                    records[number] = DocumentId(digest, tokens, "exact"), offset
        return records

    def _texts_of(
        self, documents: Sequence[DocumentId], deadline: float
    ) -> Asks[dict[DocumentId, array[int]]]:
        names = []
        tokens_left = _TEXT_TOKENS_MAX
        for name in dict.fromkeys(documents):
            if name.tokens <= tokens_left:
                names.append(name)
                tokens_left -= name.tokens
        sizes = [_TOKEN_BYTES * name.tokens for name in names]
        values = yield from self._fetch(b"".join(map(self._text_key, names)), sizes, deadline)
        pairs = zip(names, values, strict=True)
        return {name: array("I", value) for name, value in pairs if value is not None}

    def _fetch(self, keys: bytes, sizes: list[int], deadline: float) -> Asks[list[bytes | None]]:
        """None: that object has not arrived."""
        if not keys:
            return []
        memory = bytearray(sum(sizes))
        buffers = _divide(memory, sizes)
        with registered(self._client, memory):
            fetches = [
                self._records.fetch(some, buffers[numbers], deadline=deadline, by_object=True)
                for some, numbers in split_keys(keys)
            ]
            yield fetches
        pairs = zip(buffers, _codes_of(fetches), strict=True)
        return [bytes(buffer) if code == Status.OK else None for buffer, code in pairs]


def check_stored(put: Operation) -> None:
    """Raises terrace.Error unless the nodes have all objects of an ended put."""
    result = put.wait()
    if any(code not in (Status.OK, Status.ALREADY_EXISTS) for code in result.codes):
        raise terrace.Error(result.status, result.message)


def _stored(namespace: terrace.Namespace, keys: bytes, deadline: float) -> Asks[list[int]]:
    """The numbers of the keys that the nodes have. Most anchors are in no document, so they would
    spoil the nodes' hit ratio."""
    lookups = [
        namespace.lookup(some, deadline=deadline, counted=False) for some, _ in split_keys(keys)
    ]
    yield lookups
    return [number for number, code in enumerate(_codes_of(lookups)) if not code]


def _codes_of(operations: Sequence[Operation]) -> array[int]:
    """Raises terrace.Error if one has failed and none has an object. Otherwise only the objects of
    one node may be missing."""
    results = [operation.wait() for operation in operations]
    codes = array("i")
    for result in results:
        codes += result.codes
    for result in results if Status.OK not in codes else ():
        if result.status is not Status.NOT_FOUND:
            result.check()
    return codes


def _select(keys: bytes, numbers: Sequence[int]) -> bytes:
    return b"".join(keys[number * KEY_BYTES : (number + 1) * KEY_BYTES] for number in numbers)


def _divide(memory: bytearray, sizes: Sequence[int]) -> list[memoryview]:
    rest = memoryview(memory)
    buffers = []
    for size in sizes:
        buffers.append(rest[:size])
        rest = rest[size:]
    return buffers
