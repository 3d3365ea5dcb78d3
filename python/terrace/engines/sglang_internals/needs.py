"""The features of the adapter, and the names in SGLang that each one needs."""

from __future__ import annotations

from typing import Any

from terrace.engines.features import CACHE, Features, behind

CODED = "hot and cold parts"
SAMPLES = "the check of the weights' contents"
OTHER_RANKS = "the notice of updates on other ranks"
RUNS = "runs of pages"
OF_ADAPTER = (CODED, SAMPLES, OTHER_RANKS, RUNS)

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


def probe(features: Features, **roots: Any) -> None:
    features.probe("SGLang", _NEEDS, **roots)
