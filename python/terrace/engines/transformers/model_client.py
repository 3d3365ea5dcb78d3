"""A client for the KV of one model. Every failure of a node is a miss, and a warning in the log."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import torch

import terrace
from terrace import Operation
from terrace.batching import split_save
from terrace.engines.documents.memory import DocumentMemory
from terrace.engines.engine_client import EngineClient, has_failed
from terrace.engines.identity.settings import digest_of
from terrace.engines.options import Options
from terrace.engines.transformers.decoder import Decoder

AT_ONCE = 256  # lookups, and saves in flight; a client has 1,024 operations
_SAVE_RING_BYTES = 1 << 30


class Save(NamedTuple):
    operation: Operation
    memory: object  # that it reads
    ring_chunks: int = 0


class ModelClient:
    """One thread at a time."""

    def __init__(self, decoder: Decoder, options: Options, layout: str) -> None:
        """`layout` describes the stored bytes. terrace.Error: a node refuses the client. A node
        that does not answer is no error."""
        self._shape, self._device, self._options = decoder.shape, decoder.device, options
        self._saves: list[Save] = []  # in flight
        weights = decoder.weights_digest()
        settings = digest_of([layout, decoder.settings_digest(), options.namespace])
        kind = decoder.model.config.model_type
        self.client = EngineClient(
            options, device=str(self._device), save_ring_bytes=_SAVE_RING_BYTES
        )
        self._name = f"transformers-{kind}-{digest_of([weights, settings])[:16]}"
        self._model = terrace.Fingerprint(
            model_id=kind, weights_digest=weights, engine_layout=f"{layout}; {settings}"
        )

    def flush(self, keep: int = 0) -> None:
        """Waits until at most `keep` saves are in flight, and frees the memory of ended ones."""
        self.client.poll()
        while self._saves and (len(self._saves) > keep or self._saves[0].operation.done):
            self.client.result(self._saves[0].operation)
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
        """Blocks while the save ring is full, and gives up if a save fails meanwhile."""
        chunk_bytes = sum(plane.block_bytes for plane in blocks.pool.planes)
        room = _SAVE_RING_BYTES // chunk_bytes
        for part in split_save(blocks, room // 4):
            self._make_room()
            while self._saves and self._ring_chunks() + len(part.ids) > room:
                if has_failed(self.client.result(self._saves[0].operation)):
                    return
                del self._saves[0]
            size = (self._ring_chunks() + len(part.ids)) * chunk_bytes  # it waits for the others
            deadline = self._options.store_seconds(size)
            save = self.client.start(
                self.client.save_blocks, [part], deadline, stream=self._stream()
            )
            if save is None:
                return
            self._saves.append(Save(save, memory, len(part.ids)))

    def _ring_chunks(self) -> int:
        return sum(save.ring_chunks for save in self._saves)

    def _load_blocks(self, batches: Sequence[terrace.Blocks], size: int) -> Sequence[int]:
        """The code of each key; none if the load could not start. `size` is in bytes."""
        deadline = self._options.load_seconds(size)
        load = self.client.start(self.client.load_blocks, batches, deadline, stream=self._stream())
        if load is None:
            return ()
        try:
            return self.client.result(load).codes
        finally:
            if not load.done:  # after Ctrl-C the load must not write to freed memory
                load.cancel()
                load.wait()

    def _stream(self) -> int:
        on_gpu = self._device.type == "cuda"
        return torch.cuda.current_stream(self._device).cuda_stream if on_gpu else 0
