"""Moves the documents of a worker between the nodes and the device's memory."""

from __future__ import annotations

import contextlib
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass

import torch

import terrace
from terrace import Status
from terrace._library import KEY_BYTES
from terrace.engines.core.documents.memory import DocumentMemory, chunks_of
from terrace.engines.core.documents.repair import Steps
from terrace.engines.vllm.connector.extra_pass.parts import SideParts


@dataclass(frozen=True)
class DocumentSave:
    document: int  # its index in the memory
    name: terrace.DocumentId
    place: terrace.Place | None
    parent: terrace.DocumentId | None = None  # in the knowledge tree


class Staging:
    """The device's memory for the documents of one request, and the operations that use it."""

    def __init__(self, memory: DocumentMemory) -> None:
        self.memory = memory
        self.operations: list[terrace.Operation] = []

    def stop(self) -> None:
        """Returns when no operation uses the memory any more. Waits for the device, not a node."""
        running = [each for each in self.operations if not each.done]
        for operation in running:
            operation.cancel()
        for operation in running:
            operation.wait()


class DocumentStore:
    def __init__(
        self, parts: SideParts, namespace: terrace.Documents, shard: int, bytes_max: int
    ) -> None:
        """`bytes_max`: of the staging of all requests."""
        self._parts, self._namespace, self._shard = parts, namespace, shard
        self._bytes_left = bytes_max
        self._line: list[object] = []  # of the requests that wait for memory

    def _bytes(self, tokens: Sequence[int]) -> int:
        return sum(map(chunks_of, tokens)) * self._parts.side.shape.chunk_bytes

    def wait_for_room(self, lengths: Sequence[int]) -> Steps:
        self._line.append(turn := object())
        try:
            while self._line[0] is not turn or self._bytes(lengths) > self._bytes_left:
                yield
        finally:
            self._line.remove(turn)

    @contextlib.contextmanager
    def staging(self, lengths: Sequence[int]) -> Iterator[Staging]:
        """Directly after wait_for_room(). Raises MemoryError on all ranks if one has no memory."""
        side, staging = self._parts.side, None
        with contextlib.suppress(torch.OutOfMemoryError):
            staging = Staging(DocumentMemory(side.shape, lengths, side.device))
        if not self._parts.ranks.all(staging is not None) or staging is None:
            raise MemoryError(
                f"{side.device} has no {self._bytes(lengths) >> 20} MiB for documents; lower "
                "document_mib or --gpu-memory-utilization"
            )
        self._bytes_left -= self._bytes(lengths)
        try:
            yield staging
        finally:
            staging.stop()
            self._bytes_left += self._bytes(lengths)

    def load(
        self,
        staging: Staging,
        document: int,
        name: terrace.DocumentId,
        place: terrace.Place | None,
        compute_seconds: float,
    ) -> terrace.Operation | None:
        """None: the client refuses the load."""
        parts, memory = self._parts, staging.memory
        keys, ids = self._namespace.keys(name, self._shard), memory.chunks(document)
        batch = terrace.Blocks(self._namespace, memory.pool, keys, ids, place=place)
        deadline = parts.load_deadline(memory.kv.nbytes, compute_seconds)
        try:
            operation = parts.client.load_blocks([batch], stream=parts.stream(), deadline=deadline)
        except terrace.Error as error:
            parts.warnings.warn(str(error))
            return None
        operation.tag = staging
        staging.operations.append(operation)
        return operation

    def save(
        self, staging: Staging, save: DocumentSave, retention: terrace.Retention, durability: str
    ) -> Generator[None, None, str]:
        """Saves a sealed document in parts that leave room in the save ring. Returns why it is not
        stored on some rank; empty: it is."""
        parts, ids = self._parts, staging.memory.chunks(save.document)
        keys = self._namespace.keys(save.name, self._shard)
        # A save links its chunks only if it has a parent, so a root gets one that no node has.
        before = self._namespace.keys(save.parent, self._shard) if save.parent else save.name.digest
        whole = terrace.Blocks(
            self._namespace, staging.memory.pool, keys, ids, retention=retention,
            place=save.place, parent=before[-KEY_BYTES:],
        )  # fmt: skip
        error = yield from self._save_on_rank(staging, whole, durability)
        if not parts.ranks.all(not error):
            parts.warnings.warn(error := error or "another rank has not stored a document")
            return error
        parts.statistics.add("documents_saved", parts.ranks.first)
        return ""

    def _save_on_rank(
        self, staging: Staging, batch: terrace.Blocks, durability: str
    ) -> Generator[None, None, str]:
        parts = self._parts
        size = len(batch.ids) * parts.side.shape.chunk_bytes
        deadline = parts.options.store_seconds(size)
        try:
            operation = parts.client.save_blocks(
                [batch],
                stream=parts.stream(),
                durability=durability,
                deadline=deadline,
                in_parts=True,
            )
        except terrace.Error as error:
            yield from parts.budget.until(lambda: True)  # other ranks may be saving
            return str(error)
        operation.tag = staging
        staging.operations.append(operation)
        yield from parts.budget.until(lambda: operation.done)
        result = operation.wait()
        parts.statistics.add("bytes_saved", result.bytes)
        stored = all(code in (Status.OK, Status.ALREADY_EXISTS) for code in result.codes)
        return "" if stored else result.message
