"""Finds documents in the tokens of a prompt by a separator between them."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Callable, Sequence

_SEPARATOR_CHARACTERS_MAX = 64
SEPARATOR_RULE = f"a text of at most {_SEPARATOR_CHARACTERS_MAX} ASCII characters, not only spaces"


def is_separator(text: object) -> bool:
    return (
        isinstance(text, str)
        and len(text) <= _SEPARATOR_CHARACTERS_MAX
        and text.isascii()
        and bool(text.strip())
    )


def without_spaces(text: str) -> str:
    return "".join(text.split())


class Cutter:
    """Compares text, because a separator's tokens depend on its neighbours. It ignores white space,
    which some tokenizers drop when they decode a single token."""

    def __init__(self, decode: Callable[[int], str]) -> None:
        self._decode = decode
        self._pieces: dict[int, str] = {}

    def cut(self, tokens: Sequence[int], separator: str) -> list[tuple[int, int]]:
        """The tokens [begin, end) between each two separators, without white space at their ends
        and without tokens that a separator shares."""
        for token in set(tokens) - self._pieces.keys():
            self._pieces[token] = without_spaces(self._decode(token))
        pieces = [self._pieces[token] for token in tokens]
        starts = [0, *itertools.accumulate(map(len, pieces))]  # of each token in the text
        mark = without_spaces(separator)
        parts = "".join(pieces).split(mark)
        ranges, at = [], len(parts[0]) + len(mark)
        for part in parts[1:-1]:
            begin = bisect.bisect_left(starts, at)
            end = bisect.bisect_right(starts, at + len(part)) - 1
            while begin < end and not pieces[begin]:
                begin += 1
            while begin < end and not pieces[end - 1]:
                end -= 1
            if begin < end:
                ranges.append((begin, end))
            at += len(part) + len(mark)
        return ranges
