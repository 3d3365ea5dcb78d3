"""The KV of documents on the nodes. Every failure of a node is a miss, and a warning in the log."""

from __future__ import annotations

import abc
import dataclasses
import functools
from collections.abc import Callable, Sequence

import torch

import terrace
from terrace import DocumentId, Place, Status
from terrace.batching import split_keys
from terrace.engines.core.documents.memory import DocumentMemory
from terrace.engines.core.options import Options
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.model_client import AT_ONCE, ModelClient

TAGS = terrace.Retention(type="document")
_LAYOUT = "transformers: token, head, channel; K before RoPE"


@dataclasses.dataclass
class Document:
    """A document on its way from or to the nodes."""

    id: DocumentId
    tokens: Sequence[int]
    kv: torch.Tensor | None = None  # [layers, K or V, tokens, heads, head_size]; None: missing
    place: Place | None = None  # from its lookup
    sizes: Sequence[int] = ()  # of its objects, if the lookup found all


class Store(ModelClient, abc.ABC):
    """What the stored forms have in common. One thread at a time."""

    def __init__(self, decoder: Decoder, options: Options) -> None:
        super().__init__(decoder, options, _LAYOUT)
        self._shape = decoder.shape
        self._stores = self.opened("stored documents", lambda: self.namespace) is not None

    @functools.cached_property
    @abc.abstractmethod
    def namespace(self) -> terrace.Namespace: ...

    def load(self, documents: Sequence[Document]) -> None:
        """Sets the KV of each document that arrives whole. Blocks until the deadlines at most."""
        if not self._stores:
            return
        for first in range(0, len(documents), AT_ONCE):
            if found := self._find(documents[first : first + AT_ONCE]):
                self._load(found)

    @abc.abstractmethod
    def save(self, document: Document, compute: Callable[[torch.Tensor], object]) -> None:
        """Lets `compute` write the KV of the document, and starts to store it."""

    @abc.abstractmethod
    def _keys(self, document: Document) -> bytes: ...

    @abc.abstractmethod
    def _load(self, documents: Sequence[Document]) -> None:
        """The lookup has found all their objects."""

    def _erase(self, document: Document) -> None:
        """For wrong objects, which a save would not replace."""
        for keys, _ in split_keys(self._keys(document)):
            if erase := self.client.start(self.namespace.erase, keys, self._options.load_deadline):
                self.client.result(erase)

    def _find(self, documents: Sequence[Document]) -> list[Document]:
        """Each document is a prompt of its own, so that the nodes value it by its own uses."""
        self._make_room()
        lookups = [
            self.client.start(
                self.client.lookup_prompt,
                [terrace.Part(self.namespace, self._keys(document))],
                self._options.find_deadline,
                prompt_tokens=len(document.tokens),
                tags=TAGS,
            )
            for document in documents
        ]
        found = []
        for document, lookup in zip(documents, lookups, strict=True):
            if lookup is not None:
                result = self.client.result(lookup)
                document.place = result.place
                if all_ok(result.codes):
                    document.sizes = [info.bytes for info in result.infos]
                    found.append(document)
        return found


class PlainStore(Store):
    """Stores the KV as it is."""

    @functools.cached_property
    def namespace(self) -> terrace.Documents:
        fingerprint = dataclasses.replace(self._model, **self._shape.geometry())
        return self.client.documents(self._name, fingerprint)

    def save(self, document: Document, compute: Callable[[torch.Tensor], object]) -> None:
        memory = DocumentMemory(self._shape, [len(document.tokens)], self._device)
        document.kv = memory.kv[:, :, memory.rows(0)]
        compute(document.kv)
        if self._stores:
            memory.seal(0, document.tokens)
            self._save_blocks(self._blocks(document, memory, 0, TAGS), memory)

    def _keys(self, document: Document) -> bytes:
        return self.namespace.keys(document.id)

    def _load(self, documents: Sequence[Document]) -> None:
        memory = DocumentMemory(self._shape, [len(each.tokens) for each in documents], self._device)
        batches = [self._blocks(document, memory, i) for i, document in enumerate(documents)]
        codes = self._load_blocks(batches, memory.kv.nbytes)
        token_ids = memory.token_ids.cpu()
        for i, document in enumerate(documents):
            chunks, rows = memory.chunks(i), memory.rows(i)
            if not all_ok(codes[chunks.start : chunks.stop]):
                continue
            if token_ids[rows].tolist() == list(document.tokens):
                document.kv = memory.kv[:, :, rows]
                continue
            self.client.warn(
                f"document {document.id.digest.hex()[:16]} was stored with other tokens"
            )
            self._erase(document)

    def _blocks(
        self,
        document: Document,
        memory: DocumentMemory,
        index: int,
        retention: terrace.Retention | None = None,
    ) -> terrace.Blocks:
        keys, ids = self.namespace.keys(document.id), memory.chunks(index)
        return terrace.Blocks(
            self.namespace, memory.pool, keys, ids, retention=retention, place=document.place
        )


def all_ok(codes: Sequence[int]) -> bool:
    return set(codes) == {Status.OK}
