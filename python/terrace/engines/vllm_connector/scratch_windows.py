"""Lends side passes the blocks for sliding windows.

vLLM gives a request that loads only the window at the end of its load. A side pass computes the
front of the prompt, so it needs other blocks, which it uses as a ring.
"""

from __future__ import annotations

from collections.abc import Sequence

from terrace.engines.vllm_connector.messages import SideTables
from terrace.engines.vllm_connector.requests import Known
from terrace.engines.vllm_internals.groups import GroupRule
from terrace.engines.vllm_internals.scheduler import Blocks

_PASS_TOKENS_MAX = 2048


class ScratchWindows:
    def __init__(self, rules: Sequence[GroupRule], pool: Blocks) -> None:
        self._windows, self._pool = [rule for rule in rules if rule.trailing], pool
        self._lent: dict[str, list[int]] = {}  # by request

    def lend(self, known: Known, tables: Sequence[list[int]], end: int) -> SideTables | None:
        """For a load up to token `end`. None: vLLM has too few free blocks, or has just given away
        the window at the end of its own hit."""
        begin, own = known.local_tokens, [list(table) for table in tables]
        if not self._windows:
            return SideTables(own, frozenset(), end, end)
        pass_tokens = min(max((end - begin) // 4, 1), _PASS_TOKENS_MAX)
        cached, rings = [], []
        for rule in self._windows:
            size = rule.block_tokens
            front = range(begin // size, max(0, end // size - rule.trailing))
            for i in range(max(0, front.start - rule.trailing), min(front.start, front.stop)):
                block = self._pool.cached(known.hash_before((i + 1) * size), rule.group)
                if block is None:
                    return None
                own[rule.group][i] = block
                cached.append(block)
            # A pass may begin and end inside a block.
            rings.append((rule, front, min(len(front), rule.trailing + pass_tokens // size + 2)))
        # The other half is for the requests that run.
        if len(cached) + sum(count for _, _, count in rings) > self._pool.free_count() // 2:
            return None
        self._pool.hold(cached)
        lent = self._lent[known.request.request_id] = cached
        for rule, front, count in rings:
            ring = self._pool.take(count)
            lent += ring
            own[rule.group][front.start : front.stop] = [ring[i % count] for i in front]
        windows_begin = min(front.stop * rule.block_tokens for rule, front, _ in rings)
        groups = frozenset(rule.group for rule in self._windows)
        return SideTables(own, groups, windows_begin, pass_tokens)

    def take_back(self, request_id: str) -> None:
        """All workers have ended the request's load."""
        self._pool.free(self._lent.pop(request_id, []))

    def __bool__(self) -> bool:
        return bool(self._lent)
