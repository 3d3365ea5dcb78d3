"""What decides the KV of an SGLang."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import sglang

from terrace.engines.engine_store import warn_of_unknown_weights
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


def all_options() -> dict[str, Any]:
    """Those in effect. Empty: no server runs in this process."""
    from sglang.srt.runtime_context import get_context

    context = get_context()
    is_known = context.is_config_namespace_published("model")
    return dict(context.resolved_server_args_dict()) if is_known else {}


def _options() -> dict[str, Any]:
    """Those of all_options() that may change the KV."""
    from sglang.srt.arg_groups.arg_utils import namespace_of
    from sglang.srt.runtime_context import get_context

    options = all_options()
    groups = namespace_of(type(get_context().server_args)) if options else {}
    return {
        name: value
        for name, value in options.items()
        if name in groups and groups[name] not in _IGNORED_GROUPS
    }


def minor_release() -> str:
    """The order of the bytes may change with each one."""
    return ".".join(sglang.__version__.split(".")[:2])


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
    is loaded later has a random id in SGLang's own hashes. Empty, with a warning: unknown."""
    try:
        return _digests(_options())
    except UnknownCheckpoint as unknown:
        warn_of_unknown_weights(unknown)
        return []


def _digests(options: dict[str, Any]) -> list[str]:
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
