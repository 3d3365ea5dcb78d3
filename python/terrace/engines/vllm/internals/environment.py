"""vLLM's environment variables as settings. Each one counts, unless it is known to be harmless."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import types
from collections.abc import Callable, Mapping
from typing import Any

from terrace.engines.core.identity.settings import settings_of

_PREFIX = "VLLM_"
# Shell patterns for the names behind the prefix, by why they do not change the KV.
_HARMLESS = {
    "addresses, also those that Kubernetes sets for a service": """
        HOST PORT *_HOST *_IP *_PORT *_URL PORT_[0-9]* *_PORT_[0-9]* *SERVICE_PORT_* API_*""",
    "places of files": """
        *_ROOT *CACHE_DIR *_SO_PATH RPC_BASE_PATH NCCL_INCLUDE_PATH ASSETS_CACHE* MEDIA_CACHE*
        TUNED_CONFIG_FOLDER USE_MODELSCOPE MODEL_REDIRECT_PATH LORA_RESOLVER_* XLA_CACHE_PATH""",
    "the build and the image": """
        BUILD_* IMAGE_TAG VERSION DOCKER_* TARGET_DEVICE MAIN_CUDA_VERSION *PRECOMPILED*
        SKIP_VERSION_SUFFIX *CUDA_COMPATIBILITY* HAS_FLASHINFER_CUBIN""",
    "logs, statistics and checks": """
        *LOGGING* LOG_* *_LOG_* *USAGE_* DO_NOT_TRACK DEBUG_* *_DEBUG TRACE_FUNCTION *_PROFILING
        *_INTERVAL COMPUTE_NANS_IN_LOGITS RAISE_ON_LOGIT_NANS GPU_SYNC_CHECK SKIP_P2P_CHECK
        KV_EVENTS_* PROCESS_NAME_PREFIX""",
    "the API, its limits and the sampler; keys cover tokens and the tensors of media": """
        *TIMEOUT* HTTP_* SERVER_DEV_MODE *RUST_* USE_FASTOKENS CHAT_TEMPLATE_* *TOOL_* MEDIA_*
        MAX_MEDIA_* MAX_AUDIO_* MAX_IMAGE_* MAX_EMBED_* MAX_N_SEQUENCES MAX_COMPLETION_PROMPTS
        MAX_STOP_* MAX_TOKENIZE_TOKENS *BAD_WORDS* VIDEO_LOADER_BACKEND *SAMPLER* BEAM_* XGRAMMAR_*
        V1_USE_OUTLINES_CACHE V1_OUTPUT_PROC_CHUNK_SIZE ENABLE_*_API* GPT_OSS_HARMONY_*
        SYSTEM_START_DATE *PARSER* SKIP_MODEL_NAME_VALIDATION DISABLE_REQUEST_ID_RANDOMIZATION
        ALLOW_RUNTIME_LORA_UPDATING ALLOW_INSECURE_SERIALIZATION""",
    "processes, ranks and memory": """
        DP_* RAY_* USE_RAY_* DIST_IDENT ENABLE_V1_MULTIPROCESSING WORKER_MULTIPROC_METHOD MQ_*
        MSGPACK_* OBJECT_STORAGE_* KEEP_ALIVE_* USE_SPINLOOP_EXT ELASTIC_EP_* CPU_KVCACHE_SPACE
        CPU_OMP_* CPU_NUM_* CPU_CI_ENV *PIN_MEMORY WEIGHT_OFFLOADING_* FASTSAFETENSORS_*
        *WORKSPACE_* SPARSE_INDEXER_MAX_*_MB RANDOMIZE_DP_DUMMY_INPUTS USE_V2_MODEL_RUNNER
        OMP_* SNAPSHOT_* DEVICE_CONTROL_* CPU_SIM_MULTI_NUMA""",
    "other connectors, and collectives": """
        NIXL_* MOONCAKE_* P2P_* *KV_OFFLOAD* *NIC_PCIE_* NIC_SELECTION_VARS ALLREDUCE_USE_*
        FLASHINFER_ALLREDUCE_BACKEND DISABLE_PYNCCL USE_NCCL_SYMM_MEM DEEPEP_* DBO_* PP_TRANSPORT
        DISTRIBUTED_USE_SPLIT_GROUP MORIIO_*""",
    "compilation, and kernels that only round differently": """
        *COMPILE* *_AOT_* *CUDAGRAPH* *INDUCTOR* *WARMUP* *AUTOTUNE* USE_BYTECODE_HOOK USE_LAYERNAME
        ENABLE_STARTUP_PLAN *SHARED_EXPERTS_STREAM* MULTI_STREAM_* *DUAL_STREAM* LORA_DISABLE_PDL
        USE_DEEP_GEMM MOE_USE_DEEP_GEMM MOE_SKIP_PADDING MARLIN_USE_ATOMIC_ADD USE_TRITON_AWQ""",
    "the identity has their effect on the configuration or on the layout of the cache": """
        KV_CACHE_LAYOUT MLA_DISABLE ALLOW_LONG_MAX_MODEL_LEN""",
}
_IGNORED = " ".join(_PREFIX + pattern for pattern in " ".join(_HARMLESS.values()).split())
# vLLM's table has no default for this variable. On some CPUs, vLLM sets it to the one in effect.
_UNDECLARED_DEFAULTS = {"VLLM_SSM_CONV_STATE_LAYOUT": "SD"}

_Readers = Mapping[str, Callable[[], Any]]  # by the name of the variable


def changed_variables() -> dict[str, Any]:
    """The variables of this process that may change the KV and do not have vLLM's default. One that
    vLLM does not declare counts with its text, because models and plug-ins read such variables."""
    own = {
        name: text
        for name, text in os.environ.items()
        if name.startswith(_PREFIX) and text != _UNDECLARED_DEFAULTS.get(name)
    }
    changed: dict[str, Any] = settings_of(own, _IGNORED)
    if not changed:
        return changed
    actual = _readers_of(os.environ)
    defaults = _readers_of({})
    for name in changed.keys() & actual.keys():
        with contextlib.suppress(Exception):  # a variable that vLLM cannot read counts
            changed[name] = actual[name]()
            if changed[name] == defaults[name]():
                del changed[name]
    return dict(settings_of(changed, _IGNORED))


def _readers_of(environment: Mapping[str, str]) -> _Readers:
    """vLLM's own readers, from a copy of its module that sees this environment. Other threads read
    the real one, so that must not change. Empty: this release has no table of them."""
    spec = importlib.util.find_spec("vllm.envs")
    if spec is None or spec.loader is None:
        return {}
    module: Any = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    if "os" not in vars(module):
        return {}
    replaced = {"environ": environment, "getenv": environment.get}
    module.os = types.SimpleNamespace(**vars(os) | replaced)
    readers: _Readers = vars(module).get("environment_variables", {})
    return readers
