"""The arguments of Client.load_blocks() and Client.save_blocks()."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from dataclasses import dataclass

from terrace import _abi
from terrace.hot_cold import Scores, pack_coding
from terrace.namespace import (
    Namespace,
    Pool,
    _describe,
    _durability,
    _locate,
    _milliseconds,
    _paged,
)
from terrace.operation import Place
from terrace.retention import Retention


@dataclass(frozen=True)
class Blocks:
    """Chunks of one namespace, and their blocks in a pool."""

    namespace: Namespace
    pool: Pool
    keys: bytes
    ids: Sequence[int]  # equally many for each key, first token to last
    # Only for a save, as in Namespace.put():
    names: Sequence[bytes] | None = None
    recompute_us: Sequence[int] | None = None
    retention: Retention | None = None
    # For a load or a save: Result.place of their prompt's lookup.
    place: Place | None = None
    parent: bytes | None = None  # only for a save, as in Namespace.put()
    # Only in a coded namespace:
    form: str = "exact"  # or "hot" or "auto": KvForm in client/hot_cold.h
    exact_ends: tuple[int, int] = (0, 0)  # a "hot" load takes so many first and last keys exactly
    scores: Scores | None = None  # of a save
    # After Namespace.open_runs(). Of each run: its key, and where in `keys` it begins.
    # In a load, a run may begin before the first key and end behind the last one.
    runs: Sequence[tuple[bytes, int]] = ()


def objects_of(batch: Blocks) -> _abi.Objects:
    """A terrace_objects that keeps alive what it points to, without what only describes a save."""
    objects, _ = _paged(batch.keys, batch.pool, batch.ids)
    _locate(objects, batch.place, batch.parent)
    objects.runs = b"".join(_abi.RUN.pack(*run) for run in batch.runs)
    objects.run_count = len(batch.runs)
    objects.coding = ctypes.pointer(
        pack_coding(batch.form, batch.exact_ends, batch.scores, objects.count)
    )
    return objects


class PackedBlocks:
    """An array of terrace_batch, valid as long as this object lives."""

    def __init__(self, batches: Sequence[Blocks]) -> None:
        self._keep: list[object] = []
        self.batches = b"".join(map(self._pack, batches))

    def _pack(self, batch: Blocks) -> bytes:
        objects = objects_of(batch)
        self._keep += objects, _describe(objects, batch.names, batch.recompute_us, batch.retention)
        return _abi.BATCH.pack(batch.namespace.id, ctypes.addressof(objects))


def block_options(
    stream: int, event: int, deadline: float | None, durability: str = "memory"
) -> _abi.BlockOptions:
    return _abi.BlockOptions(
        size=ctypes.sizeof(_abi.BlockOptions),
        stream=stream,
        event=event,
        deadline_ms=_milliseconds(deadline),
        durability=_durability(durability),
    )
