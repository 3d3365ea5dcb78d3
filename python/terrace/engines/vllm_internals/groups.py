"""vLLM's KV cache groups: the layers that share a block table."""

from __future__ import annotations

import inspect
import math
from dataclasses import dataclass
from typing import Any

from terrace.engines.features import Refusal

_FAR_BLOCKS = 1 << 32  # a prefix beyond every window


@dataclass(frozen=True)
class GroupRule:
    """Which blocks of a group vLLM needs to continue after a prefix."""

    group: int
    block_tokens: int
    trailing: int = 0  # the last blocks of the prefix; 0: all
    state: bool = False  # a block is the state of a Mamba layer after its last token
    full: bool = False  # a request keeps all its blocks


def specs_of(group: Any) -> list[Any]:
    """The specs of a group's layers. Since vLLM 0.35 the group has them itself."""
    spec = getattr(group, "kv_cache_spec", group)
    return list(spec.kv_cache_specs.values()) if hasattr(spec, "kv_cache_specs") else [spec]


def block_tokens_of(group: Any) -> int:
    return int(getattr(group, "kv_cache_spec", group).block_size)


def is_replicated(group: Any) -> bool:
    """Whether all tensor-parallel ranks have the same KV, as with MLA. vLLM 0.30 does not say."""
    return all(
        getattr(spec, "max_tp_shards", None) == 1 or type(spec).__name__ == "MLAAttentionSpec"
        for spec in specs_of(group)
    )


def may_be_full(group: Any) -> bool:
    """A worker's guess at GroupRule.full, which only the scheduler knows."""
    specs = specs_of(group)
    manager = getattr(getattr(group, "manager_config", None), "manager_cls", object)
    slides = any("Sliding" in kind.__name__ for kind in (manager, *map(type, specs)))
    return not slides and not any(hasattr(spec, "shapes") for spec in specs)


def rule_of(number: int, group: Any, manager: Any) -> GroupRule:
    """By what the group's layers hold, and by which blocks its manager frees. Raises Refusal."""
    kind, tokens = type(manager), block_tokens_of(group)
    state = all(hasattr(spec, "shapes") for spec in specs_of(group))
    attends = all(hasattr(spec, "num_kv_heads") for spec in specs_of(group))
    # Such a manager has further rules: sinks, gaps behind the prompt, or blocks on the host.
    specializes = not inspect.isabstract(kind.__mro__[1])
    mode = getattr(manager, "mamba_cache_mode", "align")
    if specializes or not (state or attends) or mode != "align":
        about = kind.__name__ if mode == "align" else f"{kind.__name__} {mode}"
        raise Refusal(f"KV cache group {number} is of an unknown kind: {about}")
    ends = [tokens * (_FAR_BLOCKS + more) for more in (0, 1)]
    needed = {end - manager.get_num_skipped_tokens(end) for end in ends}
    if needed == set(ends) and not state:
        return GroupRule(number, tokens, full=True)
    # A window that does not slide, as in chunked local attention, is stored and loaded whole.
    trailing = max(1, math.ceil(needed.pop() / tokens)) if len(needed) == 1 else 0
    return GroupRule(number, tokens, trailing, state=state)
