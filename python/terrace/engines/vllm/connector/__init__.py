"""Terrace as KV connector of vLLM:

vllm serve MODEL --kv-transfer-config '{"kv_connector": "TerraceConnector", "kv_role": "kv_both"}'

vLLM makes one instance in the scheduler and one in each worker. They speak only through the
messages of metadata.py. vLLM's objects go to terrace.engines.vllm.internals unread.
"""

from __future__ import annotations

import logging
from typing import Any

from terrace.engines.core.features import CACHE
from terrace.engines.core.guard import Guard
from terrace.engines.vllm.connector.metadata import ConnectorMetadata, WorkerMetadataList
from terrace.engines.vllm.connector.metrics import PrometheusCounters, Statistics
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.scheduler.scheduler import SchedulerSide
from terrace.engines.vllm.connector.worker.namespaces import reads_legacy_identity
from terrace.engines.vllm.connector.worker.worker import WorkerSide
from terrace.engines.vllm.internals import interface, needs
from terrace.engines.vllm.internals.scheduler import StepResult

log = logging.getLogger(f"vllm.{__name__}")


class TerraceConnector(interface.Connector, interface.SupportsGroups):  # type: ignore[misc]
    """See the module. Without a scheduler side it caches nothing. Hooks take further arguments,
    which later releases may pass."""

    def __init__(self, vllm_config: Any, role: Any, kv_cache_config: Any) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        self._engine = vllm_config, kv_cache_config
        self._options = Options.read(
            interface.options_of(vllm_config), interface.kv_role_of(vllm_config)
        )
        self._features = self._options.features()
        allowed = self._options.allow_untested_release
        needs.restrict_untested_release(self._features, log, allowed=allowed)
        needs.probe(self._features, config=vllm_config)
        may_choose = needs.BY_LAYER in self._features and not self._options.layerwise
        if may_choose and not interface.suits_loads_by_layer(*self._engine):
            self._features.turn_off("layerwise is not set", needs.BY_LAYER, chosen=True)
        self._scheduler: SchedulerSide | None = None
        self._worker: WorkerSide | None = None
        if interface.is_worker(role):
            self._worker = WorkerSide(self._options, self._features)
        elif CACHE not in self._features:
            self._features.log(log, ())

    @property
    def requires_kv_delivery(self) -> bool:
        """A lost save is a later miss. But True also makes vLLM drop the outputs in flight of a
        request that it preempts, and those may depend on a load by layer that fails."""
        return bool(self._options.layerwise) or needs.BY_LAYER in self._features

    @property
    def supports_transfer_polling(self) -> bool:
        return True

    @property
    def supports_divergent_local_hybrid_hits(self) -> bool:
        """Terrace has states only at checkpoints, but NIXL always brings one. A MultiConnector
        asks all its connectors, so with False NIXL would transfer blocks that vLLM already has."""
        return self._scheduler is not None and self._scheduler.leaves_request_to_others()

    @classmethod
    def get_required_kvcache_layout(cls, vllm_config: Any) -> str | None:
        """A preference, for groups of heads. It would hide what an earlier Terrace has stored."""
        with Guard(log):
            has_groups = interface.options_of(vllm_config).get("head_groups") != 1
            if has_groups and not reads_legacy_identity():
                return interface.head_major_layout(vllm_config)
        return None

    # In the scheduler.

    def bind_kv_cache_manager(self, kv_cache_manager: Any, *more: Any, **named: Any) -> None:
        super().bind_kv_cache_manager(kv_cache_manager, *more, **named)
        if CACHE not in self._features:
            return
        with self._features.off_if_it_fails(CACHE):
            self._scheduler = SchedulerSide(
                self._options, self._features, *self._engine, kv_cache_manager
            )
        if self._scheduler is None:
            self._features.log(log, ())

    def set_xfer_handshake_metadata_pp_aware(self, *_: Any, **__: Any) -> None:
        """The handshake of another connector in a MultiConnector. The default refuses pipelines."""

    def on_new_request(self, request: Any, *_: Any, **__: Any) -> None:
        if self._scheduler is not None:
            self._scheduler.add_request(request)

    def may_load_async(self, request: Any, *_: Any, **__: Any) -> bool:
        """Since vLLM 0.34."""
        return self._scheduler is not None and self._scheduler.may_load_async(request)

    def get_num_new_matched_tokens(
        self, request: Any, num_computed_tokens: int, *_: Any, **__: Any
    ) -> tuple[int | None, bool]:
        if self._scheduler is None:
            return 0, False
        return self._scheduler.matched_tokens(request, num_computed_tokens)

    def update_state_after_alloc(
        self, request: Any, blocks: Any, num_external_tokens: int, *_: Any, **__: Any
    ) -> None:
        if self._scheduler is not None:
            self._scheduler.allocated(request, num_external_tokens)

    def get_external_cache_hit_sources(
        self, request: Any, num_external_tokens: int, *more: Any, **named: Any
    ) -> Any:
        """Since vLLM 0.34."""
        if self._scheduler and (tokens := self._scheduler.hit_sources(request)):
            return interface.hit_sources(tokens)
        return super().get_external_cache_hit_sources(request, num_external_tokens, *more, **named)

    def build_connector_meta(self, scheduler_output: Any, *_: Any, **__: Any) -> ConnectorMetadata:
        if self._scheduler is None:
            return ConnectorMetadata(step=0)
        return self._scheduler.build_metadata(scheduler_output)

    def update_connector_output(self, connector_output: Any, *_: Any, **__: Any) -> None:
        if self._scheduler is not None and (result := StepResult.of(connector_output)):
            self._scheduler.update(result)

    def request_finished(
        self, request: Any, block_ids: Any, *_: Any, **__: Any
    ) -> tuple[bool, dict[str, Any] | None]:
        return self.request_finished_all_groups(request, [block_ids])

    def request_finished_all_groups(
        self, request: Any, block_ids: Any, *_: Any, **__: Any
    ) -> tuple[bool, dict[str, Any] | None]:
        response = None if self._scheduler is None else self._scheduler.remove(request)
        return False, response  # saves hold their own references to blocks

    def take_events(self) -> list[Any]:
        """vLLM calls it after every step. It omits update_connector_output() after quiet ones."""
        if self._scheduler is None:
            return []
        self._scheduler.end_step()
        events = self._scheduler.events
        return events.take_events() if events else []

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

    def register_kv_caches(self, kv_caches: dict[str, Any], *_: Any, **__: Any) -> None:
        if self._worker is not None:
            self._worker.register(*self._engine, kv_caches)

    def unregister_kv_caches(self, *_: Any, **__: Any) -> None:
        """vLLM is about to give the memory of its KV cache back, as before it sleeps."""
        if self._worker is not None:
            self._worker.leave_cache_alone()

    def handle_preemptions(self, metadata: Any, *_: Any, **__: Any) -> None:
        """vLLM calls it before a step writes to any block. Earlier releases pass request ids."""
        if self._worker is not None and isinstance(metadata, ConnectorMetadata):
            self._worker.save_evicted_blocks(metadata)

    def bind_connector_metadata(self, connector_metadata: ConnectorMetadata) -> None:
        super().bind_connector_metadata(connector_metadata)
        if self._worker is not None:
            self._worker.begin_step(connector_metadata)

    def start_load_kv(self, *_: Any, **__: Any) -> None:
        if self._worker is not None:
            self._worker.start_loads()

    def wait_for_layer_load(self, layer_name: str, *_: Any, **__: Any) -> None:
        if self._worker is not None:
            self._worker.loads.wait_for_layer(layer_name)

    def save_kv_layer(self, *_: Any, **__: Any) -> None:
        """A later step saves all layers at once, if vLLM accepts this one."""

    def wait_for_save(self, *_: Any, **__: Any) -> None:
        if self._worker is not None:
            self._worker.end_saves()

    def get_transfer_results(self, finished_req_ids: set[str], *more: Any, **named: Any) -> Any:
        if self._worker is None or not self._worker.is_open:
            return super().get_transfer_results(finished_req_ids, *more, **named)
        return interface.transfer_results(*self._worker.take_ended_loads(finished_req_ids))

    def get_block_ids_with_load_errors(self) -> set[int]:
        return set() if self._worker is None else self._worker.loads.take_bad_blocks()

    def build_connector_worker_meta(self) -> WorkerMetadataList | None:
        message = None if self._worker is None else self._worker.build_metadata()
        return None if message is None else WorkerMetadataList([message])

    # In both.

    def get_kv_connector_stats(self) -> Statistics | None:
        side = self._scheduler or self._worker
        return None if side is None else side.statistics.take()

    @classmethod
    def build_kv_connector_stats(cls, data: dict[str, Any] | None = None) -> Statistics:
        return Statistics(data=data or {})

    @classmethod
    def build_prom_metrics(cls, *arguments: Any, **named: Any) -> PrometheusCounters | None:
        try:
            return PrometheusCounters(*arguments, **named)
        except Exception as error:
            log.warning("Terrace has no counters in this release of vLLM: %r", error)
            return None

    def shutdown(self) -> None:
        if (side := self._scheduler or self._worker) is not None:
            side.close()
