"""A client for the KV of one model. Every failure of a node is a miss, and a warning in the log."""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar

import torch
import transformers

import terrace
from terrace import Operation
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.features import OptionError
from terrace.engines.core.identity.settings import digest_of
from terrace.engines.core.options import Options
from terrace.engines.core.transformers_names import TESTED_RELEASES, releases
from terrace.engines.core.warnings import Warnings, with_cure
from terrace.engines.transformers.weights import Weights

AT_ONCE = 256  # lookups, and saves in flight; a client has 1,024 operations
_SAVE_RING_BYTES = 1 << 30
_LOG = logging.getLogger("terrace")
_T = TypeVar("_T")


class Save(NamedTuple):
    operation: Operation
    memory: object  # that it reads
    block_bytes: int = 0


class ModelClient:
    """One thread at a time. The client and the namespaces are properties, which raise terrace.Error
    if they cannot be opened. Generation uses only those that opened() has given."""

    def __init__(self, model: Weights, options: Options, layout: str) -> None:
        """`layout` describes the stored bytes. Raises OptionError, also for a refused token."""
        release = tuple(map(int, transformers.__version__.split(".")[:2]))
        if not TESTED_RELEASES[0] <= release <= TESTED_RELEASES[-1]:
            # No check at the start can tell a renamed setting from one that the model lacks.
            _LOG.warning(
                "Terrace: %s. Compare some answers with those without the cache", releases()
            )
        self._device, self._options = model.device, options
        self._saves: list[Save] = []  # in flight
        weights = model.weights_digest()
        settings = digest_of([layout, model.settings_digest(), options.namespace])
        kind = model.inner.config.model_type
        self.warn = Warnings(_LOG).warn
        self._has_client = _or_warning("the cache", lambda: self.client) is not None
        self._name = f"transformers-{kind}-{digest_of([weights, settings])[:16]}"
        self._model = terrace.Fingerprint(
            model_id=kind, weights_digest=weights, engine_layout=f"{layout}; {settings}"
        )

    @functools.cached_property
    def client(self) -> EngineClient:
        return EngineClient(
            self._options, device=str(self._device), save_ring_bytes=_SAVE_RING_BYTES
        )

    def opened(self, what: str, open_: Callable[[], _T]) -> _T | None:
        """None: the log says why the model goes on without `what`."""
        return _or_warning(what, open_) if self._has_client else None

    def flush(self, keep: int = 0) -> None:
        """Waits until at most `keep` saves are in flight, and frees the memory of ended ones."""
        if self._has_client:
            self.client.poll()
        while self._saves and (len(self._saves) > keep or self._saves[0].operation.done):
            self.client.result(self._saves[0].operation)
            del self._saves[0]

    def close(self) -> None:
        try:
            self.flush()
        finally:
            if "client" in vars(self):  # also one that opened after a failed start
                self.client.close()

    def __del__(self) -> None:
        if getattr(self, "_saves", None):
            self.client.close()  # before the memory of the saves is freed

    def _make_room(self) -> None:
        self.flush(keep=AT_ONCE)

    def _save_blocks(self, blocks: terrace.Blocks, memory: object) -> None:
        """Blocks while earlier saves hold more memory than the save ring has."""
        self._make_room()
        while (held := sum(save.block_bytes for save in self._saves)) > _SAVE_RING_BYTES:
            self.flush(keep=len(self._saves) - 1)
        size = len(blocks.ids) * sum(plane.block_bytes for plane in blocks.pool.planes)
        deadline = self._options.store_seconds(min(held + size, _SAVE_RING_BYTES))
        if save := self.client.start(
            self.client.save_blocks, [blocks], deadline, stream=self._stream(), in_parts=True
        ):
            self._saves.append(Save(save, memory, size))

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


def _or_warning(what: str, open_: Callable[[], _T]) -> _T | None:
    try:
        return open_()
    except OptionError:
        raise
    except terrace.Error as error:
        _LOG.warning("Terrace: %s. The model goes on without %s", with_cure(str(error)), what)
        return None
