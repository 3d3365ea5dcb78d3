"""vLLM's interface for KV connectors. Only the base class must exist for the connector to start:
needs.py turns the cache off if another class is missing."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from typing import Any

from vllm.distributed.kv_transfer.kv_connector.v1 import base

from terrace.engines.core.callers import find_in_callers
from terrace.engines.vllm.internals.identity import release


def _class(module: str, name: str) -> Any:
    try:
        return getattr(importlib.import_module(f"{base.__package__}.{module}"), name)
    except (ImportError, AttributeError):
        return type(name, (), {})


Connector: Any = base.KVConnectorBase_V1
SupportsGroups = _class("base", "SupportsHMA")
WorkMetadata = _class("base", "KVConnectorMetadata")
ReportMetadata = _class("base", "KVConnectorWorkerMetadata")
Stats = _class("metrics", "KVConnectorStats")
PrometheusMetrics = _class("metrics", "KVConnectorPromMetrics")


def is_worker(role: Any) -> bool:
    return bool(role.name == "WORKER")


def transfer_results(ended: set[str], failed: set[str]) -> Any:
    """Of the loads for which requests wait. vLLM computes a failed one from the beginning."""
    return base.KVConnectorTransferResults(finished_recving=ended, failed_recving=failed)


def ended_loads(output: Any) -> set[str] | None:
    """vLLM's own set, in the workers' output of a step."""
    ended: set[str] | None = getattr(output.kv_connector_output, "finished_recving", None)
    return ended


def hit_sources(tokens: Mapping[str, int]) -> dict[Any, int]:
    """Takes the tokens of a hit by the values of vLLM's CacheHitSource. Only releases that have it
    ask for them."""
    from vllm.v1.metrics.cache_hit_source import CacheHitSource

    return {CacheHitSource(source): count for source, count in tokens.items() if count}


def options_of(config: Any) -> Any:
    """The connector's own options. vLLM's default ends a request whose blocks did not arrive. A
    cache may lose blocks at any time, so this call also makes vLLM compute such a request."""
    transfer = config.kv_transfer_config
    transfer.kv_load_failure_policy = "recompute"
    return transfer.kv_connector_extra_config


def kv_role_of(config: Any) -> str:
    return str(config.kv_transfer_config.kv_role)


def suits_loads_by_layer(config: Any, caches: Any) -> bool:
    """Whether the connector may choose them by itself. With drafts, each step would then wait."""
    has_one_group = len(getattr(caches, "kv_cache_groups", ())) == 1
    return has_one_group and release() >= (0, 36) and config.speculative_config is None


def head_major_layout(config: Any) -> str | None:
    """The layout in which each head of a block is contiguous. None: vLLM chooses. MLA has no heads,
    and a MultiConnector stops if its connectors ask for different layouts."""
    beside_others = find_in_callers("cls", "_get_connector_classes_and_configs") is not None
    return None if beside_others or getattr(config.model_config, "use_mla", True) else "LBHNC"
