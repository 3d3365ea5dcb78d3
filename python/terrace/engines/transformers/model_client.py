"""A client for the KV of one model. Every failure of a node is a miss, and a warning in the log."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Any

import torch

import terrace
from terrace import Operation, Result, Status
from terrace.engines.documents.memory import DocumentMemory
from terrace.engines.engine_store import BYTES_PER_SECOND, Options, Warnings
from terrace.engines.identity.settings import digest_of
from terrace.engines.transformers.decoder import Decoder

AT_ONCE = 256  # lookups, and saves in flight; a client has 1,024 operations


class ModelClient:
    """One thread at a time."""

    def __init__(self, decoder: Decoder, options: Options, layout: str) -> None:
        """`layout` describes the stored bytes. terrace.Error: a node refuses the client. A node
        that does not answer is no error."""
        self._shape, self._device, self._options = decoder.shape, decoder.device, options
        self._warn = Warnings(logging.getLogger("terrace")).warn
        self._saves: list[tuple[Operation, object]] = []  # and the memory that they read
        weights = decoder.weights_digest()
        settings = digest_of([layout, decoder.settings_digest(), options.namespace])
        kind = decoder.model.config.model_type
        self.client = terrace.Client(**options.client, device=str(self._device), open_timeout=2.0)
        self._name = f"transformers-{kind}-{digest_of([weights, settings])[:16]}"
        self._model = terrace.Fingerprint(
            model_id=kind, weights_digest=weights, engine_layout=f"{layout}; {settings}"
        )

    def flush(self, keep: int = 0) -> None:
        """Waits until at most `keep` saves are in flight, and frees the memory of ended ones."""
        self.client.poll()
        while self._saves and (len(self._saves) > keep or self._saves[0][0].done):
            self._result(self._saves[0][0])
            del self._saves[0]

    def close(self) -> None:
        try:
            self.flush()
        finally:
            self.client.close()

    def __del__(self) -> None:
        if getattr(self, "_saves", None):
            self.client.close()  # before the memory of the saves is freed

    def _make_room(self) -> None:
        self.flush(keep=AT_ONCE)

    def _save_blocks(self, blocks: terrace.Blocks, memory: DocumentMemory) -> None:
        self._make_room()
        deadline = self._options.store_deadline + memory.kv.nbytes / BYTES_PER_SECOND
        save = self._start(self.client.save_blocks, [blocks], deadline, stream=self._stream())
        if save is not None:
            self._saves.append((save, memory))

    def _load_blocks(self, batches: Sequence[terrace.Blocks], size: int) -> Sequence[int]:
        """The code of each key; none if the load could not start. `size` is in bytes."""
        deadline = self._options.load_deadline + size / BYTES_PER_SECOND
        load = self._start(self.client.load_blocks, batches, deadline, stream=self._stream())
        if load is None:
            return ()
        try:
            return self._result(load).codes
        finally:
            if not load.done:  # after Ctrl-C the load must not write to freed memory
                load.cancel()
                load.wait()

    def _start(
        self, call: Callable[..., Operation], what: object, deadline: float, **options: Any
    ) -> Operation | None:
        try:
            return call(what, deadline=deadline, **options)
        except terrace.Error as error:
            self._warn(str(error))
            return None

    def _result(self, operation: Operation) -> Result:
        result = operation.wait()
        if result.status not in (Status.OK, Status.NOT_FOUND, Status.ALREADY_EXISTS):
            self._warn(result.message)
        return result

    def _stream(self) -> int:
        on_gpu = self._device.type == "cuda"
        return torch.cuda.current_stream(self._device).cuda_stream if on_gpu else 0
