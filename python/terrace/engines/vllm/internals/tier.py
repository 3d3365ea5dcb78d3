"""vLLM's interface for secondary tiers, from 0.28 on. All calls run on the scheduler's thread."""

from __future__ import annotations

import inspect
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

import numpy
from vllm.v1.kv_offload import base as offload
from vllm.v1.kv_offload.tiering import base

from terrace.engines.core.callers import find_in_callers
from terrace.engines.core.features import CACHE, Features, Refusal
from terrace.engines.vllm.internals import identity, needs
from terrace.engines.vllm.internals.scheduler import Request

Tier: Any = base.SecondaryTierManager
STORAGE = offload.Medium.STORAGE
HIT, MISS, RETRY = offload.LookupResult.HIT, offload.LookupResult.MISS, offload.LookupResult.RETRY


def split_arguments(given: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """The arguments of vLLM's own constructor, which gets more with each release, and the rest."""
    theirs = inspect.signature(Tier.__init__).parameters
    return (
        {name: value for name, value in given.items() if name in theirs},
        {name: value for name, value in given.items() if name not in theirs},
    )


def request_context() -> Any:
    """New chunks of every request, but not those that another request has stored."""
    since_0_35 = getattr(base, "SecondaryTierRequestContext", None)
    return (since_0_35 or offload.RequestOffloadingContext)()


def id_of(context: Any) -> str:
    return str(context.req_id)


def parameters_of(context: Any) -> object:
    return context.kv_transfer_params


def calling_request() -> Request | None:
    """In on_new_request(). vLLM does not pass the request, which has the whole prompt."""
    theirs = find_in_callers("request", "lora_request", "block_hashes", "num_prompt_tokens")
    return None if theirs is None else Request(theirs)


def group_of(key: bytes) -> int:
    return int(offload.get_offload_group_idx(key))


def hash_of(key: bytes) -> bytes:
    return bytes(offload.get_offload_block_hash(key))


def key_of(block_hash: bytes, group: int) -> bytes:
    return bytes(offload.make_offload_key(block_hash, group))


@dataclass(frozen=True)
class Job:
    """Moves chunks between rows of the primary tier and this tier."""

    context: Any  # of its request
    loads: bool  # False: it stores
    keys: list[bytes]
    rows: list[int]

    @staticmethod
    def of(job: Any) -> Job:
        """Once for each job. Since 0.36 a load gets its rows now, and may get none."""
        loads = bool(job.is_promotion)
        if loads and hasattr(job, "materialize") and not job.materialize():
            return Job(job.req_context, loads, [], [])
        rows = job.chunk_ids if hasattr(job, "chunk_ids") else job.block_ids  # block_ids: 0.28
        return Job(job.req_context, loads, list(job.keys), [int(row) for row in rows])


def context_of(job: Any) -> Any:
    return job.req_context


def failure(job: Any) -> Any:
    return base.JobResult(job.job_id, success=False)


def result(theirs: Any, job: Job, good: list[bool], row_bytes: int, seconds: float) -> Any:
    loaded: Collection[Any] = [key for key, fine in zip(job.keys, good, strict=True) if fine]
    ended = base.JobResult(
        theirs.job_id,
        success=all(good),
        successful_keys=loaded if job.loads and loaded and not all(good) else None,
        transfer_time=seconds,
    )
    if hasattr(ended, "transfer_bytes"):  # since 0.32
        ended.transfer_bytes = row_bytes * len(loaded)
    return ended


class Offloading:
    """What a tier knows of its engine."""

    def __init__(self, tier: Any, arguments: Mapping[str, Any], features: Features) -> None:
        """Call it while vLLM makes the tier. Raises Refusal."""
        spec = arguments["offloading_spec"]
        self.config: Any = getattr(find_in_callers("self", "vllm_config"), "vllm_config", None)
        if self.config is None:  # so it knows neither the weights, nor adapters, nor media
            raise Refusal("the tier cannot find the configuration in this release of vLLM")
        needs.probe_tier(features, tier=tier, spec=spec, config=self.config)
        if why := features.why_off(CACHE):
            raise Refusal(why)
        from vllm.v1.kv_offload.file_mapper import FileMapper

        rows = numpy.asarray(tier._primary_kv_view)  # one for each chunk, with all ranks
        self.address: int = rows.ctypes.data
        self.rows, self.row_bytes = int(rows.shape[0]), int(rows.strides[0])
        self.model: str = spec.config.model.name
        self.has_adapters = self.config.lora_config is not None
        self.hash_tokens: int = spec.tokens_per_hash
        self.chunk_tokens: int = spec.blocks_per_chunk * max(spec.tokens_per_block)
        self.groups = len(spec.tokens_per_block)
        # For each KV cache group, how many of a request's block hashes cover one chunk.
        self.hashes_per_chunk: dict[int, int] = {
            getattr(group, "group_id", index): max(
                1, group.tokens_per_block * spec.blocks_per_chunk // spec.tokens_per_hash
            )
            for index, group in enumerate(spec.config.groups)
        }
        files = FileMapper.from_offloading_spec(
            "", spec, spec.blocks_per_chunk, parallel_agnostic=True
        )
        # What decides the bytes of a chunk. vLLM's own list for its files has all but their order.
        self.layout: dict[str, Any] = {
            **files.get_run_config(),
            "kv_cache_layout": getattr(spec.config, "kv_cache_layout", None),  # since 0.30
            "vllm": ".".join(map(str, identity.release())),
            "row_bytes": self.row_bytes,
        }
        self.is_equal_for_all_sizes = self.layout.get("parallel_agnostic", True) and bool(
            self.layout.get("canonical_format") or self.layout.get("replicated_layout")
        )

    def named_weights(self) -> list[str]:
        """What the configuration says of weights whose files are unknown."""
        return [str(self.config.model_config.revision), str(self.config.model_config.model_weights)]
