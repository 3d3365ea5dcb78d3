"""Grows the anchors that a prompt shares with stored documents into matching passages. Pure."""

from __future__ import annotations

import bisect
from array import array
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from terrace import DocumentId
from terrace.engines.core.documents.plan import DOCUMENTS_MAX

_PASSAGE_TOKENS_MIN = 16  # a shorter part of a document is not worth the load of a chunk


@dataclass(frozen=True)
class Anchor:
    """The prompt's token at `position` may be the document's token at `offset`."""

    position: int
    document: DocumentId
    offset: int


@dataclass(frozen=True)
class Match:
    """The prompt's tokens [begin, end) equal those of the document from `offset` on."""

    begin: int
    end: int
    document: DocumentId
    offset: int

    def within(self, begin: int, end: int) -> Match:
        begin = max(begin, self.begin)
        return Match(begin, min(end, self.end), self.document, self.offset + begin - self.begin)

    @property
    def is_worth_loading(self) -> bool:
        return self.end - self.begin >= min(_PASSAGE_TOKENS_MIN, self.document.tokens)


def matches_of(
    prompt: array[int],
    spans: Sequence[range],
    anchors: Iterable[Anchor],
    texts: Mapping[DocumentId, array[int]],
) -> list[Match]:
    """The longest matches that do not overlap, in the order of the prompt. Each lies in one of the
    ascending `spans`, which contain the anchors. `texts`: the tokens of the documents."""
    starts = [span.start for span in spans]
    grown: dict[tuple[DocumentId, int], list[Match]] = {}  # by the shift of the document
    for anchor in sorted(anchors, key=lambda anchor: anchor.position):
        if (text := texts.get(anchor.document)) is None:
            continue
        earlier = grown.setdefault((anchor.document, anchor.position - anchor.offset), [])
        if not earlier or earlier[-1].end <= anchor.position:
            span = spans[bisect.bisect(starts, anchor.position) - 1]
            earlier.append(_grown(anchor, prompt, span, text))
    return _without_overlaps([match for some in grown.values() for match in some])


def _grown(anchor: Anchor, prompt: array[int], span: range, text: array[int]) -> Match:
    at = anchor.position
    offset = anchor.offset
    before = _longest(
        min(at - span.start, offset),
        lambda count: prompt[at - count : at] == text[offset - count : offset],
    )
    after = _longest(
        min(span.stop - at, len(text) - offset),
        lambda count: prompt[at : at + count] == text[offset : offset + count],
    )
    return Match(at - before, at + after, anchor.document, offset - before)


def _longest(most: int, is_equal: Callable[[int], bool]) -> int:
    """Slices are compared in C, so a bisection is faster than a loop over the tokens."""
    if is_equal(most):
        return most
    return bisect.bisect(range(1, most), False, key=lambda count: not is_equal(count))


def _without_overlaps(matches: list[Match]) -> list[Match]:
    """A longer match comes first, so a shorter one can overlap it only with one end."""
    chosen: list[Match] = []
    for match in sorted(matches, key=lambda match: (match.begin - match.end, match.begin)):
        place = bisect.bisect(chosen, match.begin, key=lambda other: other.begin)
        begin = chosen[place - 1].end if place else match.begin
        end = chosen[place].begin if place < len(chosen) else match.end
        rest = match.within(begin, end)
        if rest.is_worth_loading and len(chosen) < DOCUMENTS_MAX:
            chosen.insert(place, rest)
    return chosen
