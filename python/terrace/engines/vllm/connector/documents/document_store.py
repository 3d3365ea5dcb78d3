"""Stores the documents of a worker on the nodes.

vLLM's cache has K only after RoPE. So the passes copy the KV of such documents to host memory, and
the store saves it from there.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass

import torch

import terrace
from terrace._library import KEY_BYTES
from terrace.batching import split_keys
from terrace.engines.core.documents.content_index import ContentIndex, check_stored
from terrace.engines.core.documents.host_buffers import registered
from terrace.engines.core.documents.memory import DocumentMemory, chunks_of
from terrace.engines.core.documents.repair import Seen, Steps
from terrace.engines.core.search.prompt_probe import Asks
from terrace.engines.vllm.connector.documents.stored_form import StoredForm
from terrace.engines.vllm.connector.extra_pass.parts import SideParts
from terrace.engines.vllm.connector.metadata import DocumentWork

_TRANSFER_BYTES_MAX = 256 << 20  # of one operation
_TRANSFER_CHUNKS_MAX = 512


@dataclass(frozen=True)
class DocumentSave:
    document: int  # its index in the memory, and among the request's sources
    name: terrace.DocumentId
    place: terrace.Place | None
    parent: terrace.DocumentId | None = None  # the document behind which it was computed


class DocumentStore:
    """The generators must run on all ranks. They return why they have failed; empty: they have
    not."""

    def __init__(
        self, parts: SideParts, form: StoredForm, index: ContentIndex, bytes_max: int
    ) -> None:
        """`bytes_max`: of the memory of all requests."""
        self._parts = parts
        self.form = form
        self._index = index
        self._bytes_left = bytes_max
        self._line: list[object] = []  # of the requests that wait for memory
        fitting = _TRANSFER_BYTES_MAX // form.shape.chunk_bytes
        self._transfer_chunks = max(1, min(fitting, _TRANSFER_CHUNKS_MAX))

    def _bytes(self, tokens: Sequence[int]) -> int:
        return sum(map(chunks_of, tokens)) * self.form.shape.chunk_bytes

    def wait_for_room(self, lengths: Sequence[int]) -> Steps:
        self._line.append(turn := object())
        try:
            while self._line[0] is not turn or self._bytes(lengths) > self._bytes_left:
                yield
        finally:
            self._line.remove(turn)

    @contextlib.contextmanager
    def memory(self, lengths: Sequence[int]) -> Iterator[DocumentMemory]:
        """For documents of so many tokens, directly after wait_for_room()."""
        memory = DocumentMemory(self.form.shape, lengths, torch.device("cpu"))
        self._bytes_left -= self._bytes(lengths)
        try:
            yield memory
        finally:
            self._bytes_left += self._bytes(lengths)

    def keep(self, memory: DocumentMemory, row_of: torch.Tensor, seen: Seen) -> None:
        """Copies KV of a pass. `row_of`: for each position, its row in the memory or -1. Waits for
        the device."""
        rows = row_of[seen.positions.cpu()]
        is_kept = rows >= 0
        for plane, values in enumerate((seen.plain_k, seen.v)):
            stored = self.form.encode(seen.layer, plane, values).cpu().contiguous()
            kept = memory.kv[seen.layer, plane].view(torch.uint8)
            kept[rows[is_kept]] = stored.view(torch.uint8)[is_kept]

    def fetch(self, memory: DocumentMemory, stored: DocumentSave) -> Generator[None, None, str]:
        return (yield from self._follow(memory, self._fetch(memory, stored)))

    def save(
        self, memory: DocumentMemory, save: DocumentSave, work: DocumentWork
    ) -> Generator[None, None, str]:
        """Of a sealed document."""
        error = yield from self._follow(memory, self._put(memory, save, work))
        self._parts.statistics.add("documents_saved", self._parts.ranks.first and not error)
        return error

    def publish(self, number: int, work: DocumentWork) -> Generator[None, None, str]:
        """Lets any prompt find a stored document of an ingest by its content."""
        return (yield from self._follow(None, self._add_to_index(number, work)))

    def _add_to_index(self, number: int, work: DocumentWork) -> Asks[None]:
        source = work.fill.sources[number]
        if self._parts.ranks.first:
            yield from self._index.add(
                source.alone,
                work.tokens[source.begin : source.end],
                work.extra,
                retention=work.retention,
                durability=work.plan.ingest,
                deadline=self._parts.options.store_seconds(0),
            )

    def _fetch(self, memory: DocumentMemory, stored: DocumentSave) -> Asks[None]:
        chunks = memory.chunks(stored.document)
        for keys, numbers in split_keys(self.form.keys(stored.name), self._transfer_chunks):
            fetch = self.form.namespace.fetch_blocks(
                keys,
                memory.pool,
                chunks[numbers],
                deadline=self._deadline(keys),
                place=stored.place,
            )
            yield [fetch]
            self._parts.statistics.add("bytes_loaded", fetch.wait().check().bytes)

    def _put(self, memory: DocumentMemory, save: DocumentSave, work: DocumentWork) -> Asks[None]:
        chunks = memory.chunks(save.document)
        # A put links its chunks only if it has a parent, so a root gets one that no node has.
        before = self.form.keys(save.parent) if save.parent else save.name.digest
        for keys, numbers in split_keys(self.form.keys(save.name), self._transfer_chunks):
            put = self.form.namespace.put_blocks(
                keys,
                memory.pool,
                chunks[numbers],
                durability=work.plan.ingest or "memory",
                deadline=self._deadline(keys),
                retention=work.retention,
                place=save.place,
                parent=before[-KEY_BYTES:],
            )
            yield [put]
            self._parts.statistics.add("bytes_saved", put.wait().bytes)
            check_stored(put)
            before = keys

    def _deadline(self, keys: bytes) -> float:
        size = len(keys) // KEY_BYTES * self.form.shape.chunk_bytes
        return self._parts.options.store_seconds(size)

    def _follow(
        self, memory: DocumentMemory | None, steps: Asks[None]
    ) -> Generator[None, None, str]:
        """Resumes `steps` whenever its operations are done. Each rank does so at its own pace."""
        parts = self._parts
        running: list[terrace.Operation] = []
        errors: list[str] = []
        tensors = () if memory is None else (memory.kv, memory.token_ids)

        def operations() -> Asks[None]:
            try:
                with contextlib.ExitStack() as stack:
                    for tensor in tensors:
                        stack.enter_context(registered(parts.client, tensor))
                    yield from steps
            except terrace.Error as error:
                errors.append(str(error))

        def has_ended() -> bool:
            while all(operation.done for operation in running):
                if (following := next(own, None)) is None:
                    return True
                running[:] = following
            return False

        with contextlib.closing(operations()) as own:
            try:
                yield from parts.budget.until(has_ended)
            finally:
                for operation in itertools.filterfalse(lambda each: each.done, running):
                    operation.cancel()
                    operation.wait()
        if parts.ranks.all(not errors):
            return ""
        error = errors[0] if errors else "another rank has failed"
        parts.warnings.warn(error)
        return error
