"""What decides the KV of an SGLang."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from terrace.engines.identity.checkpoint import Checkpoint, UnknownCheckpoint
from terrace.engines.identity.settings import settings_of, without

# SGLang's groups of options that do not change the KV, or that the adapter describes itself.
_IGNORED_GROUPS = (
    "serving", "observability", "schedule", "memory", "disagg", "device", "parallel", "exec.graph",
)  # fmt: skip
_IGNORED = """
    model_path *draft_model_path *revision download_dir lora_paths max_lo* watermark_*
    weight_loader_* remote_instance_* *_port weight_cache_* *_device allowed_media_domains
    *_worker_num
"""
_FILE_LOADERS = ("auto", "pt", "safetensors", "fastsafetensors", "mistral")


def _options() -> dict[str, Any]:
    """Those in effect that may change the KV. Empty: no server runs in this process."""
    from sglang.srt.arg_groups.arg_utils import namespace_of
    from sglang.srt.runtime_context import get_context

    context = get_context()
    if not context.is_config_namespace_published("model"):
        return {}
    groups = namespace_of(type(context.server_args))
    return {
        name: value
        for name, value in context.resolved_server_args_dict().items()
        if name in groups and groups[name] not in _IGNORED_GROUPS
    }


def sglang_settings(ignored: Sequence[str]) -> Any:
    """`ignored`: the option ignore_options."""
    return without(settings_of(_options(), _IGNORED), ignored)


def moving_weights() -> str:
    """A part of the names of the parameters that SGLang moves while it runs."""
    options = _options()
    if options.get("cpu_offload_gb", 0) > 0 or options.get("offload_group_size", 0) > 0:
        return "layers"
    return "experts" if options.get("enable_eplb") else ""


def sglang_weights() -> list[str]:
    """The digests of the model, its draft model, and the adapters of --lora-paths. An adapter that
    is loaded later has a random id in SGLang's own hashes. Raises UnknownCheckpoint."""
    options = _options()
    if options.get("load_format") not in _FILE_LOADERS:
        raise UnknownCheckpoint(f"the load format is {options.get('load_format')}")
    draft = "speculative_draft_model"
    sources = [
        (options["model_path"], options.get("revision")),
        (options.get(f"{draft}_path"), options.get(f"{draft}_revision")),
        *((_path_of(adapter), None) for adapter in options.get("lora_paths") or ()),
    ]
    return [Checkpoint.find(name, revision).digest() for name, revision in sources if name]


def _path_of(adapter: Any) -> str:
    if isinstance(adapter, str):
        return adapter.split("=", 1)[-1]
    return str(adapter["lora_path"] if isinstance(adapter, dict) else adapter.lora_path)
