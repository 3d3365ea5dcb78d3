"""vLLM's KV cache groups: the layers that share a block table."""

from __future__ import annotations

import math
from typing import Any

from terrace.engines.core.features import Refusal
from terrace.engines.core.search.rules import GroupRule

_FAR_BLOCKS = 1 << 32  # a prefix beyond every window
_DRAFT_WINDOW_MANAGER = "DFlashSlidingWindowManager"
# vLLM's other managers have further rules, such as sinks, gaps behind the prompt or blocks on the
# host. So may a new one.
SUPPORTED_MANAGERS = (
    "FullAttentionManager",
    "SlidingWindowManager",
    _DRAFT_WINDOW_MANAGER,
    "ChunkedLocalAttentionManager",
    "MambaManager",
)


def spec_of(group: Any, layer: str) -> Any:
    spec = getattr(group, "kv_cache_spec", group)
    return spec.kv_cache_specs.get(layer) if hasattr(spec, "kv_cache_specs") else spec


def specs_of(group: Any) -> list[Any]:
    """The specs of a group's layers. Since vLLM 0.35 the group has them itself."""
    spec = getattr(group, "kv_cache_spec", group)
    return list(spec.kv_cache_specs.values()) if hasattr(spec, "kv_cache_specs") else [spec]


def context_ranks_of(group: Any, config: Any) -> int:
    """The ranks that divide the tokens of each block: decode context parallelism."""
    spec = getattr(group, "kv_cache_spec", group)
    divided = getattr(spec, "dcp_sharded", not hasattr(spec, "shapes"))
    return int(config.parallel_config.decode_context_parallel_size) if divided else 1


def block_tokens_of(group: Any, config: Any) -> int:
    """On all ranks together."""
    return int(getattr(group, "kv_cache_spec", group).block_size) * context_ranks_of(group, config)


def shards_max_of(spec: Any) -> int | None:
    """Tensor-parallel ranks beyond so many have replicas. vLLM 0.30 does not say it of MLA."""
    if getattr(spec, "tp_replicated", False) or type(spec).__name__ == "MLAAttentionSpec":
        return 1
    return getattr(spec, "max_tp_shards", None)


def is_replicated(group: Any) -> bool:
    """Whether all tensor-parallel ranks have the same K and V, as with MLA."""
    return all(shards_max_of(spec) == 1 and not hasattr(spec, "shapes") for spec in specs_of(group))


def may_be_full(group: Any) -> bool:
    """A worker's guess at GroupRule.full, which only the scheduler knows."""
    specs = specs_of(group)
    manager = getattr(getattr(group, "manager_config", None), "manager_cls", object)
    slides = any("Sliding" in kind.__name__ for kind in (manager, *map(type, specs)))
    return not slides and not any(hasattr(spec, "shapes") for spec in specs)


def rule_of(number: int, group: Any, manager: Any) -> GroupRule:
    """By what the group's layers hold, and by which blocks its manager frees. Raises Refusal."""
    kind, tokens = type(manager), int(manager.block_size)
    state = all(hasattr(spec, "shapes") for spec in specs_of(group))
    attends = all(hasattr(spec, "num_kv_heads") for spec in specs_of(group))
    mode = getattr(manager, "mamba_cache_mode", "align")
    if kind.__name__ not in SUPPORTED_MANAGERS or not (state or attends) or mode != "align":
        about = kind.__name__ if mode == "align" else f"{kind.__name__} {mode}"
        raise Refusal(f"KV cache group {number} is of an unknown kind: {about}")
    ends = [tokens * (_FAR_BLOCKS + more) for more in (0, 1)]
    needed = {end - manager.get_num_skipped_tokens(end) for end in ends}
    if needed == set(ends) and not state:
        return GroupRule(number, tokens, full=True)
    # A window that does not slide, as in chunked local attention, is stored and loaded whole.
    trailing = max(1, math.ceil(max(needed) / tokens)) if len(needed) == 1 else 0
    draft_window = max(needed) if kind.__name__ == _DRAFT_WINDOW_MANAGER else 0
    return GroupRule(number, tokens, trailing, state=state, draft_window=draft_window)
