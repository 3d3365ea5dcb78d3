"""The features of the connector and the tier, and the names in vLLM that each one needs.

A name that is missing here makes the first request raise where a log line should stand. So add each
name that the other files use, unless they have a default for it. Calls of the side pass are also
tested by its self-check.
"""

from __future__ import annotations

import logging
from typing import Any

from terrace.engines.core.features import CACHE, Features, behind
from terrace.engines.core.releases import Release
from terrace.engines.vllm.internals.identity import release

LOADS = "loads"
JUMPS = "overlapped loading"
BESIDE = "extra passes beside loads"
INPUTS = "layer inputs"
DOCUMENTS = "documents"
BY_LAYER = "loading by layer"
CODED = "hot and cold parts"
EVENTS = "KV events"
ADAPTERS = "KV of LoRA adapters"
MEDIA = "KV of images, audio and video"
RUNS = "runs of blocks"
SAVES = "saves"
CLAIMS = "claims of cached prompts"
SIZES = "sharing between tensor-parallel sizes"
ORDER = "the order of admission during loads"
RESETS = "resets while saves hold blocks"
GIVEN_WEIGHTS = "the notice of weights that are no parameters"
CHECKPOINTS = "checkpoints at branches and at the ends of answers"
ISOLATION = "saves beside a prefill engine of another identity"
_SIDE_PASS = "side passes"  # stands for the next three
OF_SIDE_PASS = (BESIDE, INPUTS, DOCUMENTS)
OF_CONNECTOR = (LOADS, JUMPS, *OF_SIDE_PASS, BY_LAYER, CODED, EVENTS, ADAPTERS, RUNS, SIZES)
OF_LOADS = (LOADS, JUMPS, BY_LAYER, BESIDE, DOCUMENTS, EVENTS, CLAIMS)
# These replace methods of vLLM, write to its objects, or rely on how it takes a step back.
_OF_TESTED_RELEASES = (
    JUMPS,
    *OF_SIDE_PASS,
    BY_LAYER,
    ADAPTERS,
    ORDER,
    RESETS,
    GIVEN_WEIGHTS,
    CHECKPOINTS,
    ISOLATION,
    CLAIMS,
)
_TESTED_VERSIONS = ("0.30.0", "0.31.0", "0.32.0", "0.33.0", "0.34.0", "0.35.0", "0.36.0")

_BASE = "vllm.distributed.kv_transfer.kv_connector.v1.base:"
_REQUEST = "vllm.v1.request:Request."
_LORA = "vllm.lora.request:LoRARequest."
_STEP = "vllm.v1.core.sched.output:"
_UTILS = "vllm.v1.core.kv_cache_utils:"
_CONTEXT = "vllm.forward_context:"
_IDENTITY = behind(
    "config.",
    """instance_id speculative_config lora_config load_config.load_format model_config.model
    model_config.revision model_config.model_weights""",
)
_MEDIA = (
    behind(_REQUEST, "mm_features resumable update_block_hashes")
    + behind("vllm.multimodal.inputs:", "MultiModalFieldElem.data")
    + behind(
        "vllm.multimodal.inputs:MultiModalFeatureSpec.", "data identifier mm_position modality"
    )
    + behind("vllm.multimodal.inputs:PlaceholderRange.", "offset length is_embed")
    + "config.model_config.multimodal_config.mm_processor_cache_gb"
)
_NEEDS = {
    # vLLM must still call each of these hooks, or a request would wait for ever.
    CACHE: behind(
        f"{_BASE}KVConnectorBase_V1.",
        """bind_kv_cache_manager on_new_request get_num_new_matched_tokens update_state_after_alloc
        build_connector_meta update_connector_output has_pending_push_work register_kv_caches
        bind_connector_metadata start_load_kv wait_for_save get_transfer_results
        get_block_ids_with_load_errors build_connector_worker_meta""",
    )
    + behind(_BASE, "KVConnectorWorkerMetadata KVConnectorTransferResults.failed_recving")
    + behind(
        _REQUEST,
        """request_id block_hashes all_token_ids prompt_token_ids num_tokens num_prompt_tokens
        num_output_tokens kv_transfer_params lora_request prompt_embeds mm_features
        num_computed_tokens num_in_flight_tokens num_nans_in_logits status
        prefix_cache_hit_limit|skip_reading_prefix_cache""",
    )
    + behind(
        f"{_STEP}SchedulerOutput.",
        """num_scheduled_tokens scheduled_new_reqs scheduled_cached_reqs
        kv_connector_block_state preempted_req_ids""",
    )
    + behind(
        _STEP,
        """NewRequestData.req_id NewRequestData.num_computed_tokens CachedRequestData.req_ids
        CachedRequestData.num_computed_tokens KVConnectorBlockState.boundary_state_offloads""",
    )
    + behind(
        "vllm.v1.outputs:KVConnectorOutput.",
        "kv_connector_worker_meta finished_recving invalid_block_ids",
    )
    + behind("vllm.v1.core.kv_cache_manager:", "KVCacheBlocks.blocks")
    + behind(_UTILS, "resolve_kv_cache_block_sizes")
    + behind("vllm.distributed.parallel_state:", "get_tp_group get_pp_group get_pcp_group")
    + behind(
        "config.",
        """max_concurrent_batches num_speculative_tokens scheduler_config.max_num_batched_tokens
        cache_config.enable_prefix_caching compilation_config.static_forward_context
        model_config.is_prefix_caching_supported model_config.is_encoder_decoder
        parallel_config.distributed_executor_backend parallel_config.world_size
        parallel_config.decode_context_parallel_size parallel_config.pipeline_parallel_size
        model_config.is_multimodal_model model_config.dtype""",
    )
    + _IDENTITY
    + behind("caches.", "num_blocks kv_cache_groups prefix_cacheable_group_ids")
    + behind(
        "manager.",
        """reset_prefix_cache coordinator.single_type_managers block_pool.blocks block_pool.touch
        block_pool.free_blocks get_blocks allocate_slots block_pool.get_num_free_blocks
        block_pool.cached_block_hash_to_block""",
    )
    + behind("vllm.v1.core.sched.scheduler:Scheduler.", "pause_state running")
    + behind("block.", "block_id block_hash ref_cnt block_hash_num_tokens"),
    LOADS: behind(_REQUEST, "is_finished")
    + behind("scheduler.", "scheduler_config max_num_running_reqs failed_recving_kv_req_ids")
    + "manager.free",
    JUMPS: behind(
        "vllm.v1.core.sched.scheduler:Scheduler.",
        """_clip_prefill_chunk_end _plan_encoder_inputs _preempt_request schedule update_from_output
        collect_stats connector_prefix_cache_stats kv_holding_waiting prefill_chunk_alignment
        kv_checksum aux_output_connector parallel_config""",
    )
    + behind(_REQUEST, "is_prefill_chunk num_preemptions prefill_stats resumable")
    + behind(f"{_BASE}KVConnectorBase_V1.", "has_pending_block_frees")
    + behind(f"{_STEP}SchedulerOutput.", "has_pending_kv_transfers")
    + behind("vllm.v1.metrics.stats:", "PrefillStats.set PrefixCacheStats.hits_by_source")
    + behind("manager.", "enable_caching get_num_cached_tokens")
    + behind("manager.block_pool.", "get_new_blocks get_num_free_blocks cache_full_blocks")
    + behind("config.", "parallel_config.enable_fault_tolerance")
    + behind("config.", "scheduler_config.disable_chunked_mm_input model_config.is_mm_prefix_lm"),
    BY_LAYER: behind(f"{_BASE}KVConnectorBase_V1.", "wait_for_layer_load requires_kv_delivery")
    + behind(_CONTEXT, "is_forward_context_available get_forward_context")
    + behind(_CONTEXT, "ForwardContext.cudagraph_runtime_mode")
    + behind(f"{_STEP}SchedulerOutput.", "has_sync_kv_loads")
    + "manager.evict_blocks",
    _SIDE_PASS: behind(_CONTEXT, "set_forward_context")
    + "vllm.distributed.parallel_state:GroupCoordinator.cpu_group"
    + behind("vllm.config:", "set_current_vllm_config")
    + behind("vllm.v1.attention.backend:", "CommonAttentionMetadata")
    + behind("vllm.distributed.kv_transfer.kv_transfer_state:", "_KV_CONNECTOR_AGENT")
    + behind(
        "config.",
        """scheduler_config.max_num_seqs parallel_config.data_parallel_size model_config.runner_type
        model_config.max_model_len model_config.get_hidden_size model_config.get_vocab_size""",
    )
    + behind("scheduler.", "add_request finish_requests")
    + behind("vllm.v1.request:", "RequestStatus"),
    INPUTS: behind(_CONTEXT, "is_forward_context_available get_forward_context")
    + behind(f"{_CONTEXT}ForwardContext.", "slot_mapping skip_compiled"),
    DOCUMENTS: behind(_REQUEST, "cache_salt resumable _block_hasher update_block_hashes")
    + behind(_REQUEST, "prefill_stats num_preemptions")
    + behind("vllm.v1.core.sched.scheduler:Scheduler.", "connector_prefix_cache_stats")
    + behind("manager.block_pool.", "get_cached_block"),
    EVENTS: behind(f"{_BASE}KVConnectorBase_V1.", "take_events")
    + behind("vllm.distributed.kv_events:", "BlockStored BlockRemoved")
    + behind(_UTILS, "generate_block_hash_extra_keys maybe_convert_block_hash")
    + behind(_LORA, "adapter_id name")
    + "config.kv_events_config",
    CLAIMS: behind("manager.block_pool.", "get_new_blocks free_block_queue.iter_blocks_after")
    + behind(f"{_BASE}KVConnectorBase_V1.", "handle_preemptions")
    + "config.shutdown_timeout",
    MEDIA: _MEDIA,
    ADAPTERS: behind(_LORA, "lora_int_id lora_path")
    + behind("adapters.", "list_adapters _load_adapter"),
}
_TIERING = "vllm.v1.kv_offload.tiering.base:"
_TIER_NEEDS = {
    CACHE: behind("vllm.v1.kv_offload.base:", "get_offload_group_idx make_offload_key")
    + behind("vllm.v1.kv_offload.base:", "get_offload_block_hash")
    + behind("vllm.v1.kv_offload.base:ReqContext.", "req_id kv_transfer_params")
    + behind("vllm.v1.kv_offload.file_mapper:FileMapper.", "from_offloading_spec get_run_config")
    + behind(f"{_TIERING}TransferJob.", "keys req_context is_promotion chunk_ids|block_ids")
    + behind(f"{_TIERING}SecondaryTierManager.", "on_new_request on_schedule_end")
    + behind("tier.", "_primary_kv_view")
    + behind(
        "spec.", "blocks_per_chunk tokens_per_block tokens_per_hash config.groups config.model"
    )
    + _IDENTITY,
}


def restrict_untested_release(features: Features, log: logging.Logger, *, allowed: bool) -> None:
    """Leaves only plain loads and saves to a release that has not run, unless that is `allowed`."""
    import vllm

    installed = Release("vLLM", vllm.__version__, _TESTED_VERSIONS)
    features.turn_off(installed.why_restricted(allowed), *_OF_TESTED_RELEASES)
    installed.warn_of_override(allowed, log)


def probe(features: Features, **roots: Any) -> None:
    """For the connector. `roots`: the objects that this process has."""
    if release() < (0, 36):  # earlier ones have some of the names, with other meanings
        features.turn_off("it needs vLLM 0.36 or later", JUMPS, CLAIMS)
    features.probe("vLLM", _NEEDS, **roots)
    features.turn_off(features.off.get(LOADS, ""), *OF_LOADS, chosen=LOADS in features.chosen)
    features.turn_off(features.off.pop(_SIDE_PASS, ""), *OF_SIDE_PASS)


def probe_tier(features: Features, **roots: Any) -> None:
    features.probe("vLLM", _TIER_NEEDS, **roots)


def probe_media(features: Features, config: Any) -> None:
    """For the tier of a model that takes more than tokens."""
    features.probe("vLLM", {MEDIA: _MEDIA}, config=config)
