"""The meaning of each metric that an adapter exports as ENGINE:terrace_NAME."""

COUNTERS = {
    "lookups": "Requests for which the engine asked the nodes what is stored.",
    "lookups_failed": "Lookups without an answer in time: the engine computed the prompt.",
    "blocks_loaded": "KV blocks loaded from the nodes.",
    "blocks_load_failed": "KV blocks that were found but did not arrive: the engine computed them.",
    "unexpected_errors": "Errors in the adapter that became misses. The engine's log has them.",
    "requests_without_content_keys": "Requests that were cached only in part, because no key could "
    "name the content of an input such as an image. The engine's log says why.",
    "requests_with_nans": "Requests that stopped saving, because vLLM found NaN in their logits.",
    "bytes_loaded": "Bytes of KV loaded from the nodes.",
    "load_seconds": "Time that requests waited for their blocks, added up.",
    "prefill_seconds_saved": "Time that the engine would have taken to compute the loaded tokens, "
    "at the speed that it has measured.",
    "tokens_not_worth_loading": "Stored tokens that the engine computed, because loading takes "
    "longer.",
    "loads_plain": "Loads for whose end a request waited.",
    "loads_by_layer": "Loads for which each layer of the request's first step waited.",
    "loads_with_jump": "Loads of a prompt's back while the engine computed its front.",
    "loads_late": "Loads that missed their deadline, or that the computed front overtook.",
    "loads_shared": "Times that a request waited for another request's load of its prefix.",
    "blocks_prefetched": "KV blocks of waiting requests that the nodes were to bring to DRAM.",
    "prefetch_waits": "Requests that let later ones pass while a slow disk read their hits.",
    "splits_without_blocks": "Loads with a jump that lacked free blocks for some of their tokens.",
    "blocks_saved": "KV blocks stored on the nodes, also those that were there already.",
    "blocks_save_failed": "KV blocks that a node did not take.",
    "blocks_save_dropped": "KV blocks not stored at once because staging_mib or a node was full.",
    "blocks_save_repeated": "Dropped KV blocks that the engine sent again.",
    "blocks_save_abandoned": "KV blocks that were dropped three times, or that vLLM evicted or "
    "reset while they waited for room in staging_mib.",
    "prompts_claimed": "Prompts that a full node may evict first, because the engine has them.",
    "blocks_second_save": "Claimed KV blocks that the engine sent again.",
    "blocks_second_save_late": "Claimed KV blocks that the engine evicted or reset, and whose "
    "second save came too late or failed.",
    "second_save_waits": "Requests that waited for the second save of their prefix.",
    "bytes_saved": "Bytes of KV sent to the nodes.",
    "bytes_gpu_direct": "Bytes of KV that RDMA moved to or from the GPU's memory directly.",
    "device_fallbacks": "Fast paths of the GPU that a worker cannot take. The engine's log and "
    "`terrace doctor --hardware` say why.",
    "blocks_announced": "KV blocks of the host's nodes that the engine announced to routers.",
    "blocks_withdrawn": "KV blocks whose announcement the engine withdrew.",
    "handovers": "Requests for which the engine waited for the blocks of a prefill engine.",
    "handovers_incomplete": "Handovers with blocks that came too late: the engine computed them.",
    "handovers_of_other_identity": "Handovers whose prefill engine shares no KV with this engine.",
    "handover_seconds": "Time from the arrival of a request to the end of its handover, added up.",
    "blocks_saved_as_parts": "Saved blocks that the engine encoded as a hot and a cold part.",
    "blocks_loaded_from_parts": "Loaded blocks that the engine decoded exactly from both parts.",
    "blocks_loaded_hot": "Loaded blocks that the engine decoded from their hot part alone.",
    "cold_parts_missing": "Cold parts that were evicted before their load, or that a `hot` load "
    "left on a disk.",
    "cold_parts_foreign": "Cold parts that were truncated or did not match their hot part.",
    "tokens_computed_beside_loads": "Tokens that the engine computed while the rest of their "
    "prompt was loaded.",
    "blocks_loaded_as_inputs": "Loaded blocks whose K and V the engine computed from layer inputs.",
    "blocks_saved_as_inputs": "Blocks whose layer inputs were sent to the nodes beside their KV.",
    "document_tokens_loaded": "Tokens of documents loaded from the nodes.",
    "document_tokens_repaired": "Tokens of moved documents that the engine computed again.",
    "document_tokens_computed": "Tokens of documents that were missing or late.",
    "documents_saved": "Documents stored on the nodes.",
    "documents_generated": "Documents of waiting requests that a generator computed.",
    "documents_not_generated": "Documents of waiting requests that a generator failed to store. "
    "The engine's log says why.",
    "document_requests_refused": "Requests that named documents and got an exact answer instead. "
    "Their response says why.",
}
# These have the label `tier`.
TIER_COUNTERS = {
    "tokens_loaded": "Tokens of prefixes that the engine loaded instead of computing them, by the "
    "fastest tier that had them at the lookup.",
}
GAUGES = {
    "nodes_known": "Nodes in the engine's cluster view, or else its endpoints.",
    "nodes_up": "Nodes with which the engine has a session.",
}
