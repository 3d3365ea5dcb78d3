"""Every hook of vLLM's connector interface is implemented, or declined for a reason."""

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm.connector import TerraceConnector
from terrace.engines.vllm.internals import interface

IMPLEMENTED = """requires_kv_delivery supports_transfer_polling get_required_kvcache_layout
    bind_kv_cache_manager set_xfer_handshake_metadata_pp_aware on_new_request may_load_async
    get_num_new_matched_tokens update_state_after_alloc get_external_cache_hit_sources
    build_connector_meta update_connector_output request_finished request_finished_all_groups
    take_events has_pending_push_work has_pending_block_frees reset_cache register_kv_caches
    unregister_kv_caches bind_connector_metadata start_load_kv wait_for_layer_load save_kv_layer
    wait_for_save get_transfer_results get_block_ids_with_load_errors build_connector_worker_meta
    get_kv_connector_stats build_kv_connector_stats build_prom_metrics shutdown
    supports_divergent_local_hybrid_hits handle_preemptions"""
DECLINED = {
    "the default is right": """role kv_cache_access has_unordered_loads supports_sleep_mode
        supports_lookahead_block_hashes get_loaded_kv_cache_group_ids get_finished_count
        get_loaded_kv_cache_group_ids_for_prefix clear_connector_metadata has_connector_metadata""",
    "a newer hook replaces it": "get_finished bind_gpu_block_pool",
    "the workers' first message does this, also in a MultiConnector": """get_handshake_metadata
        set_xfer_handshake_metadata""",
    "saves hold their blocks until the device has read them": """finish_forward
        register_finished_partial_tail""",
    "the library copies through its own rings, and keeps no state of the cache": """
        get_mem_pool_context set_host_xfer_buffer_ops on_kv_cache_ready restore_kv_caches
        reset_capture_state""",
    "a load by layer waits for all layers before a full graph": "requires_piecewise_for_cudagraph",
    "the scheduler publishes the events": "get_kv_connector_kv_cache_events",
    "handovers load partial blocks, and extra passes write KV": "only_restores_canonical_kv",
    "a hit has all groups, and begins at the end of vLLM's own hit": """supports_load_range
        load_range_alignment update_state_after_alloc_for_range get_loadable_window_group_ids
        requests_sliding_window_replay""",
    "connections and shared memory do not survive a process checkpoint": """supports_checkpoint
        checkpoint_prepare checkpoint_restore""",
}


def public(*classes):
    return {name for each in classes for name in vars(each) if not name.startswith("_")}


def test_each_hook_is_implemented_or_declined():
    implemented, declined = set(IMPLEMENTED.split()), set(" ".join(DECLINED.values()).split())
    assert public(TerraceConnector) == implemented
    assert not implemented & declined
    assert public(interface.Connector, interface.SupportsGroups) - implemented - declined == set()
