"""Where the front of a prompt, which vLLM computes, meets its back, which loads in pieces from its
end. Pure. Positions are tokens, and so are times: those that the front computes meanwhile."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

from terrace.engines.vllm.connector.scheduler.lookup import Answer

_PIECES_MAX = 32  # each costs a round trip
_WAITS_MAX = 7  # then a front doubles. Each earlier wait lets it grow by half as much
_UNTIMED_RATIO = 16  # of computing to loading, so that an engine without a time has a short front


@dataclass(frozen=True)
class Piece:
    """The last piece of a prompt also has its checkpoint."""

    tokens: range
    due: float  # when it should have arrived


def pieces_of(answer: Answer, back: range, front: int, unit: int) -> list[Piece]:
    """From the last to the first. `front`: where it begins. They meet at multiples of `unit`."""
    size = math.ceil(len(back) / _PIECES_MAX / unit) * unit
    inner = range((back.stop - 1) // size * size, back.start, -size)
    firsts = [*(inner if any(answer.choice.block_seconds) else ()), back.start]
    seconds = [answer.load_seconds(first, back.stop) + 1e-9 for first in firsts]
    token_seconds = answer.choice.token_seconds or _UNTIMED_RATIO * seconds[-1] / (
        back.stop - front
    )
    pieces = zip(firsts, [back.stop, *firsts], seconds, strict=False)
    return [Piece(range(first, stop), due / token_seconds) for first, stop, due in pieces]


def front_length(
    pieces: Sequence[Piece], arrived: int, front: range, waits: int, *, has_rivals: bool
) -> float:
    """How many tokens the front should have in all. `front`: its tokens when the workers had the
    first `arrived` pieces. `waits`: how often it has stood still, if it does now; else 0.
    `has_rivals`: other prefills would take whole steps while it waits.

    The pieces that have arrived, and the next one that has not, correct the expected speed. The
    front then goes on, so a node that fails costs no waiting."""
    least = pieces[arrived - 1].due if arrived else 0
    most = pieces[arrived].due if arrived < len(pieces) else math.inf
    speed = min(max(1, least / len(front)), most / len(front)) if front else 1
    length = min(max(each.tokens.start - front.start, each.due / speed) for each in pieces)
    if has_rivals and (waits or len(front) > most):
        length = pieces[0].tokens.stop
    elif waits:
        growth = max(len(front) * 2 ** min(waits - _WAITS_MAX, 0), len(front) - most, 1)
        length = max(length, len(front) + growth)
    return min(length, pieces[arrived - 1].tokens.start - front.start) if arrived else length
