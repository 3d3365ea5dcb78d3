"""Counts what the loads of an engine have saved it."""

from __future__ import annotations

from collections.abc import Callable

from terrace.engines.core.prefill_timer import PrefillSpeed
from terrace.operation import TIERS, TIERS_OF_MASK

# For a block whose tier the lookup has not told, such as a partial one at the end of a hit.
_DEFAULT_TIER = "dram"
_FASTEST_OF_MASK = bytes(TIERS.index((*tiers, _DEFAULT_TIER)[0]) for tiers in TIERS_OF_MASK)


def name_in_tier(counter: str, tier: str) -> str:
    """What an adapter calls one series of a counter in TIER_COUNTERS."""
    return f"{counter}_{tier}"


def tokens_by_tier(tier_masks: bytes, block_tokens: int, tokens: range) -> dict[str, int]:
    """Each token counts for the fastest tier that has its block. `tier_masks`: of the prompt's
    blocks, as terrace.Result.tier_masks."""
    first, end = tokens.start // block_tokens, -(-tokens.stop // block_tokens)
    fastest = tier_masks[first:end].ljust(end - first, b"\0").translate(_FASTEST_OF_MASK)
    counts = [fastest.count(tier) * block_tokens for tier in range(len(TIERS))]
    if fastest:
        counts[fastest[0]] -= tokens.start - first * block_tokens
        counts[fastest[-1]] -= end * block_tokens - tokens.stop
    return dict(zip(TIERS, counts, strict=True))


class HitCounter:
    """Only one rank of an engine counts, so that a request counts once."""

    def __init__(self, add: Callable[[str, float], None], *, counts: bool = True) -> None:
        """`add` increases a counter of the adapter."""
        self._add = add
        self._counts = counts
        self.speed: PrefillSpeed | None = None  # None: the engine has not measured it yet

    def count(self, tier_masks: bytes, block_tokens: int, tokens: range) -> None:
        """These positions of a prompt have arrived, so the engine does not compute them."""
        if not (self._counts and tokens):
            return
        for tier, count in tokens_by_tier(tier_masks, block_tokens, tokens).items():
            if count:
                self._add(name_in_tier("tokens_loaded", tier), count)
        if self.speed is not None:
            self._add("prefill_seconds_saved", self.speed.seconds_of(tokens))
