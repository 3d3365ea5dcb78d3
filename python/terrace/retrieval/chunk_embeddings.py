"""One embedding for every few tokens of a stored document, and the way back to its tokens or KV
(REFRAG, 2025). docs/reference/formats-index.md has the bytes."""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import hashlib
import math
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from typing import cast

import numpy as np

from terrace import _abi
from terrace._library import KEY_BYTES, KEYS_PER_REQUEST_MAX
from terrace.batching import split_keys
from terrace.client import Client
from terrace.documents import DocumentId, Documents
from terrace.errors import Error, Status
from terrace.identity import Layer
from terrace.namespace import _options
from terrace.operation import Operation
from terrace.prompt import Part
from terrace.retention import Retention
from terrace.retrieval.key_tree import Array

# numpy lacks bfloat16 and the 8-bit floats, so those come as their bits.
_TYPES = {
    "f32": "<f4",
    "f16": "<f2",
    "bf16": "<u2",
    "fp8_e4m3": "u1",
    "fp8_e5m2": "u1",
    "int8": "i1",
}
_FRAGMENTS_PER_FETCH = 32_768
_NODES_ASKED_MAX = 16  # by one search (docs/design/placement.md)
_RETENTION = Retention("high", type="document")
# Lost embeddings come back only after a prefill of their document. This is one of a model with 8
# billion parameters on a GPU. By its size alone the object would look cheap, and leave first.
_RECOMPUTE_US_PER_TOKEN = 100


class ChunkEmbeddings:
    """Thread-safe. Its calls and those of its documents block until their deadline at most, which
    is in seconds. They raise terrace.Error, for a miss too, and ValueError for a wrong argument."""

    def __init__(
        self, documents: Documents, encoder: str, dimensions: int, *, chunk_tokens: int = 16
    ) -> None:
        """`encoder` names all that determines the embeddings. Opens a namespace beside that of
        `documents`."""
        if not (0 < dimensions <= 65_536 and 0 < chunk_tokens <= 65_536):
            raise ValueError(
                f"dimensions is {dimensions} and chunk_tokens is {chunk_tokens}; both must be 1 to "
                "65,536"
            )
        _geometry(documents)
        self.documents, self.dimensions, self.chunk_tokens = documents, dimensions, chunk_tokens
        self._encoder = hashlib.sha256(f"{dimensions} {chunk_tokens} {encoder}".encode()).digest()
        # Objects of a namespace with chunks go to the node of their parent.
        about = dataclasses.replace(documents.fingerprint, layers=(), tokens_per_chunk=1)
        self.namespace = cast(Client, documents.client).namespace(
            f"{documents.name}-embeddings", about
        )

    def key(self, document: DocumentId) -> bytes:
        """Of the document's object in `namespace`."""
        if not document.tokens:
            raise ValueError("the document has no tokens; name it with root.then(tokens)")
        return self.namespace.raw_keys(
            [self._encoder + document.digest + struct.pack("<I", document.tokens)]
        )

    def put(
        self,
        document: DocumentId,
        encode: Callable[[list[list[int]]], object],
        *,
        shard: int = 0,
        durability: str = "memory",
        deadline: float = 10.0,
    ) -> EmbeddedDocument:
        """Reads the tokens of a document whose KV is stored, and cuts them into chunks. The last
        may be short. `encode` returns a vector for each chunk. They are stored as float16 with the
        tokens, on the node of the KV. The deadline holds for the read and for the put."""
        key, keys, size = (
            self.key(document),
            self.documents.keys(document, shard),
            self.chunk_tokens,
        )
        _, planes, token_bytes = _geometry(self.documents)
        step = self.documents.fingerprint.tokens_per_chunk
        padded: Array = np.empty((len(keys) // KEY_BYTES, step), "<u4")
        fragments = [[(planes * step * token_bytes, row.ctypes.data, row.nbytes)] for row in padded]
        _fetch_fragments(self.documents, keys, padded, np.array(fragments), deadline)
        tokens = padded.ravel()[: document.tokens]
        chunks = [tokens[first : first + size].tolist() for first in range(0, len(tokens), size)]
        vectors = np.asarray(encode(chunks), np.float32)
        if vectors.shape != (len(chunks), self.dimensions):
            raise ValueError(
                f"encode returned {vectors.shape}; it must return {len(chunks)} vectors of "
                f"{self.dimensions} values"
            )
        if not (np.abs(vectors) <= np.finfo(np.float16).max).all():
            raise ValueError("encode returned NaN or a value beyond 65,504, the limit of float16")
        stored = bytearray(tokens.tobytes() + vectors.astype("<f2").tobytes())
        with _registered(self.documents, stored) as started:
            started.append(
                self.namespace.put(
                    key, [stored], parent=keys[:KEY_BYTES], retention=_RETENTION,
                    recompute_us=[_RECOMPUTE_US_PER_TOKEN * document.tokens],
                    durability=durability, deadline=deadline,
                )
            )  # fmt: skip
            if (result := started[0].wait()).status is not Status.ALREADY_EXISTS:
                result.check()
        return EmbeddedDocument(self, document, stored)

    def get(self, document: DocumentId, *, deadline: float = 10.0) -> EmbeddedDocument:
        """Reads one object, and no KV. So it also works after the KV was evicted."""
        key, chunks = self.key(document), math.ceil(document.tokens / self.chunk_tokens)
        stored = bytearray(4 * document.tokens + 2 * chunks * self.dimensions)
        client, end = cast(Client, self.documents.client), time.monotonic() + deadline
        if len(client.nodes()) > _NODES_ASKED_MAX:  # only the document's hints lead to its node
            first = self.documents.keys(document)[:KEY_BYTES]
            parts = [Part(self.documents, first), Part(self.namespace, key)]
            client.lookup_prompt(parts, deadline=deadline / 2, counted=False).wait()
        with _registered(self.documents, stored) as started:
            started.append(self.namespace.fetch(key, [stored], deadline=end - time.monotonic()))
            started[0].wait().check()
        return EmbeddedDocument(self, document, stored)


class EmbeddedDocument:
    """Made by ChunkEmbeddings. `embeddings` are float16, [chunks, dimensions]."""

    def __init__(self, store: ChunkEmbeddings, id_: DocumentId, stored: bytearray) -> None:
        self._documents, self._chunk_tokens, self.id = store.documents, store.chunk_tokens, id_
        self._tokens = np.frombuffer(stored, "<u4", id_.tokens)
        vectors = np.frombuffer(stored, "<f2", offset=self._tokens.nbytes)
        self.embeddings = vectors.reshape(-1, store.dimensions)

    def positions(self, chunks: Sequence[int]) -> list[int]:
        """Of the chunks' tokens in the document, chunk after chunk."""
        size, positions = self._chunk_tokens, list[int]()
        for chunk in map(int, chunks):
            if not 0 <= chunk < len(self.embeddings):
                raise ValueError(f"chunk {chunk}: the document has {len(self.embeddings)} chunks")
            positions += range(chunk * size, min((chunk + 1) * size, self.id.tokens))
        return positions

    def expand(self, chunks: Sequence[int]) -> list[int]:
        """The token ids of these chunks, chunk after chunk. Uses no network."""
        return list(map(int, self._tokens[self.positions(chunks)]))

    def expand_kv(self, chunks: Sequence[int], *, shard: int = 0, deadline: float = 10.0) -> Array:
        """The KV of these chunks on one rank: [layers, K or V, tokens, heads, head size], with K
        before RoPE. bfloat16 comes as uint16. It reads only parts of the stored chunks."""
        layer, planes, token_bytes = _geometry(self._documents)
        step = self._documents.fingerprint.tokens_per_chunk
        positions = np.array(self.positions(chunks), np.int64)
        # Of each stored chunk one run of tokens, from the first that is wanted to the last.
        wanted = np.unique(positions)
        stored, firsts, counts = np.unique(wanted // step, return_index=True, return_counts=True)
        begins = wanted[firsts]
        lengths = wanted[firsts + counts - 1] + 1 - begins
        targets, total = lengths.cumsum() - lengths, int(lengths.sum())
        shape = (planes // 2, 2, total, layer.kv_heads, layer.head_dim)
        kv: Array = np.empty(shape, _TYPES[layer.dtype])
        if not total:
            return kv
        plane, keys = np.arange(planes), self._documents.keys(self.id, shard)
        fragments: Array = np.empty((len(stored), planes, 3), np.int64)
        fragments[..., 0] = (plane * step + begins[:, None] % step) * token_bytes
        fragments[..., 1] = kv.ctypes.data + (plane * total + targets[:, None]) * token_bytes
        fragments[..., 2] = lengths[:, None] * token_bytes
        keys = b"".join(keys[i * KEY_BYTES : (i + 1) * KEY_BYTES] for i in stored)
        _fetch_fragments(self._documents, keys, kv, fragments, deadline)
        rows = positions + (targets - begins)[stored.searchsorted(positions // step)]
        return kv if np.array_equal(rows, np.arange(total)) else kv.take(rows, 2)


def _geometry(documents: Documents) -> tuple[Layer, int, int]:
    """The one kind of layer, the planes of K and V in a chunk, and the bytes of a token in each."""
    layers = documents.fingerprint.layers
    kinds = {Layer(each.kv_heads, each.head_dim, each.dtype, each.attention) for each in layers}
    if len(kinds) != 1 or kinds != set(layers) or layers[0].attention == "mla":
        raise ValueError(
            f'"{documents.name}" must have equal layers, whose K and V are two planes of one size'
        )
    layer = layers[0]
    size = np.dtype(_TYPES[layer.dtype]).itemsize
    return layer, 2 * len(layers), layer.kv_heads * layer.head_dim * size


def _fetch_fragments(
    documents: Documents, keys: bytes, memory: Array, fragments: Array, deadline: float
) -> None:
    """Reads parts of objects into `memory`. `fragments` are [key, part, 3]: the offset in the
    object, the address and the bytes."""
    end, parts = time.monotonic() + deadline, fragments.shape[1]
    step = max(1, min(KEYS_PER_REQUEST_MAX, _FRAGMENTS_PER_FETCH // parts))
    with _registered(documents, memory) as started:
        for its_keys, part in split_keys(keys[: len(fragments) * KEY_BYTES], step):
            some = np.ascontiguousarray(fragments[part], np.uint64)
            counts: Array = np.full(len(some), parts, np.uint32)
            objects = _abi.Objects(
                size=ctypes.sizeof(_abi.Objects),
                keys=its_keys,
                count=len(some),
                fragments=some.ctypes.data,
                fragment_counts=counts.ctypes.data,
            )
            options = _options(end - time.monotonic(), by_object=True)
            started.append(documents._submit("fetch", None, ctypes.byref(objects), options))
            started[-1].wait().check()


@contextlib.contextmanager
def _registered(documents: Documents, memory: object) -> Iterator[list[Operation]]:
    """Yields a list for the operations that use the memory. They have ended afterwards, also after
    Ctrl-C."""
    client, started = cast(Client, documents.client), list[Operation]()
    client.register(memory)
    try:
        yield started
    finally:
        for operation in started:
            if not operation.done:
                operation.cancel()
                operation.wait()
        with contextlib.suppress(Error):  # the client is closed
            client.unregister(memory)
