"""What vLLM allows a connector to do with a model, and which blocks it needs of a prefix."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.kv_cache_interface import KVCacheConfig

# vLLM's managers of KV cache groups whose blocks depend on nothing but their hashes. These names
# are the same in all releases; those of the groups' specs are not.
_FULL, _WINDOW, _STATE = "FullAttentionManager", "SlidingWindowManager", "MambaManager"
_KNOWN = (_FULL, _WINDOW, _STATE, "ChunkedLocalAttentionManager")


class Refusal(Exception):
    """Why the connector cannot cache for this engine."""


@dataclass(frozen=True)
class GroupRule:
    """Which blocks of a group vLLM needs to continue after a prefix."""

    group: int
    block_tokens: int
    trailing: int = 0  # the last blocks of the prefix; 0: all
    state: bool = False  # a block is the state of a Mamba layer after its last token
    full: bool = False  # a request keeps all its blocks


def group_rules(
    config: VllmConfig, caches: KVCacheConfig, managers: Sequence[Any], hash_tokens: int
) -> list[GroupRule]:
    """The rules of all groups that vLLM's own prefix cache covers. Raises Refusal."""
    parallel = config.parallel_config
    if not config.model_config.is_prefix_caching_supported:
        raise Refusal("vLLM says that this model cannot continue from a cached prefix")
    if parallel.distributed_executor_backend == "external_launcher" and parallel.world_size > 1:
        raise Refusal("external_launcher runs a scheduler in each rank, and they could disagree")
    if getattr(config.cache_config, "calculate_kv_scales", False):
        raise Refusal("with calculate_kv_scales each engine scales its KV differently")
    rules = [_rule(group, managers[group]) for group in caches.prefix_cacheable_group_ids]
    if not rules:
        raise Refusal("the model has no KV cache that a prefix can fill")
    for rule in rules:
        if rule.state and not config.cache_config.enable_prefix_caching:
            raise Refusal("vLLM keeps the states of Mamba layers only with --enable-prefix-caching")
        if rule.block_tokens % hash_tokens:
            raise Refusal(
                f"KV cache group {rule.group} has blocks of {rule.block_tokens} tokens, "
                f"but vLLM's hashes cover {hash_tokens}"
            )
    return rules


def _rule(group: int, manager: Any) -> GroupRule:
    kind, tokens = type(manager).__name__, manager.block_size
    if kind not in _KNOWN or getattr(manager, "mamba_cache_mode", "align") != "align":
        mode = getattr(manager, "mamba_cache_mode", "")
        raise Refusal(f"KV cache group {group} is of an unknown kind: {kind} {mode}".strip())
    trailing = 0
    if kind in (_WINDOW, _STATE):
        long_prefix = tokens << 32
        needed = long_prefix - manager.get_num_skipped_tokens(long_prefix)
        trailing = max(1, math.ceil(needed / tokens))
    return GroupRule(group, tokens, trailing, state=kind == _STATE, full=kind == _FULL)


def keeps_prefix(caches: KVCacheConfig, rules: Sequence[GroupRule]) -> bool:
    """Whether vLLM can continue from the blocks before one that failed to load."""
    return len(caches.kv_cache_groups) == 1 and rules[0].full


def layer_refusal(config: VllmConfig, caches: KVCacheConfig, rules: Sequence[GroupRule]) -> str:
    """Why a request must not run before its blocks are there. In these cases vLLM cannot take back
    a step whose load failed. Empty: it can."""
    if not keeps_prefix(caches, rules):
        return "the model has sliding windows, state layers or several KV cache groups"
    if config.max_concurrent_batches > 1:
        return "vLLM plans a step ahead (async scheduling, or pipeline parallelism)"
    if getattr(config, "use_v2_model_runner", True):
        return "vLLM's model runner V2 cannot repeat a step"
    speculation = config.speculative_config
    if speculation is not None and speculation.method not in ("ngram", "suffix"):
        return "the layers of a draft model run after vLLM has taken the results of loads"
    return ""


def restorable_tokens(missing: Sequence[bytearray], rules: Sequence[GroupRule], limit: int) -> int:
    """The longest prefix of at most `limit` tokens for which every group has the blocks that it
    needs. missing[g][i] is 1 if group g lacks block i."""
    length = limit
    while length > 0:
        shorter = length
        for lacks, rule in zip(missing, rules, strict=True):
            shorter = min(shorter, _restorable(lacks, rule, shorter))
        if shorter == length:
            break
        length = shorter
    return length


def _restorable(missing: bytearray, rule: GroupRule, tokens: int) -> int:
    """The same for one group."""
    blocks = min(tokens // rule.block_tokens, len(missing))
    if rule.trailing and (run := missing.rfind(bytes(rule.trailing), 0, blocks)) >= 0:
        return (run + rule.trailing) * rule.block_tokens
    first = missing.find(1, 0, blocks)
    return (blocks if first < 0 else first) * rule.block_tokens
