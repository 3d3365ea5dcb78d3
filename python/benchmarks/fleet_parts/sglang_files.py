"""Puts the simulated drives and network between SGLang's backend `file` and its real files."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from sglang_scheduler import Scheduler

from fleet_parts.caches import Hardware
from fleet_parts.hosts import TINY_BLOCK_BYTES
from fleet_parts.links import striped_read, striped_write
from fleet_parts.sglang_replica import Timeline
from fleet_parts.sglang_storage import StorageThreads, wrap
from fleet_parts.shared_clock import SharedClock


class SimulatedFiles(StorageThreads):
    """`holders`: the hosts over whose drives the files are striped."""

    def __init__(  # noqa: PLR0917 (the last two are those of Attach)
        self,
        hardware: Hardware,
        clock: SharedClock,
        host: int,
        holders: Sequence[int],
        engine: Scheduler,
        timeline: Timeline,
    ) -> None:
        super().__init__(hardware.host, clock, engine, timeline)
        self._own = hardware.links[host]
        self._holders = [hardware.links[each] for each in holders]
        self._read_bytes = 0  # real ones, of the one thread that loads
        for pool in (self._controller.storage_host_pool, *self._pools()):
            pool.pin_memory = False  # for the buffers of reads. Pinning needs a GPU
        wrap(self._controller, "_page_transfer_kv_batch", self._count_errors)
        wrap(self._backend, "_get_file", self._read_file)
        wrap(self._backend, "batch_get", self._read_batch)
        wrap(self._backend, "batch_get_v2", self._read_batch)
        wrap(self._backend, "_set_file", self._write_file)

    def _pools(self) -> Iterable[Any]:
        return getattr(self._backend, "registered_pools", {}).values()

    def _count_errors(self, load: Callable[..., int], *given: Any) -> int:
        """SGLang takes an exception for a miss, so a broken peer would only seem slow."""
        try:
            return load(*given)
        except Exception:
            self._counters["unexpected_errors"] += 1
            raise

    def _read_file(self, read: Callable[..., Any], name: str, destination: Any) -> Any:
        page = read(name, destination)
        if page is not None:
            self._read_bytes += page.nbytes
        return page

    def _read_batch(self, read: Callable[..., Any], *given: Any, **options: Any) -> Any:
        self._read_bytes = 0
        pages = read(*given, **options)
        if self._read_bytes:
            self._counters["blocks_loaded"] += self._read_bytes // TINY_BLOCK_BYTES
            size = self._read_bytes * self._host.scale
            self._await_read(striped_read(self._holders, self._own, size))
        return pages

    def _write_file(self, write: Callable[..., bool], name: str, page: Any) -> bool:
        is_new = not self._backend._file_exists(name)
        is_stored = write(name, page)
        if is_new and is_stored:
            self._counters["blocks_written"] += page.nbytes // TINY_BLOCK_BYTES
            size = page.nbytes * self._host.scale
            self._start_write(striped_write(self._holders, self._own, size))
        return is_stored
