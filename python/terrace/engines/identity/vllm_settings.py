"""What decides the KV of a vLLM, for its connector and its secondary tier."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from terrace.engines.identity.checkpoint import Checkpoint, UnknownCheckpoint
from terrace.engines.identity.settings import settings_of

if TYPE_CHECKING:
    from vllm.config import VllmConfig

# Line by line: whole sections; where things are, and secrets; the API and the sampler; sizes of
# memory; loading; this process and its place; the same settings again.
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
# Loaders that read the files of the model's folder, and nothing else.
_FILE_LOADERS = ("auto", "hf", "safetensors", "fastsafetensors", "instanttensor", "pt", "mistral")


def vllm_settings(config: VllmConfig) -> dict[str, Any]:
    """The configuration in effect, with the minor release, which may order bytes differently."""
    import vllm

    return {**settings_of(config, _IGNORED), "release": vllm.__version__.split(".")[:2]}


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
