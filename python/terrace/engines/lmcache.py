"""LMCache's connector "native_plugin": a second cache level in Terrace, under LMCache's memory.

lmcache server ... --l2-adapter '{"type": "native_plugin", "module_path": "terrace.engines.lmcache",
    "class_name": "TerraceConnector", "adapter_params": {"endpoints": "10.0.0.1:7410"}}'
"""

from __future__ import annotations

import contextlib
import itertools
import os
import select
import threading
from typing import Any, TypeAlias

from terrace.engines.callers import find_in_callers
from terrace.engines.engine_store import Batch, Contents, EngineStore, log, read_options

Completion: TypeAlias = "tuple[int, bool, str, list[bool] | None]"  # id, ok, error, one per key


class TerraceConnector:
    """Has exactly one completion for each submit_*(), also without a node. LMCache submits under a
    lock of its own, so no call but close() blocks.

    LMCache's keys name model, ranks and tokens, and its server knows no more of the engines. So
    engines that differ in anything else need the option namespace.
    """

    def __init__(self, chunk_tokens: int = 256, **options: Any) -> None:
        """chunk_tokens: LMCache's --chunk-size."""
        contents = Contents("lmcache", "all-models", {}, chunk_tokens)
        self._store = EngineStore(contents, read_options(options))
        self._register_memory()
        log.warning(
            "Terrace: LMCache's keys name the model, but not its weights, LoRA adapters, data type "
            "or options. Engines that differ in these get wrong KV, unless they have LMCache "
            'servers with different values of "namespace". Do not use LoRA or update weights here'
        )
        self._ids = itertools.count(1)
        self._lock = threading.Lock()
        self._batches: dict[
            int, tuple[Batch, bool]
        ] = {}  # in flight; whether all keys must be good
        self._refused = os.eventfd(0, os.EFD_NONBLOCK)  # batches that ended at once
        self._ready = select.epoll()
        self._ready.register(self._refused, select.EPOLLIN)
        self._ready.register(self._store.client.fileno(), select.EPOLLIN)

    def _register_memory(self) -> None:
        """LMCache passes its memory to the factory of plug-ins, but not on to them."""
        if not self._store.uses_rdma:
            return
        memory = find_in_callers("l1_memory_desc", "ptr", "size")
        if memory is None:
            self._store.close()
            raise ValueError("Terrace: data_path rdma needs the memory of an LMCache server")
        self._store.register((memory.ptr, memory.size))

    def event_fd(self) -> int:
        return self._ready.fileno()

    def submit_batch_set(self, keys: list[str], buffers: list[memoryview]) -> int:
        with self._lock:
            # LMCache looks only at `ok` here.
            return self._add(self._store.store(_names(keys), buffers), all_good=True)

    def submit_batch_get(self, keys: list[str], buffers: list[memoryview]) -> int:
        with self._lock:
            return self._add(self._store.load(_names(keys), buffers, exact=True))

    def submit_batch_exists(self, keys: list[str]) -> int:
        with self._lock:
            return self._add(self._store.find(_names(keys)))

    def submit_batch_delete(self, keys: list[str]) -> int:
        with self._lock:
            return self._add(self._store.erase(_names(keys)))

    def drain_completions(self) -> list[Completion]:
        with self._lock:
            if self._ready.closed:
                return []
            with contextlib.suppress(BlockingIOError):
                os.eventfd_read(self._refused)
            self._store.poll()
            done = [id_ for id_, (batch, _) in self._batches.items() if batch.done]
            return [self._complete(id_, *self._batches.pop(id_)) for id_ in done]

    def close(self) -> None:
        self._store.close()
        with self._lock:
            self._batches.clear()
            if not self._ready.closed:
                self._ready.close()
                os.close(self._refused)

    def _add(self, batch: Batch, *, all_good: bool = False) -> int:
        """Under _lock, which the submission needs too: drain_completions() must not take its result
        before the batch is known."""
        id_ = next(self._ids)
        self._batches[id_] = batch, all_good
        if batch.done and not self._ready.closed:  # no operation could start
            os.eventfd_write(self._refused, 1)
        return id_

    def _complete(self, id_: int, batch: Batch, all_good: bool) -> Completion:
        good = batch.result()
        if batch.error:
            self._store.warn(batch.error)
        return id_, all(good) or not all_good, batch.error, good


def _names(keys: list[str]) -> list[bytes]:
    return [key.encode() for key in keys]
