"""Terrace as KV connector of vLLM:

vllm serve MODEL --kv-transfer-config '{"kv_connector": "TerraceConnector", "kv_role": "kv_both"}'

vLLM makes one instance in the scheduler and one in each worker. They speak only through the
messages of messages.py.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorBase_V1,
    KVConnectorRole,
    KVConnectorTransferResults,
    SupportsHMA,
)
from vllm.logger import init_logger

from terrace.engines.callers import find_in_callers
from terrace.engines.vllm_connector.messages import Reports, Work
from terrace.engines.vllm_connector.metrics import PrometheusCounters, Statistics
from terrace.engines.vllm_connector.options import Options
from terrace.engines.vllm_connector.rules import Refusal
from terrace.engines.vllm_connector.scheduler import SchedulerSide
from terrace.engines.vllm_connector.worker import WorkerSide

if TYPE_CHECKING:
    import torch
    from vllm.config import VllmConfig
    from vllm.forward_context import ForwardContext
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks, KVCacheManager
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.kv_cache_interface import KVCacheConfig
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request

logger = init_logger(f"vllm.{__name__}")


class TerraceConnector(KVConnectorBase_V1, SupportsHMA):  # type: ignore[misc]
    """See the module."""

    def __init__(
        self, vllm_config: VllmConfig, role: KVConnectorRole, kv_cache_config: KVCacheConfig
    ) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        transfer = vllm_config.kv_transfer_config
        self._options = Options.read(transfer.kv_connector_extra_config)
        if vllm_config.parallel_config.decode_context_parallel_size > 1:
            raise ValueError("TerraceConnector does not support decode context parallelism")
        # vLLM's default ends a request whose blocks did not arrive. A cache may lose blocks at any
        # time, so such a request must be computed. bind_kv_cache_manager() checks the effect.
        transfer.kv_load_failure_policy = "recompute"
        self._scheduler: SchedulerSide | None = None  # None also if the connector caches nothing
        if role is KVConnectorRole.WORKER:
            self._worker = WorkerSide(self._options)

    @property
    def requires_kv_delivery(self) -> bool:
        return False  # a lost save is a later miss

    # In the scheduler.

    def bind_kv_cache_manager(self, kv_cache_manager: KVCacheManager) -> None:
        super().bind_kv_cache_manager(kv_cache_manager)
        try:
            self._scheduler = SchedulerSide(
                self._options, self._vllm_config, self._kv_cache_config, kv_cache_manager
            )
        except Refusal as refusal:
            logger.error("Terrace caches nothing: %s", refusal)
            return
        if find_in_callers("self", "_connectors") is not None:
            self._scheduler.handover.beside_others = True
            self._scheduler.documents.refusal = (
                "the other connectors of a MultiConnector would store approximate KV as exact"
            )
        scheduler = find_in_callers("self", "recompute_kv_load_failures")
        if scheduler is None or not scheduler.recompute_kv_load_failures:
            self._scheduler.loads = False
            self._scheduler.documents.refusal = 'kv_load_failure_policy is not "recompute"'
            logger.error(
                "Terrace stores blocks but loads none, because vLLM would end a request whose load "
                'fails. Set "kv_load_failure_policy": "recompute" in the outermost '
                "--kv-transfer-config"
            )

    def set_xfer_handshake_metadata_pp_aware(self, metadata: dict[tuple[int, int], Any]) -> None:
        """The handshake of another connector in a MultiConnector. The default refuses pipelines."""

    def on_new_request(self, request: Request) -> None:
        if self._scheduler is not None:
            self._scheduler.add(request)

    def may_load_async(self, request: Request) -> bool:
        """Since vLLM 0.34."""
        return self._scheduler is not None and self._scheduler.may_load_async(request)

    def get_num_new_matched_tokens(
        self, request: Request, num_computed_tokens: int
    ) -> tuple[int | None, bool]:
        if self._scheduler is None:
            return 0, False
        return self._scheduler.loadable(request, num_computed_tokens)

    def update_state_after_alloc(
        self, request: Request, blocks: KVCacheBlocks, num_external_tokens: int
    ) -> None:
        if self._scheduler is not None:
            self._scheduler.allocated(request, blocks, num_external_tokens)

    def build_connector_meta(self, scheduler_output: SchedulerOutput) -> Work:
        return Work(step=0) if self._scheduler is None else self._scheduler.work(scheduler_output)

    def update_connector_output(self, connector_output: KVConnectorOutput) -> None:
        reports = connector_output.kv_connector_worker_meta
        if self._scheduler is not None and reports is not None:
            self._scheduler.update(connector_output, reports.of_workers)

    def request_finished(
        self, request: Request, block_ids: list[int]
    ) -> tuple[bool, dict[str, Any] | None]:
        response = None if self._scheduler is None else self._scheduler.remove(request)
        return False, response  # saves hold their own references to blocks

    def request_finished_all_groups(
        self, request: Request, block_ids: tuple[list[int], ...]
    ) -> tuple[bool, dict[str, Any] | None]:
        return self.request_finished(request, [])

    def take_events(self) -> list[Any]:
        announcer = self._scheduler and self._scheduler.announcer
        return announcer.take_events() if announcer else []

    def has_pending_push_work(self) -> bool:
        return self._scheduler is not None and self._scheduler.needs_steps()

    def has_pending_block_frees(self) -> bool:
        return self._scheduler is not None and self._scheduler.would_free_blocks()

    def reset_cache(self) -> bool:
        """The stored KV stays, for other engines. This one finds it only while its weights are the
        same."""
        if self._scheduler is not None:
            self._scheduler.reset()
        return True

    # In a worker.

    def register_kv_caches(self, kv_caches: dict[str, torch.Tensor]) -> None:
        self._worker.register(self._vllm_config, self._kv_cache_config, kv_caches)

    def bind_connector_metadata(self, connector_metadata: Work) -> None:
        super().bind_connector_metadata(connector_metadata)
        self._worker.begin_step(connector_metadata)

    def start_load_kv(self, forward_context: ForwardContext, **kwargs: Any) -> None:
        self._worker.start_loads(self._get_connector_metadata())

    def wait_for_layer_load(self, layer_name: str) -> None:
        self._worker.wait_for_layer(layer_name)

    def save_kv_layer(
        self, layer_name: str, kv_layer: torch.Tensor, attn_metadata: Any, **kwargs: Any
    ) -> None:
        """wait_for_save() takes all layers at once."""

    def wait_for_save(self) -> None:
        self._worker.save(self._get_connector_metadata())

    def get_transfer_results(self, finished_req_ids: set[str]) -> KVConnectorTransferResults:
        finished, restart = self._worker.take_ended_loads(finished_req_ids)
        return KVConnectorTransferResults(finished_recving=finished, failed_recving=restart)

    def get_block_ids_with_load_errors(self) -> set[int]:
        return self._worker.take_bad_blocks()

    def build_connector_worker_meta(self) -> Reports:
        return Reports([self._worker.report()])

    # In both.

    def _side(self) -> SchedulerSide | WorkerSide | None:
        return self._scheduler if self.role is KVConnectorRole.SCHEDULER else self._worker

    def get_kv_connector_stats(self) -> Statistics | None:
        side = self._side()
        return None if side is None else side.statistics.take()

    @classmethod
    def requires_piecewise_for_cudagraph(cls, extra_config: dict[str, Any]) -> bool:
        return bool(extra_config.get("layerwise"))  # a full graph would skip wait_for_layer_load()

    @classmethod
    def build_kv_connector_stats(cls, data: dict[str, Any] | None = None) -> Statistics:
        return Statistics(data=data or {})

    @classmethod
    def build_prom_metrics(
        cls, vllm_config: Any, metric_types: Any, labelnames: Any, per_engine_labelvalues: Any
    ) -> PrometheusCounters:
        return PrometheusCounters(vllm_config, metric_types, labelnames, per_engine_labelvalues)

    def shutdown(self) -> None:
        if (side := self._side()) is not None:
            side.close()
