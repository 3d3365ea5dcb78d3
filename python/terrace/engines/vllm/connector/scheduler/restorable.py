"""Which prefix vLLM can continue from, by the blocks that each KV cache group needs. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from terrace.engines.vllm.internals.groups import GroupRule


def restorable_tokens(missing: Mapping[GroupRule, bytes | bytearray], limit: int) -> int:
    """The longest prefix of at most `limit` tokens for which every group has the blocks that it
    needs. missing[g][i] is 1 if group g lacks block i. Without a group it is 0."""
    length = limit if missing else 0
    while length > 0:
        shorter = length
        for rule, lacks in missing.items():
            shorter = min(shorter, _restorable(lacks, rule, shorter))
        if shorter == length:
            break
        length = shorter
    return length


def _restorable(missing: bytes | bytearray, rule: GroupRule, tokens: int) -> int:
    """The same for one group."""
    blocks = min(tokens // rule.block_tokens, len(missing))
    if rule.trailing and (run := missing.rfind(bytes(rule.trailing), 0, blocks)) >= 0:
        return (run + rule.trailing) * rule.block_tokens
    first = missing.find(1, 0, blocks)
    return (blocks if first < 0 else first) * rule.block_tokens
