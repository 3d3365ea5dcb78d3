"""Which loads may begin, so that no failed load can stop the engine. Pure.

A load takes only the last blocks of a sliding window, but computing the same prompt takes many
more. If the load fails, its request needs those. vLLM then starts no request behind it and
preempts none that waits for a load, so the blocks of the other loads would never become free.
"""

from __future__ import annotations

from collections.abc import Container, Sequence

from terrace.engines.core.search.rules import GroupRule

_SPARE_BLOCKS = 2  # of a group: a window begins inside a block, and the next token needs a place


class Admission:
    """Admits a load only if each request that waits for one could still be computed from the
    beginning, in the blocks that the others leave. All other blocks become free in time."""

    def __init__(
        self, rules: Sequence[GroupRule], blocks: int, tokens_in_flight: int, draft_tokens: int
    ) -> None:
        """`rules`: of all groups. `tokens_in_flight`: of the steps that vLLM plans ahead."""
        self._rules, self._blocks = rules, blocks
        self._tokens_in_flight, self._draft_tokens = tokens_in_flight, draft_tokens
        self._waiting: dict[str, tuple[int, int]] = {}  # by request: blocks held, and further ones

    def admits(self, request: str, loaded_tokens: int, tokens: int) -> bool:
        """`loaded_tokens`: of the request's `tokens`, up to the end of its load."""
        others = [blocks for name, blocks in self._waiting.items() if name != request]
        held, further = zip(*others, self._blocks_of(loaded_tokens, tokens), strict=True)
        return not others or sum(held) + max(further) <= self._blocks

    def add(self, request: str, loaded_tokens: int, tokens: int) -> None:
        self._waiting[request] = self._blocks_of(loaded_tokens, tokens)

    def remove(self, request: str) -> None:
        """It has no blocks of a load any more."""
        self._waiting.pop(request, None)

    def end_step(self, running: Container[str]) -> None:
        for name in [name for name in self._waiting if name in running]:
            del self._waiting[name]

    def _blocks_of(self, loaded_tokens: int, tokens: int) -> tuple[int, int]:
        held = needed = 0
        for rule in self._rules:
            loaded, whole, in_flight = (
                -(-count // rule.block_tokens)
                for count in (loaded_tokens, tokens + self._draft_tokens, self._tokens_in_flight)
            )
            if rule.trailing:
                loaded, whole = (
                    min(loaded, rule.trailing + 1),
                    min(whole, rule.trailing + in_flight),
                )
            drafts = self._draft_tokens if rule.state else 0  # each has a state of its own
            held += loaded + drafts
            needed += whole + drafts + _SPARE_BLOCKS
        return held, needed - held
