"""The features of the adapter, and the names in SGLang that each one needs."""

from __future__ import annotations

from typing import Any

import sglang

from terrace.engines.core.features import CACHE, Features, behind
from terrace.engines.core.releases import Release

# tools/check-engines runs the newest one, and tools/check-long the others.
_TESTED_VERSIONS = ("0.5.23", "1.0.1", "1.0.2")

CODED = "hot and cold parts"
SAMPLES = "the check of the weights' contents"
UPDATES = "the notice of SGLang's weight updates"
ACCEPTED_STEPS = "the check that SGLang has accepted a step"
RUNS = "runs of pages"
BACKGROUND_LOADS = "loads beside the batch"
BY_LAYER = "loads by layer"
CLAIMS = "claims of cached prompts"
BACKGROUND_SAVES = "saves in the background"
OF_ADAPTER = (CODED, SAMPLES, UPDATES, ACCEPTED_STEPS)
OF_LINKER = (SAMPLES, UPDATES, RUNS, CLAIMS)  # and one way to load

_STORAGE = "sglang.srt.mem_cache.hicache_storage:"
_NEEDS = {
    CACHE: behind(
        _STORAGE,
        """PoolName.MAMBA PoolHitPolicy.ALL_PAGES PoolHitPolicy.TRAILING_PAGES
        PoolTransfer.name PoolTransfer.keys PoolTransfer.host_indices PoolTransfer.hit_policy
        PoolTransferResult.restorable_prefix_pages""",
    )
    + behind("sglang.srt.arg_groups.arg_utils:", "namespace_of")
    + behind("sglang.srt.runtime_context:", "get_context")
    + behind(
        "config.",
        """tp_rank tp_size pp_rank pp_size attn_cp_rank attn_cp_size is_rank_replicated|is_mla_model
        model_name""",
    )
    + behind(
        "pool.", "start_layer end_layer dtype layout page_size size_per_token get_page_buffer_meta"
    ),
    CODED: behind("pool.", "kv_buffer layer_num page_num"),
    SAMPLES: "pool.clear",
}
_OF_LINKER = (
    behind(_STORAGE, "PoolTransfer.name PoolTransfer.keys PoolTransfer.device_indices")
    + behind(
        "sglang.srt.mem_cache.",
        """radix_cache:RadixKey.from_req utils:get_storage_hash_str
        base_prefix_cache:MatchResult.last_device_node
        unified_cache.components:LinkerTransferPhase.LOOKUP
        unified_cache.components:ComponentType.FULL
        unified_cache.unified_cache_linker:UnifiedCacheLinkerWrapper.publish_inserted_kv
        base_prefix_cache:MatchResult.device_prefix_len""",
    )
    + behind("sglang.srt.managers.req:Req.", "rid origin_input_ids output_ids")
    + behind(
        "tree.",
        """components path_device_indices _all_reduce_attn_groups tree_core.is_eagle
        tree_core.get_hash_values tree_core.get_prefix_hash_values tree_core.collect_path_info
        tree_core.mark_external_cache_stored_path""",
    )
    + behind("params.", "page_size attn_tp_cache_group tp_cache_group attn_cp_rank attn_cp_size")
)
# The scheduler creates its queues and batches after the linker, so no probe can see those fields.
_OF_SAVES = behind(
    "sglang.srt.managers.",
    """scheduler:Scheduler.request_lists req:Req.finished req:Req.finished_reason
    schedule_batch:ScheduleBatch.forward_iter schedule_batch:ScheduleBatch.batch_is_full
    schedule_batch:ScheduleBatch.new_tokens_required_next_decode
    scheduler_components.inflight_steps:InflightStep.batch
    scheduler_components.pool_stats_observer:PoolStats.full_available_size
    scheduler_components.pool_stats_observer:PoolStats.full_evictable_size
    scheduler_components.pool_stats_observer:PoolStats.windows""",
)
_OF_QUEUE = (
    behind(
        "tree.",
        """check_hicache_events check_prefetch_progress disable lock unlock window_slots page_size
        session.will_lend_record""",
    )
    + behind("scheduler.", "_prefetch_kvcache _process_input_request get_max_running_requests")
    + behind(
        "sglang.srt.",
        """mem_cache.unified_cache.unified_cache_linker:UnifiedCacheLinkerWrapper.prefetch
        mem_cache.unified_cache.unified_cache_linker:UnifiedCacheLinkerWrapper.prefetches
        mem_cache.unified_cache.unified_cache_linker:UnifiedCacheLinkerWrapper.pending_publications
        session.streaming_session:is_virtual_node
        managers.schedule_batch:ScheduleBatch.extend_lens
        managers.schedule_batch:ScheduleBatch.prefix_lens
        managers.scheduler_components.pool_stats_observer:PoolStats.mamba_available_size
        mem_cache.common:storage_prefetch_end environ:envs.SGLANG_CLIP_MAX_NEW_TOKENS_ESTIMATION""",
    )
    + behind(
        "sglang.srt.managers.scheduler_components.",
        "decode_token_estimator:DecodeTokenEstimator.new_token_ratio"
        "|new_token_ratio_tracker:NewTokenRatioTracker.current",
    )
    + behind(
        "sglang.srt.managers.req:Req.",
        """init_next_round_input _compute_max_prefix_len cache_request_handle last_node seqlen
        positional_embed_overrides sampling_params""",
    )
)
_OF_EVICTIONS = behind(
    "tree.",
    """evict _evict_device_leaf match_prefix tree_core.get_parent_node_id
    tree_core.match_full_device_prefix""",
) + behind(
    "sglang.srt.",
    """mem_cache.base_prefix_cache:EvictParams.window_num_tokens
    mem_cache.base_prefix_cache:MatchPrefixParams
    mem_cache.unified_cache.unified_tree_core_interface:TreePathNodeInfo.num_children
    managers.scheduler_components.pool_stats_observer:PoolStats.full_capacity
    managers.scheduler_components.pool_stats_observer:PoolStats.mamba_capacity
    managers.scheduler_components.pool_stats_observer:WindowPoolStats.sub_pool""",
)
_OF_RETRACTION = (
    "tree.mark_failed_linker_loads scheduler.is_generation scheduler.still_in_batch"
    + behind(
        "sglang.srt.managers.",
        """scheduler_components.request_list:move req_types:FINISH_ABORT
        scheduler_components.request_retirer:RequestRetirer.retract""",
    )
    + behind(
        "sglang.srt.managers.req:Req.",
        """session beam_group grammar input_embeds kv owner_list finished_reason finished_output
        retracted_stain cached_tokens""",
    )
)


def release() -> Release:
    return Release("SGLang", sglang.__version__, _TESTED_VERSIONS)


def probe(features: Features, **roots: Any) -> None:
    features.probe("SGLang", _NEEDS, **roots)


def missing_for_linker(**roots: Any) -> str:
    """Which name SGLang lacks, as a reason. Empty: none."""
    return _missing(_OF_LINKER, roots)


def missing_for_saves() -> str:
    return _missing(_OF_SAVES, {})


def missing_for_queue(**roots: Any) -> str:
    return _missing(_OF_QUEUE, roots)


def missing_for_evictions(**roots: Any) -> str:
    return _missing(_OF_EVICTIONS, roots)


def missing_for_retraction(**roots: Any) -> str:
    return _missing(_OF_RETRACTION, roots)


def _missing(names: str, roots: dict[str, Any]) -> str:
    features = Features()
    features.probe("SGLang", {CACHE: names}, **roots)
    return features.why_off(CACHE)
