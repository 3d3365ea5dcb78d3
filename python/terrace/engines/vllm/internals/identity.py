"""What decides the KV of a vLLM, for its connector and its secondary tier."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from terrace.engines.core.identity.checkpoint import Checkpoint, UnknownCheckpoint
from terrace.engines.core.identity.settings import settings_of, without
from terrace.engines.vllm.internals.environment import changed_variables

if TYPE_CHECKING:
    from vllm.config import VllmConfig

# Line by line: whole sections; where things are, and secrets; the API and the sampler; sizes of
# memory; loading; this process and its place; the same settings again. The list is frozen, because
# it decides the names of the namespaces that Terrace wrote to before it had _ALSO_IGNORED.
_IGNORED = """
    scheduler_config compilation_config offload_config observability_config logging_config
    profiler_config kv_transfer_config *_events_config ec_*_config weight_transfer_config
    structured_outputs_config reasoning_config watermark_config watchdog_config
    fault_tolerance_config
    model model_weights tokenizer* hf_config_path download_dir hf_token allowed_*media* revision
    served_model_name *generation_config *logprobs* logits_processors skip_tokenizer_init seed
    gpu_memory_utilization num_?pu_blocks* kv_cache_memory_bytes kv_cache_size_tokens max_*loras
    kv_cache_max_concurrency kv_offloading_* mm_processor_cache_* mm_shm_* *sleep* user_specified_*
    safetensors_* use_tqdm_on_load max_parallel_loading_workers enforce_eager optimization_level
    instance_id rank device node_rank data_parallel_* *master_* *_port _api_process_* *_timeout*
    *numa_bind* ray_* placement_group assigned_physical_gpu_ids distributed_executor_backend
    hf_overrides hf_text_config target_*_config quant_config
"""
# Line by line: what vLLM derives from eager mode, the optimization level, async scheduling and the
# size of the cache; data and expert parallelism; collectives; kernels that only round differently;
# what vLLM's own cache keeps; the API and the sampler; loading; sizes of adapters.
_ALSO_IGNORED = """
    enable_*warmup enable_*autotune ir_op_priority disable_nccl_* enable_extensible_kv_cache
    _*_resolved
    elastic_ep_* enable_elastic_ep enable_expert_parallel *eplb* expert_placement_strategy dp_sync_*
    *all2all_backend* disable_custom_all_reduce *dbo* ubatch_size nnodes enable_fault_tolerance
    moe_backend linear_backend flash_attn_* flex_attn_* *_for_cuda_graph use_trtllm_attention
    mla_prefill_backend disable_cascade_attn performance_mode
    enable_prefix_caching prefix_cache_retention_interval enable_cumem_allocator
    renderer_num_workers io_processor_plugin enable_prompt_embeds return_sampling_mask
    use_fp64_gumbel
    release_weight_page_cache pt_load_map_location shuffle_safetensors_files
    max_lora_rank max_expert_lora_rank fully_sharded_loras specialize_active_lora
"""
# Loaders that read the files of the model's folder, and nothing else.
_FILE_LOADERS = ("auto", "hf", "safetensors", "fastsafetensors", "instanttensor", "pt", "mistral")
# Other kinds of RoPE choose their frequencies by max_model_len.
_FIXED_ROPES = {"default", "linear", "llama3", "yarn", "deepseek_yarn", "mrope", "proportional"}
_DRAFTS_WITHOUT_KV = ("ngram", "ngram_gpu", "suffix")
# The tensor-parallel size, what vLLM derives from it, and what a worker sets in the scheduler's
# configuration if both share a process.
OF_RANKS = (
    "*tensor_parallel_size", "world_size", "*page_size_padded", "hash_block_size",
    "cache_hit_alignment_tokens",
)  # fmt: skip


def release() -> tuple[int, ...]:
    """The minor release, which may order bytes differently."""
    return tuple(int(part) if part.isdigit() else 0 for part in _release())


def _release() -> list[str]:
    import vllm

    return list(vllm.__version__.split(".")[:2])


def model_name(config: VllmConfig) -> str:
    """As the user has named it: the last part of its path."""
    return os.path.basename(str(config.model_config.model).rstrip("/"))


def model_type(config: VllmConfig) -> str:
    """A name that is equal for all copies of a model, such as "llama"."""
    return str(
        getattr(getattr(config.model_config, "hf_config", None), "model_type", "") or "model"
    )


def lookahead_tokens(config: VllmConfig) -> int:
    """The tokens behind a block that its hash covers: a draft model's KV depends on them."""
    return int(getattr(config, "num_hash_lookahead_tokens", 0))


def former_settings(config: VllmConfig) -> dict[str, Any]:
    """Those of the former identity, under which engines still read."""
    return {**settings_of(config, _IGNORED), **_environment(), **_order_of_bytes(config)}


def vllm_settings(config: VllmConfig, ignored: Sequence[str] = ()) -> dict[str, Any]:
    """The configuration in effect, without what does not change the KV of this model. `ignored`:
    the option ignore_options."""
    settings = settings_of(config, f"{_IGNORED} {_ALSO_IGNORED}")
    model, cache = settings.get("model_config", {}), settings.get("cache_config", {})
    if cache.get("cache_dtype") == "auto":
        cache["cache_dtype"] = str(model.get("dtype")).removeprefix("torch.")
    elif cache.get("cache_dtype") == "fp8":
        cache["cache_dtype"] = "fp8_e4m3"
    if settings.get("load_config", {}).get("load_format") in _FILE_LOADERS:
        settings["load_config"]["load_format"] = "files"
    if (settings.get("speculative_config") or {}).get("method") in _DRAFTS_WITHOUT_KV:
        settings["speculative_config"] = None
    settings["lora_config"] = _adapter_settings(config, settings.get("lora_config"))
    harmless = []
    if set(_values(settings, "rope_type")) <= _FIXED_ROPES:
        harmless += ["max_model_len", "*_max_model_len"]
    if not any(_values(settings, "auto_map")):  # the model has no code of its own
        harmless.append("trust_remote_code")
    settings = without(settings, [*harmless, *ignored])
    return {**settings, **_environment(ignored), **_order_of_bytes(config)}


def _environment(ignored: Sequence[str] = ()) -> dict[str, Any]:
    """A default environment adds no field, so it keeps the namespaces of earlier releases."""
    settings: dict[str, Any] = without({"environment": changed_variables()}, ignored)
    return settings if settings.get("environment") else {}


def _order_of_bytes(config: VllmConfig) -> dict[str, Any]:
    """One backend orders the scales of NVFP4 differently for each generation of GPUs."""
    kind = getattr(getattr(config, "cache_config", None), "cache_dtype", "")
    if "nvfp4" not in str(kind):
        return {"release": _release()}
    from vllm.platforms import current_platform

    generation = getattr(current_platform.get_device_capability(), "major", None)
    return {"release": _release(), "GPU generation": generation}


def _values(settings: Any, name: str) -> Iterator[Any]:
    """Of all fields with this name, at any depth."""
    for key, value in settings.items() if isinstance(settings, dict) else ():
        yield from [value] if key == name else _values(value, name)


def _adapter_settings(config: VllmConfig, settings: dict[str, Any] | None) -> dict[str, Any] | None:
    """Those that are not the defaults. So an engine with adapters shares the base model's KV."""
    if settings is None:
        return None
    defaults = {field.name: _default(field) for field in dataclasses.fields(config.lora_config)}
    defaults["lora_dtype"] = str(config.model_config.dtype)
    return {name: value for name, value in settings.items() if value != defaults.get(name)} or None


def _default(field: dataclasses.Field[Any]) -> Any:
    return getattr(field.default, "default", field.default)  # pydantic wraps some


def vllm_weights(config: VllmConfig) -> list[str]:
    """The digests of the checkpoints of the model and its draft model. UnknownCheckpoint: the files
    on this machine do not tell which weights the engine has."""
    loader = str(config.load_config.load_format)
    if loader not in _FILE_LOADERS or config.model_config.model_weights:
        raise UnknownCheckpoint(f"the weights are not read from files here (load format {loader})")
    draft = getattr(config.speculative_config, "draft_model_config", None)
    models = {
        (str(model.model), model.revision): None
        for model in (config.model_config, draft)
        if model is not None
    }
    digests = []
    for name, revision in models:
        checkpoint = Checkpoint.find(name, revision)
        digests.append(checkpoint.digest())
        # vLLM names an instance by the time at which it was configured, before it read any weights.
        if config.instance_id.isdigit() and checkpoint.changed_since(int(config.instance_id)):
            raise UnknownCheckpoint(f"the files of {name} have changed since the engine's start")
    return digests
