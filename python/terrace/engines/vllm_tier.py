"""vLLM's secondary tier "terrace": behind the pool in host memory of its OffloadingConnector.

--kv-transfer-config '{"kv_connector": "OffloadingConnector", "kv_role": "kv_both",
    "kv_connector_extra_config": {
        "spec_name": "TieringOffloadingSpec", "cpu_bytes_to_use": 8589934592,
        "secondary_tiers": [{"type": "terrace", "endpoints": "10.0.0.1:7410"}]}}'
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

import numpy
from vllm.v1.kv_offload.base import (
    LookupResult,
    Medium,
    OffloadKey,
    ReqContext,
    RequestOffloadingContext,
    ScheduleEndContext,
)
from vllm.v1.kv_offload.tiering.base import JobResult, SecondaryTierManager, TransferJob

import terrace
from terrace.engines import vllm_releases
from terrace.engines.callers import find_in_callers
from terrace.engines.engine_store import (
    Batch,
    Contents,
    EngineStore,
    Warnings,
    log,
    read_options,
    warn_of_unknown_weights,
)
from terrace.engines.identity.checkpoint import UnknownCheckpoint, adapter_digest
from terrace.engines.identity.vllm_settings import vllm_settings, vllm_weights
from terrace.engines.vllm_retention import retention_of


@dataclass(frozen=True)
class _Request:
    adapter: str = ""  # a digest of its LoRA adapter
    retention: terrace.Retention | None = None


@dataclass
class _Answer:
    """What is known of a key that requests wait for."""

    found: bool | None = None  # None: not known yet
    requests: set[str] = field(default_factory=set)


class _Lookups:
    """Answers vLLM's lookups one scheduler step after it asked, with one request for each step."""

    def __init__(self, store: EngineStore) -> None:
        self._store = store
        self._answers: dict[bytes, _Answer] = {}
        self._keys_of: dict[str, set[bytes]] = {}  # by request
        self._new: list[bytes] = []
        self._asked: list[tuple[list[bytes], Batch]] = []

    def found(self, key: bytes, request: str) -> bool | None:
        answer = self._answers.get(key)
        if answer is None:
            answer = self._answers[key] = _Answer()
            self._new.append(key)
        answer.requests.add(request)
        self._keys_of.setdefault(request, set()).add(key)
        return answer.found

    def ask(self) -> None:
        """Ends a scheduler step."""
        if self._new:
            self._asked.append((self._new, self._store.find(self._new)))
            self._new = []

    def take(self) -> None:
        """Takes the answers that have arrived."""
        done = [asked for asked in self._asked if asked[1].done]
        for asked in done:
            self._asked.remove(asked)
            for key, found in zip(asked[0], asked[1].result(), strict=True):
                answer = self._answers.get(key)
                if answer is not None and answer.found is None:
                    answer.found = found

    def lose(self, keys: Iterable[bytes]) -> None:
        """These keys could not be loaded. Else their requests would ask for them for ever."""
        for key in keys:
            if key in self._answers:
                self._answers[key].found = False

    def forget(self, request: str) -> None:
        for key in self._keys_of.pop(request, ()):
            answer = self._answers[key]
            answer.requests.discard(request)
            if not answer.requests:
                del self._answers[key]


class TerraceTier(SecondaryTierManager):  # type: ignore[misc]
    """vLLM's scheduler calls all methods, so only drain_jobs() waits for the network."""

    medium = Medium.STORAGE

    def __init__(self, **arguments: Any) -> None:
        theirs, ours = vllm_releases.split_arguments(arguments)
        super().__init__(**theirs)
        rows = numpy.asarray(arguments["primary_kv_view"])  # one for each chunk, with all ranks
        self._address, self._row_bytes = rows.ctypes.data, rows.strides[0]
        spec = arguments["offloading_spec"]
        config = getattr(find_in_callers("self", "vllm_config"), "vllm_config", None)
        self._has_adapters = config is not None and config.lora_config is not None
        contents = Contents(
            "vllm-tier",
            spec.config.model.name,
            {**vllm_releases.identity_of(spec), **_identity(config), "row_bytes": self._row_bytes},
            tokens=spec.blocks_per_chunk * max(spec.tokens_per_block),
            parts=len(spec.tokens_per_block),
        )
        self._store = EngineStore(contents, read_options(ours))
        self._store.register((self._address, rows.shape[0] * self._row_bytes))
        self._lookups = _Lookups(self._store)
        self._requests: dict[str, _Request] = {}
        self._weights = ""  # stands for the weights, once they may have changed
        self._warnings = Warnings(log)
        self._jobs: list[tuple[TransferJob, Batch, float]] = []  # the last: when it began

    def on_new_request(self, req_context: ReqContext) -> RequestOffloadingContext:
        retention = retention_of(req_context.kv_transfer_params, self._warnings)
        adapter = self._adapter() if self._has_adapters else ""
        self._requests[req_context.req_id] = _Request(adapter, retention)
        return vllm_releases.request_context()

    def _adapter(self) -> str:
        """Of the request that vLLM is adding. Its keys name the adapter, but not its contents."""
        try:
            request = find_in_callers("request", "lora_request")
            if request is None:
                raise UnknownCheckpoint("vLLM does not say which LoRA adapter a request has")
            return adapter_digest(request.lora_request.lora_path) if request.lora_request else ""
        except UnknownCheckpoint as unknown:
            self._warnings.warn(str(unknown))
            return _unique()

    def _names(self, keys: Iterable[OffloadKey], context: ReqContext) -> list[bytes]:
        request = self._requests.get(context.req_id)
        adapter = request.adapter if request else _unique() if self._has_adapters else ""
        return [f"{key.hex()}{adapter}{self._weights}".encode() for key in keys]

    def lookup(self, key: OffloadKey, req_context: ReqContext) -> LookupResult:
        found = self._lookups.found(self._names([key], req_context)[0], req_context.req_id)
        if found is None:
            return LookupResult.RETRY
        return LookupResult.HIT if found else LookupResult.MISS

    def on_schedule_end(self, context: ScheduleEndContext) -> None:
        self._lookups.ask()

    def on_request_finished(self, req_context: ReqContext) -> None:
        self._lookups.forget(req_context.req_id)
        self._requests.pop(req_context.req_id, None)

    def submit_store(self, job: TransferJob) -> None:
        retention = self._requests.get(job.req_context.req_id, _Request()).retention
        self._jobs.append((job, self._store.store(*self._chunks(job), retention), time.monotonic()))

    def submit_load(self, job: TransferJob) -> None:
        self._jobs.append((job, self._store.load(*self._chunks(job)), time.monotonic()))

    def get_finished_jobs(self) -> Iterable[JobResult]:
        self._store.poll()
        self._lookups.take()
        done = [entry for entry in self._jobs if entry[1].done]
        self._jobs = [entry for entry in self._jobs if not entry[1].done]
        return [self._finish(*entry) for entry in done]

    def drain_jobs(self) -> None:
        """vLLM calls it only to reset its caches, for example for new weights. A tier cannot see
        the weights, so from now on it shares nothing with other engines."""
        for _, batch, _ in self._jobs:
            batch.wait()
        self._weights = _unique()
        self._warnings.log("vLLM has reset its caches, so the tier uses new keys until a restart")

    def shutdown(self) -> None:
        self._store.close()

    def _chunks(self, job: TransferJob) -> tuple[list[bytes], list[tuple[int, int]]]:
        slots = vllm_releases.slots_of(job)
        memory = [(self._address + slot * self._row_bytes, self._row_bytes) for slot in slots]
        return self._names(job.keys, job.req_context), memory

    def _finish(self, job: TransferJob, batch: Batch, begin: float) -> JobResult:
        good = batch.result()
        if batch.error:
            self._store.warn(batch.error)
        if job.is_promotion:
            names = self._names(job.keys, job.req_context)
            self._lookups.lose(name for name, fine in zip(names, good, strict=True) if not fine)
        return vllm_releases.job_result(job, good, self._row_bytes, time.monotonic() - begin)


def _unique() -> str:
    return os.urandom(16).hex()


def _identity(config: Any) -> dict[str, Any]:
    """What vLLM's configuration says about the KV. vLLM passes only a part of it to a tier."""
    if config is None:
        warn_of_unknown_weights("vLLM's configuration is not at hand")
        return {"weights": None}
    if config.lora_config is not None:
        log.warning(
            "Terrace: the tier knows a LoRA adapter by its files. Restart vLLM if you replace them"
        )
    try:
        weights = vllm_weights(config)
    except UnknownCheckpoint as unknown:
        warn_of_unknown_weights(unknown)
        weights = [str(config.model_config.revision), str(config.model_config.model_weights)]
    return {"weights": weights, "settings": vllm_settings(config)}
