"""What decides the KV of an SGLang, and when its weights change."""

from __future__ import annotations

import functools
import importlib
import inspect
import os
from collections.abc import Callable
from typing import Any

from terrace.engines.identity.checkpoint import Checkpoint, UnknownCheckpoint
from terrace.engines.identity.settings import settings_of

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
# The modules whose classes replace weights in a running engine.
_UPDATERS = (
    "sglang.srt.managers.scheduler_components.weight_updater",
    "sglang.srt.model_executor.model_runner_components.weight_updater",
)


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


def sglang_settings() -> Any:
    return settings_of(_options(), _IGNORED)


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


class WeightUpdates:
    """SGLang does not tell its storage of new weights, so this wraps the methods that load them."""

    def __init__(self) -> None:
        # Empty for the weights of the start. Otherwise random, because their contents are unknown.
        self.salt = ""
        for module in map(importlib.import_module, _UPDATERS):
            for _, updater in inspect.getmembers(module, inspect.isclass):
                if updater.__module__ != module.__name__:
                    continue
                for name, method in inspect.getmembers(updater, inspect.isfunction):
                    if name.startswith(("update_weights", "load_weights")):
                        setattr(updater, name, self._noting(method))

    def _noting(self, method: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(method)
        def update(*arguments: Any, **named: Any) -> Any:
            self.salt = os.urandom(16).hex()
            return method(*arguments, **named)

        return update


weight_updates = functools.cache(WeightUpdates)  # one for the process
