"""vLLM's own offloading. Its schedulers and managers are real. Copies and files are simulated."""

from __future__ import annotations

import collections
import functools
from collections.abc import Collection, Sequence
from typing import Any

from model_free.engine import offloading
from model_free.workers import skip_copies_of_offloading
from vllm.distributed.kv_transfer.kv_connector.v1 import simple_cpu_offload_connector
from vllm.v1.kv_offload.base import LookupResult, Medium
from vllm.v1.kv_offload.tiering.base import JobResult, SecondaryTierManager
from vllm.v1.kv_offload.tiering.factory import SecondaryTierFactory
from vllm.v1.outputs import KVConnectorOutput
from vllm.v1.simple_kv_offload.metadata import INVALID_JOB_ID, SimpleCPUOffloadWorkerMetadata

from fleet_parts import caches
from fleet_parts.events import Callback
from fleet_parts.hosts import TINY_BLOCK_BYTES, Host
from fleet_parts.links import HostLinks, Transfer, striped_read, striped_write
from fleet_parts.replica import CacheHooks, start_engine


class _FileSystem:
    """Striped over some hosts' drives. It evicts by LRU, which vLLM leaves to its users."""

    def __init__(self, host: Host, drives: Sequence[HostLinks]) -> None:
        self._host = host
        self._drives = drives
        self.files: collections.OrderedDict[Any, None] = collections.OrderedDict()
        self.written_blocks = 0

    def write(self, keys: Collection[Any], writer: HostLinks) -> None:
        new = sum(key not in self.files for key in keys)
        self.written_blocks += new
        self._use(keys)
        for link, size in striped_write(self._drives, writer, new * self._host.block_bytes).items():
            link.add(None, size)

    def read(self, keys: Collection[Any], reader: HostLinks, on_end: Callback) -> None:
        self._use(keys)
        Transfer(striped_read(self._drives, reader, len(keys) * self._host.block_bytes), on_end)

    def _use(self, keys: Collection[Any]) -> None:
        """The end of a prompt leaves before its beginning."""
        for key in reversed(list(keys)):
            self.files[key] = None
            self.files.move_to_end(key)
        while len(self.files) > self._host.drive_blocks * len(self._drives):
            self.files.popitem(last=False)


class _Bucket:
    """As _FileSystem. It evicts nothing."""

    def __init__(self, host: Host) -> None:
        self._block_bytes = host.block_bytes
        self.files: set[Any] = set()

    def write(self, keys: Collection[Any], writer: HostLinks) -> None:
        new = set(keys) - self.files
        self.files |= new
        for link in (writer.sending, writer.bucket):
            link.add(None, len(new) * self._block_bytes)

    def read(self, keys: Collection[Any], reader: HostLinks, on_end: Callback) -> None:
        size = len(keys) * self._block_bytes
        Transfer({reader.bucket: size, reader.receiving: size}, on_end)


class _FileTier(SecondaryTierManager):
    """In place of vLLM's tier `fs`. Like that, it answers a request's first lookup a step later."""

    medium = Medium.STORAGE
    # A subclass for each engine has these, because vLLM makes the instance.
    file_system: _FileSystem | _Bucket
    links: HostLinks
    hooks: CacheHooks

    def __init__(self, **named: Any) -> None:
        super().__init__(**named)
        self._asking: set[str] = set()  # requests
        self._answered: set[str] = set()
        self._results: list[JobResult] = []

    def lookup(self, key: Any, context: Any) -> LookupResult:
        if context.req_id not in self._answered:
            self._asking.add(context.req_id)
            self.hooks.has_news = True
            return LookupResult.RETRY
        return LookupResult.HIT if key in self.file_system.files else LookupResult.MISS

    def on_schedule_end(self, _: Any) -> None:
        self._answered |= self._asking
        self._asking.clear()

    def submit_store(self, job: Any) -> None:
        self.file_system.write(job.keys, self.links)
        self._finish(job)

    def submit_load(self, job: Any) -> None:
        keys = job.keys if job.materialize() else ()
        self.file_system.read(keys, self.links, functools.partial(self._finish, job))

    def _finish(self, job: Any) -> None:
        self._results.append(JobResult(job.job_id, success=True, transfer_time=0.0))
        self.hooks.has_news |= job.is_promotion

    def get_finished_jobs(self) -> list[JobResult]:
        results = self._results
        self._results = []
        return results

    def drain_jobs(self) -> None:
        """Only a reset calls it."""


def _add_tier(name: str, **attributes: Any) -> None:
    """For the next engine."""
    tier = type("FileTier", (_FileTier,), attributes)
    SecondaryTierFactory._registry[name] = lambda: tier


class _LazyWorker:
    """Replaces SimpleCPUOffloadConnector's worker, which needs a GPU. Copies end at once."""

    def __init__(self, *_: Any, **_named: Any) -> None:
        self._loaded: set[str] = set()  # requests
        self._stored: dict[int, int] = {}  # the ranks, by event

    def bind_connector_metadata(self, metadata: Any) -> None:
        self._loaded.update(metadata.load_event_to_reqs.get(metadata.load_event, ()))
        if metadata.store_event != INVALID_JOB_ID:
            self._stored[metadata.store_event] = 1

    def get_finished(self, _: Any) -> tuple[None, set[str]]:
        loaded = self._loaded
        self._loaded = set()
        return None, loaded

    def build_connector_worker_meta(self) -> Any:
        stored = self._stored
        self._stored = {}
        return SimpleCPUOffloadWorkerMetadata(stored) if stored else None

    def _nothing(self, *_: Any) -> None:
        pass

    register_kv_caches = clear_connector_metadata = handle_preemptions = _nothing
    start_load_kv = wait_for_save = shutdown = _nothing


class _PcieLoads(CacheHooks):
    """Holds the report of each load back until the simulated bus has moved its bytes."""

    def __init__(self, hardware: caches.Hardware, host: int) -> None:
        self._hardware = hardware
        self._pcie = hardware.links[host].pcie
        self._planned: dict[str, int] = {}  # tokens, by request
        self._reported: set[str] = set()  # by the worker
        self._arrived: set[str] = set()

    def attach(self, engine: Any) -> None:
        allocated = engine.connector.update_state_after_alloc

        def note_load(request: Any, blocks: Any, tokens: int) -> None:
            allocated(request, blocks, tokens)
            if tokens:
                self._planned[request.request_id] = tokens

        engine.connector.update_state_after_alloc = note_load
        engine.before_output = self._hold_back

    def after_planning(self, begins: float, seconds: float) -> float:
        for name, tokens in self._planned.items():
            sizes = {self._pcie: self._hardware.host.hit_bytes(tokens)}
            start = functools.partial(Transfer, sizes, functools.partial(self._arrive, name))
            self._hardware.events.at(begins + seconds, start)
            self.has_news = True
        self._planned.clear()
        return seconds

    def _arrive(self, name: str) -> None:
        self._arrived.add(name)
        self.has_news = True

    def _hold_back(self, output: Any) -> None:
        result = output.kv_connector_output or KVConnectorOutput()
        self._reported.update(result.finished_recving or ())
        if self._reported:
            output.kv_connector_output = result
            result.finished_recving = self._reported & self._arrived
            self._reported -= result.finished_recving
            self._arrived -= result.finished_recving


class VllmCache(caches.Cache):
    def __init__(self, hardware: caches.Hardware, name: str) -> None:
        """`name`: one of caches.OF_VLLM."""
        super().__init__(hardware)
        self._name = name
        self._file_systems = []  # by host
        if name == caches.OWN_DRIVES:
            self._file_systems = [_FileSystem(hardware.host, [each]) for each in hardware.links]
        elif name == caches.SHARED_DRIVES:
            self._file_systems = [_FileSystem(hardware.host, hardware.links)] * len(hardware.links)
        self._bucket = _Bucket(hardware.host)
        skip_copies_of_offloading()
        simple_cpu_offload_connector.SimpleCPUOffloadWorker = _LazyWorker

    def start_engine(self, host: int) -> tuple[Any, CacheHooks]:
        hooks = _PcieLoads(self._hardware, host)
        transfer = offloading(self._hardware.host.dram_blocks * TINY_BLOCK_BYTES)
        options = transfer["kv_connector_extra_config"]
        if self._name == caches.LAZY_DRAM:
            transfer["kv_connector"] = "SimpleCPUOffloadConnector"
            options["lazy_offload"] = True
        if self._file_systems:
            tiers: dict[str, _FileSystem | _Bucket] = {"drives": self._file_systems[host]}
            if self._hardware.has_bucket:
                tiers["bucket"] = self._bucket
            for name, files in tiers.items():
                _add_tier(name, file_system=files, links=self._hardware.links[host], hooks=hooks)
            options["spec_name"] = "TieringOffloadingSpec"
            options["secondary_tiers"] = [{"type": name} for name in tiers]
            options["tier_poll_interval_s"] = 0  # no thread polls in real time
        engine = self.enter_context(start_engine(self._hardware.host, transfer))
        hooks.attach(engine)
        return engine, hooks

    def counters(self) -> collections.Counter[str]:
        written = sum(each.written_blocks for each in set(self._file_systems))
        return collections.Counter(blocks_written=written, blocks_to_bucket=len(self._bucket.files))
