"""The KV of documents on the nodes, in the small form. docs/engines/compression.md is the manual.

All that a model with this store computes may depend on approximate KV. So it reads and writes only
a namespace of its own, in which every key covers the digest of the basis.
"""

from __future__ import annotations

import dataclasses
import functools
import itertools
from array import array
from collections.abc import Callable, Sequence
from typing import NamedTuple

import torch

import terrace
from terrace import Operation
from terrace._library import KEY_BYTES
from terrace.batching import split_keys
from terrace.engines.core.options import Options
from terrace.engines.transformers.cache import empty_kv
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.model_client import Save
from terrace.engines.transformers.store import TAGS, Document, Store, all_ok
from terrace.forms import small
from terrace.forms.basis import Basis, Damaged, bytes_of, tensor_of
from terrace.forms.versions import Version, Versions

EXACT_FIRST, EXACT_LAST = 16, 64  # tokens of each document; they get the most attention
_CHUNK_TOKENS = 64


class Piece(NamedTuple):
    """The tokens of one object."""

    rows: slice
    exact: bool


def pieces_of(tokens: int) -> list[Piece]:
    """The coded chunks are about equally long, because a very short one would code badly."""
    first = min(tokens, EXACT_FIRST)
    middle = max(0, tokens - first - EXACT_LAST)
    chunks = -(-middle // _CHUNK_TOKENS)
    cuts = [0, first, *(first + middle * (i + 1) // chunks for i in range(chunks)), tokens]
    return [
        Piece(slice(begin, end), exact=begin == 0 or end == tokens)
        for begin, end in itertools.pairwise(cuts)
        if begin < end
    ]


class SmallStore(Store):
    """Without a basis it loads and stores nothing, and looks for one again at each load."""

    def __init__(self, decoder: Decoder, options: Options, number: int | None = None) -> None:
        """`number`: the version of the basis; None: the newest."""
        super().__init__(decoder, options)
        self._decoder, self._number = decoder, number
        self._stores = self._stores and bool(self.opened("stored documents", lambda: self.versions))
        self.version: Version | None = None  # in use

    @functools.cached_property
    def namespace(self) -> terrace.Namespace:
        chunks = dataclasses.replace(
            self._model, quantization="small form 1: approximate", tokens_per_chunk=_CHUNK_TOKENS
        )
        return self.client.namespace(f"{self._name}-small", chunks)

    @functools.cached_property
    def versions(self) -> Versions:
        bases = self.client.namespace(f"{self._name}-basis", self._model)
        return Versions(self.client, bases, self._shape, self._options)

    def load(self, documents: Sequence[Document]) -> None:
        if self._stores and documents and self.version is None:
            try:
                self.version = self.versions.load(self._number)
            except (terrace.Error, Damaged) as error:
                self.client.warn(f"PCA compression needs `python -m terrace calibrate`: {error}")
        if self.version is not None:
            super().load(documents)

    def save(self, document: Document, compute: Callable[[torch.Tensor], object]) -> None:
        document.kv = kv = empty_kv(self._decoder, len(document.tokens))
        compute(kv)
        if not self._stores or self.version is None:
            return
        try:
            objects = [
                _ids(document, rows)
                + (bytes_of(kv[:, :, rows]) if exact else small.encode(self._basis, kv[:, :, rows]))
                for rows, exact in pieces_of(len(document.tokens))
            ]
        except ValueError as error:
            self.client.warn(str(error))
            return
        deadline = self._options.store_seconds(sum(map(len, objects)))
        parent = None
        for keys, part in split_keys(self._keys(document)):
            self._make_room()
            put = self.client.start(
                self.namespace.put, keys, deadline, buffers=objects[part], retention=TAGS,
                place=document.place, parent=parent,
            )  # fmt: skip
            if put is not None:
                self._saves.append(Save(put, objects))
            parent = keys[-KEY_BYTES:]

    @property
    def _basis(self) -> Basis:
        assert self.version is not None
        return self.version.basis

    def _keys(self, document: Document) -> bytes:
        name, count = self._basis.digest + document.id.digest, len(pieces_of(len(document.tokens)))
        return self.namespace.raw_keys([name + i.to_bytes(4, "little") for i in range(count)])

    def _load(self, documents: Sequence[Document]) -> None:
        size = sum(sum(document.sizes) for document in documents)
        deadline = self._options.load_seconds(size)
        loads = [(document, *self._fetch(document, deadline)) for document in documents]
        for document, objects, fetches in loads:
            arrived = [
                each is not None and all_ok(self.client.result(each).codes) for each in fetches
            ]
            if not all(arrived):
                continue
            try:
                document.kv = self._decoded(document, objects)
            except Damaged as error:
                self.client.warn(f"an object of document {document.id.digest.hex()[:16]}: {error}")
                self._erase(document)

    def _fetch(
        self, document: Document, deadline: float
    ) -> tuple[list[bytearray], list[Operation | None]]:
        """An object that is too long arrives cut, and is then refused as damaged."""
        limit = 4 * _CHUNK_TOKENS + small.bytes_max(self._basis, _CHUNK_TOKENS)
        objects = [bytearray(min(size, limit)) for size in document.sizes]
        return objects, [
            self.client.start(
                self.namespace.fetch, keys, deadline, buffers=objects[part], place=document.place
            )
            for keys, part in split_keys(self._keys(document))
        ]

    def _decoded(self, document: Document, objects: Sequence[bytearray]) -> torch.Tensor:
        kv = empty_kv(self._decoder, len(document.tokens))
        for (rows, exact), data in zip(pieces_of(len(document.tokens)), objects, strict=True):
            ids, into = _ids(document, rows), kv[:, :, rows]
            if not data.startswith(ids):
                raise Damaged("it was stored with other tokens")
            body = memoryview(data)[len(ids) :]
            if not exact:
                into.copy_(small.decode(self._basis, body, into.shape[2]))
            elif len(body) == into.nbytes:
                into.copy_(tensor_of(body, kv.dtype).view(into.shape))
            else:
                raise Damaged(f"it has {len(body)} bytes of KV instead of {into.nbytes}")
        return kv


def _ids(document: Document, rows: slice) -> bytes:
    return array("I", document.tokens[rows]).tobytes()
