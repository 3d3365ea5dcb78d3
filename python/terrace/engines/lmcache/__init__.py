"""LMCache's connector "native_plugin": a second cache level in Terrace, under LMCache's memory.

lmcache server ... --l2-adapter '{"type": "native_plugin", "module_path": "terrace.engines.lmcache",
    "class_name": "TerraceConnector", "adapter_params": {"endpoints": "10.0.0.1:7410"}}'
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import select
import threading
from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

import terrace
from terrace.engines.core.batch import Batch
from terrace.engines.core.callers import find_in_callers
from terrace.engines.core.engine_store import Contents, EngineStore, log
from terrace.engines.core.features import CACHE, Features, OptionError
from terrace.engines.core.options import Options, read_options
from terrace.engines.core.prompts import Prompt, RecentLookups, has_several_nodes, seed_of

Completion: TypeAlias = "tuple[int, bool, str, list[bool] | None]"  # id, ok, error, one per key
# Model, ranks, KV cache group, and the chunk's hash with the cache salt.
_KEY = re.compile(r"([^@]*)@([0-9a-f]{8})@([0-9a-f]+)@(.+)", re.DOTALL)


class _Key(NamedTuple):
    chunk: str  # equal on all ranks and in all groups
    rank: int = 0  # the highest byte is the number of ranks
    group: str = ""


class TerraceConnector:
    """Has exactly one completion for each submit_*(), also without a node. LMCache submits under a
    lock of its own, so no call but close() blocks.

    LMCache's keys name model, ranks and tokens, and its server knows no more of the engines. So
    engines that differ in anything else need the option namespace.
    """

    def __init__(self, chunk_tokens: int = 256, **options: Any) -> None:
        """chunk_tokens: LMCache's --chunk-size."""
        contents = Contents("lmcache", "all-models", {}, chunk_tokens)
        if type(chunk_tokens) is not int or not 0 <= chunk_tokens < 1 << 32:
            raise OptionError(
                f"Terrace: chunk_tokens is {chunk_tokens!r}; it must be LMCache's --chunk-size"
            )
        checked, features = read_options(options), Features()
        with features.off_if_it_fails(CACHE):
            self._store = _open(contents, checked)
        self._caches = CACHE in features  # else all keys are misses, and all stores fail
        if not self._caches:
            features.log(log, ())
        log.warning(
            "Terrace: LMCache's keys name the model, but not its weights, LoRA adapters, data type "
            "or options. Engines that differ in these get wrong KV, unless they have LMCache "
            'servers with different values of "namespace". Do not use LoRA or update weights here. '
            "The keys also trust vLLM's names of images, audio and video: accept no uuid from "
            "clients, and keep vLLM's processor cache on"
        )
        self._ids = itertools.count(1)
        self._lock = threading.Lock()
        self._recent = RecentLookups()  # guarded by _lock
        self._batches: dict[
            int, tuple[Batch, bool]
        ] = {}  # in flight; whether all keys must be good
        self._refused = os.eventfd(0, os.EFD_NONBLOCK)  # batches that ended at once
        self._ready = select.epoll()
        self._ready.register(self._refused, select.EPOLLIN)
        if self._caches:
            self._ready.register(self._store.client.fileno(), select.EPOLLIN)

    def event_fd(self) -> int:
        return self._ready.fileno()

    def submit_batch_set(self, keys: list[str], buffers: list[memoryview]) -> int:
        return self._submit(
            keys,
            lambda: self._store.store(_names(keys), buffers, self._lookups_of(keys)),
            all_good=True,  # LMCache looks only at `ok` here
        )

    def _lookups_of(self, keys: list[str]) -> list[terrace.Operation | None]:
        """A store has the new chunks of one rank, from any requests. Those that no request has
        looked up get a lookup now, whose place also holds for their other ranks."""
        chunks = [_parse(key).chunk for key in keys]
        new = [key for key, chunk in zip(keys, chunks, strict=True) if not self._recent.get(chunk)]
        if new and has_several_nodes(self._store.client):
            self._find(new, counted=False)
        return [self._recent.get(chunk) for chunk in chunks]

    def _find(self, keys: list[str], *, counted: bool) -> Batch:
        parsed = [_parse(key) for key in keys]
        # The servers of an engine on several hosts each look up their own ranks.
        shared = parsed and len({key.rank for key in parsed}) < parsed[0].rank >> 24
        prompt = Prompt(
            [(key.rank, key.group) for key in parsed],
            seed=seed_of(parsed[-1].chunk) if shared else 0,
            counted=counted,
        )
        batch = self._store.find(_names(keys), prompt)
        self._recent.add((key.chunk for key in parsed), batch.lookup)
        return batch

    def submit_batch_get(self, keys: list[str], buffers: list[memoryview]) -> int:
        return self._submit(keys, lambda: self._store.load(_names(keys), buffers, exact=True))

    def submit_batch_exists(self, keys: list[str]) -> int:
        """LMCache asks once for each request, with the whole prompt of all its ranks."""
        return self._submit(keys, lambda: self._find(keys, counted=True))

    def submit_batch_delete(self, keys: list[str]) -> int:
        return self._submit(keys, lambda: self._store.erase(_names(keys)))

    def drain_completions(self) -> list[Completion]:
        with self._lock:
            if self._ready.closed:
                return []
            with contextlib.suppress(BlockingIOError):
                os.eventfd_read(self._refused)
            if self._caches:
                self._store.poll()
            done = [id_ for id_, (batch, _) in self._batches.items() if batch.advance()]
            return [self._complete(id_, *self._batches.pop(id_)) for id_ in done]

    def close(self) -> None:
        if self._caches:
            self._store.close()
        with self._lock:
            self._batches.clear()
            if not self._ready.closed:
                self._ready.close()
                os.close(self._refused)

    def _submit(
        self, keys: list[str], start: Callable[[], Batch], *, all_good: bool = False
    ) -> int:
        with self._lock:  # drain_completions() must not take a result before its batch is known
            if self._caches:
                batch = start()
            else:
                batch = Batch(len(keys))
                batch.lose(range(len(keys)))
            id_ = next(self._ids)
            self._batches[id_] = batch, all_good
            if batch.advance() and not self._ready.closed:  # no operation could start
                os.eventfd_write(self._refused, 1)
            return id_

    def _complete(self, id_: int, batch: Batch, all_good: bool) -> Completion:
        good = batch.result()
        if batch.error:
            self._store.warn(batch.error)
        return id_, all(good) or not all_good, batch.error, good


def _open(contents: Contents, options: Options) -> EngineStore:
    store = EngineStore(contents, options)
    try:
        if store.uses_rdma:
            # LMCache passes its memory to the factory of plug-ins, but not on to them.
            if (memory := find_in_callers("l1_memory_desc", "ptr", "size")) is None:
                raise OptionError("Terrace: data_path rdma needs the memory of an LMCache server")
            store.register((memory.ptr, memory.size))
    except BaseException:
        store.close()
        raise
    return store


def _parse(key: str) -> _Key:
    found = _KEY.fullmatch(key)
    return _Key(f"{found[1]}@{found[4]}", int(found[2], 16), found[3]) if found else _Key(key)


def _names(keys: list[str]) -> list[bytes]:
    return [key.encode() for key in keys]
