"""What decides the KV of an SGLang."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import sglang

from terrace.engines.core.engine_store import warn_of_unknown_weights
from terrace.engines.core.identity.checkpoint import Checkpoint, UnknownCheckpoint
from terrace.engines.core.identity.settings import settings_of, without
from terrace.engines.sglang.internals.environment import changed_variables
from terrace.engines.sglang.internals.running import RunningEngine

# SGLang's groups of options that do not change the KV, or that the adapter describes itself.
_IGNORED_GROUPS = (
    "serving", "observability", "schedule", "memory", "disagg", "device", "parallel", "exec.graph",
)  # fmt: skip
_COUNTED = ("hicache_mamba_dtype",)  # of those groups; it rounds the states that HiCache stores
_IGNORED = """
    model_path *draft_model_path *revision download_dir lora_paths max_lo* watermark_*
    weight_loader_* remote_instance_* *_port weight_cache_* *_device allowed_media_domains
    *_worker_num *_record_path mm_feature_shm_budget_mb mm_decode_slots
    mm_preprocess_cache_admission
"""
_FILE_LOADERS = ("auto", "pt", "safetensors", "fastsafetensors", "mistral")
_LOADERS_WITHOUT_FILES = ("dummy", "remote_instance")
# An update from disk replaces these, but the model keeps the configuration of its first files.
_OF_LAUNCH = ("model_path", "load_format")


def all_options() -> dict[str, Any]:
    """Those in effect. Empty: no server runs in this process."""
    from sglang.srt.runtime_context import get_context

    context = get_context()
    if not context.is_config_namespace_published("model"):
        return {}
    launch = context.server_args.resolved_dict()
    return dict(context.resolved_server_args_dict()) | {name: launch[name] for name in _OF_LAUNCH}


def _options() -> dict[str, Any]:
    """Those of all_options() that may change the KV."""
    from sglang.srt.arg_groups.arg_utils import namespace_of
    from sglang.srt.runtime_context import get_context

    options = all_options()
    groups = namespace_of(type(get_context().server_args)) if options else {}
    return {
        name: value
        for name, value in options.items()
        if name in _COUNTED or (name in groups and groups[name] not in _IGNORED_GROUPS)
    }


def minor_release() -> str:
    """The order of the bytes may change with each one."""
    return ".".join(sglang.__version__.split(".")[:2])


def sglang_settings(ignored: Sequence[str]) -> Any:
    """`ignored`: the option ignore_options. A default environment adds no field."""
    environment = {"environment": changed_variables(all_options())}
    settings = without(settings_of(_options(), _IGNORED) | environment, ignored)
    return {name: value for name, value in settings.items() if value or name != "environment"}


def model_label(name: str, file_digests: Sequence[str]) -> str:
    """What the keys call the model. Its `name` is its path by default, so that counts only if the
    weights are unknown."""
    if not file_digests:
        return name
    return str(RunningEngine().model_setting("model_type") or "model")


def loads_files() -> bool:
    """False: equal options do not give equal weights at the start."""
    return all_options().get("load_format") not in _LOADERS_WITHOUT_FILES


def was_updated_from_disk() -> bool:
    from sglang.srt.runtime_context import get_context

    return any("model_path" in fields for _, fields in get_context().overrides_log())


def moving_weights() -> str:
    """A part of the names of the parameters that SGLang moves while it runs."""
    options = _options()
    if options.get("cpu_offload_gb", 0) > 0 or options.get("offload_group_size", 0) > 0:
        return "layers"
    return "experts" if options.get("enable_eplb") else ""


def sglang_weights() -> list[str]:
    """The digests of the model, its draft model, and the adapters of --lora-paths. An adapter that
    is loaded later has a random id in SGLang's own hashes. Empty, with a warning: unknown."""
    try:
        return [each.digest() for each in checkpoints()]
    except UnknownCheckpoint as unknown:
        warn_of_unknown_weights(unknown)
        return []


def checkpoints() -> list[Checkpoint]:
    """Those of sglang_weights(). Raises UnknownCheckpoint."""
    options = _options()
    if options.get("load_format") not in _FILE_LOADERS:
        raise UnknownCheckpoint(f"the load format is {options.get('load_format')}")
    draft = "speculative_draft_model"
    sources = [
        (options["model_path"], options.get("revision")),
        (options.get(f"{draft}_path"), options.get(f"{draft}_revision")),
        *((_path_of(adapter), None) for adapter in options.get("lora_paths") or ()),
    ]
    return [Checkpoint.find(name, revision) for name, revision in sources if name]


def _path_of(adapter: Any) -> str:
    if isinstance(adapter, str):
        return adapter.split("=", 1)[-1]
    return str(adapter["lora_path"] if isinstance(adapter, dict) else adapter.lora_path)
