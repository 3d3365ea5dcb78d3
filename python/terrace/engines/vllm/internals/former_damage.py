"""The models whose stored KV may be wrong, because earlier releases of Terrace ran side passes for
them by default. The rules are frozen: they decide the names of namespaces.

They use only what is equal in all engines of one identity. An uncompiled engine was not damaged
itself, but it shares the KV of compiled ones.
"""

from __future__ import annotations

from terrace.engines.vllm.internals.identity import model_type
from terrace.engines.vllm.internals.worker import Worker


def by_release_3(worker: Worker) -> bool:
    """Whether 0.3.0 may have stored wrong KV for this engine."""
    model, parallel = worker.config.model_config, worker.config.parallel_config
    had_no_passes = (
        parallel.pipeline_parallel_size > 1
        or any(group.position.context_ranks > 1 for group in worker.groups)
        or (model.is_multimodal_model and model_type(worker.config) != "gemma3")
        or len(worker.groups) < len(worker.caches.kv_cache_groups)
        or any(worker.layer(name) is None for group in worker.groups for name in group.layers)
    )
    return not had_no_passes and (_casts_rope_table(worker) or bool(worker.own_model_state()))


def by_release_2(worker: Worker) -> bool:
    """The same for 0.2.0, which had side passes for fewer engines."""
    if len(worker.groups) > 1 or worker.config.speculative_config is not None:
        return False
    layers = filter(None, map(worker.layer, worker.groups[0].layers))
    return by_release_3(worker) and not any(layer.latent for layer in layers)


def _casts_rope_table(worker: Worker) -> bool:
    """Uncompiled RoPE replaces a table that has another type than the model. The module's `dtype`
    is the type with which the table was made."""
    dtype = worker.config.model_config.dtype
    return model_type(worker.config) == "gpt_oss" or any(
        getattr(module, "dtype", module.cos_sin_cache.dtype) != dtype
        for model in worker.models
        for module in model.modules()
        if getattr(module, "cos_sin_cache", None) is not None
    )
