"""SGLang's environment variables as settings. Each one counts, unless it is known as harmless."""

from __future__ import annotations

import contextlib
import fnmatch
import os
from collections.abc import Mapping
from typing import Any

from terrace.engines.core.identity.settings import digest_of, settings_of
from terrace.engines.sglang.internals.running import RunningEngine

_PREFIXES = ("SGLANG_", "SGL_")
# What SGLang's models and kernels read without a prefix, and without its registry.
_UNPREFIXED = """
    AITER_* ASCEND_USE_* BIAS_PREP_ONLY CK_MOE DG_USE_FP8_COMBINE FLA_USE_FAST_OPS FLYDSL_FP8_*
    GDN_RECOMPUTE_* MINIMAX_NPU_* MUSE_* ROCM_QUICK_REDUCE_* TIMM_FUSED_ATTN VIDEO_MAX_PIXELS
    XHS_VIDEO_* *_FP4_QUANT_FAST_MATH
"""
# Shell patterns for the names without their prefix, by why they do not change the KV.
_HARMLESS = {
    "addresses and credentials, also those that Kubernetes sets for a service": """
        HOST PORT *_HOSTNAME *SERVICE_HOST *_IP *_NIC *_PORT *_PORT_BASE *_URL PORT_[0-9]*
        *_PORT_[0-9]* *SERVICE_PORT_* *API_KEY ZMQ_* GRPC_* DISTRIBUTED_INIT_METHOD_OVERRIDE""",
    "places of files, and the loading of the same weights": """
        *_DIR *_CONFIG_PATH *_SO_PATH *_STATS_PATH MODEL MODEL_PATH WEIGHT_CACHE_* HF_*
        USE_MODELSCOPE SORT_WEIGHT_FILES PREFETCH_BLOCK_SIZE_MB ENABLE_WEIGHT_PAGE_CACHE_PREFETCH
        DISABLED_MODEL_ARCHS""",
    "the build and the image": """
        BUILD_* IMAGE_TAG VERSION *_VERSION GIT_COMMIT IS_IN_CI* IS_H200 *_VERSION_CHECK
        DISABLE_CUDNN_CHECK USE_CPU_ENGINE USE_ROCM700A MOE_PADDING ROCM_FUSED_DECODE_MLA""",
    "logs, statistics and checks": """
        LOG_* LOGGING_* *_LOG *_LOG_LEVEL *_DEBUG DEBUG_MEMORY_POOL DEBUG_SYMM_MEM DUMP_* TRACE_*
        *_TRACE *_TRACE_LEVEL OTLP_* *PROFIL* *NVTX* *METRICS* RECORD_STEP_TIME *COREDUMP* PYSPY_*
        CRASH_ON_* *_INTERVAL *_INTERVAL_S *_INTERVAL_SEC ENABLE_*_CHECK ENABLE_*_CHECKER
        *_MEM_CHECK_* *INBALANCE_CHECK SKIP_P2P_CHECK INVARIANT_CHECK CHECK_KV_PAGE_INVARIANTS
        ENABLE_ASYNC_ASSERT DETECT_SLOW_RANK EXPOSE_OWN_ENV_VARS CACHE_HIT_RATE_* ROLE_NAMESPACES*
        EXPERT_LOCATION_UPDATER_*""",
    "the API, its limits and the sampler; keys cover the tokens": """
        *TIMEOUT* *HEALTH* *HTTP_* ENABLE_REQUEST_* USAGE_* DISABLE_OPENAPI_DOC OLLAMA_* EXA_*
        RUST_* TOOL_* *_TOOLS *GRAMMAR* *TOKENIZER* PARALLEL_PROMPT_ENCODE* *THINK* *LOGPROB*
        *_REASONING_EFFORT MAX_NEW_TOKENS_LIMIT SYNC_TOKEN_IDS_ACROSS_TP MM_LOAD_MAX_RETRIES
        WEB_SEARCH_* MM_QUEUE_*""",
    "processes, ranks, scheduling and memory": """
        RUN_ID DP_RANK IS_FIRST_RANK_ON_NODE BLOCK_NONZERO_RANK_CHILDREN ONE_VISIBLE_DEVICE_* RAY_*
        ASCEND_NPU_PHY_ID *_WORKERS *_THREADS CPU_OMP_* SET_CPU_AFFINITY *NUMA_* DISABLE_THP
        HUGEPAGE_* USE_PICKLE_IPC USE_MESSAGE_QUEUE_* LOAD_SNAPSHOT_* FORCE_SHUTDOWN *SCHEDULER_*
        *NEW_TOKEN_RATIO* *RETRACT* CLIP_MAX_NEW_* PREFILL_DELAYER_* DYNAMIC_CHUNKING_*
        *WAITING_PREFIX_* DISABLE_OVERLAP_* ENABLE_OVERLAP_* *WORKSPACE_* *_SIZE_MB *_CACHE_MB
        SYMM_MEM_* UNIFIED_RADIX_TREE_* MEMORY_SAVER_* OPT_FREEZE_ENV_READS
        ENABLE_CUDA_GRAPH_DEDUP ENABLE_GRAPH_POOL_* ENABLE_POST_CAPTURE_KV_SIZING
        OPT_UNIFIED_CACHE_FREE_OUT_OF_WINDOW_SLOTS WAITING_QUEUE_*""",
    "other caches, transfers and collectives": """
        HICACHE_* DISAGG* ENABLE_DISAGG_* MOONCAKE_[!E]* MOONCAKE_ENABLE_* NIXL_KV_*
        *FAILED_SESSION_* NCCL_* *CUSTOM_ALL_REDUCE* *_TOKENS_PER_RANK *_NUM_SMS CUSTOM_MEM_POOL""",
    "compilation": "JIT_* DG_USE_NVRTC *COMPILE* *WARMUP* *AUTOTUNE* ENABLE_JIT_DEEPGEMM",
    "kernels that SGLang itself selects for a model or a device": """
        CHUNKED_PREFIX_CACHE_THRESHOLD DSA_FUSE_TOPK EAGER_INPUT_NO_COPY FLASHINFER_USE_PAGED
        FLASHINFER_MOE_FUSED_FINALIZE FP8_PAGED_MQA_LOGITS_TORCH K3_RADIX4_TOPK MORI_EP_V2
        MUSE_SPARK_HOPPER_KERNELS OPT_DEEPGEMM_HC_PRENORM OPT_FLASHMLA_SPARSE_PREFILL
        OPT_FP8_WO_A_GEMM OPT_USE_MULTI_STREAM_OVERLAP OPT_USE_TILELANG_* OPT_USE_TOPK_V2
        ROCM_QUICK_ALL_REDUCE_JIT SAIL_DEEPGEMM_DENSE SAIL_DEEPGEMM_MOE SPEC_TP_SYNC
        USE_AITER_MOE_GU_ITLV USE_ROCM_AITER_ROPE_BACKEND AITER_CONFIG_* AITER_CUSTOM_AR_*
        OPT_CUDA_GRAPH_FILL_FAST_PATH AITER_FLYDSL_EP_NO_FAKE_EXPERT SAIL_PLA""",
    "the identity has the option that they permit": "ALLOW_OVERWRITE_LONGER_CONTEXT_LEN",
}
_IGNORED = " ".join(
    prefix + pattern
    for pattern in " ".join(_HARMLESS.values()).split()
    for prefix in ("", *_PREFIXES)
)
_OF_STATE_LAYERS = " SGLANG_MAMBA_*"


def changed_variables(options: Mapping[str, Any]) -> dict[str, str]:
    """The variables that may change the KV and do not have SGLang's default. Each has the digest of
    its value, which may be a secret. `options`: SGLang's."""
    from sglang.srt.environ import envs

    engine = RunningEngine()
    own = {name: text for name, text in os.environ.items() if _is_sglangs(name, envs)}
    values = settings_of(own, _IGNORED + ("" if engine.has_state_layers() else _OF_STATE_LAYERS))
    # SGLang sets these from what the identity has already.
    derived = {
        "SGLANG_MAMBA_SSM_DTYPE": options.get("mamba_ssm_dtype"),
        "SGLANG_ENABLE_DETERMINISTIC_INFERENCE": options.get("enable_deterministic_inference"),
        "SGLANG_DSA_PREFILL_DENSE_ATTN_KV_LEN_THRESHOLD": engine.model_setting("index_topk"),
    }
    for name in list(values):
        # A variable that the registry lacks or cannot read counts with its text.
        with contextlib.suppress(Exception):
            field = getattr(envs, name)
            values[name] = field.get()
            default = field.default() if callable(field.default) else field.default
            if values[name] == (derived.get(name) or default):
                del values[name]
    return {name: digest_of(value) for name, value in settings_of(values, _IGNORED).items()}


def _is_sglangs(name: str, registry: Any) -> bool:
    if name.startswith(_PREFIXES) or (name.isupper() and hasattr(registry, name)):
        return True
    return any(fnmatch.fnmatchcase(name, pattern) for pattern in _UNPREFIXED.split())
