"""Decides whether documents fill the rest of a prompt, behind its prefix hit. Pure."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Sequence
from dataclasses import dataclass

from terrace.engines.core.documents.memory import CHUNK_TOKENS
from terrace.engines.core.documents.plan import DocumentPlan
from terrace.engines.core.documents.search import Source
from terrace.engines.core.documents.segments import plan_segments, round_up

QUESTION_TOKENS_MAX = 256  # so many last tokens of the prompt choose the repair
GAP_TOKENS_MAX = 16  # a longer text between documents is not computed a second time
# Of the tokens behind the hit. A request that has not asked for reuse stays exact for a lower gain.
_GAIN_SHARE_MIN = 1 / 8
# Of the filled tokens: further slots for the padding of chunks. With more, loads follow each other.
_SPARE_SHARE_MAX = 1 / 4
_SPARE_SLOTS_MIN = 4 * CHUNK_TOKENS


@dataclass(frozen=True)
class Fill:
    """The part of a prompt whose KV the workers make from documents."""

    sources: Sequence[Source]
    first: int  # the KV before this token stays as it would be without documents
    question: range  # the last tokens of the fill, which choose the repair; may be empty
    slots: int  # the request should have blocks for so many tokens

    @property
    def end(self) -> int:
        return self.question.stop

    def short_gaps(self) -> list[range]:
        """The short texts behind documents, and the question."""
        pairs = itertools.pairwise(self.sources)
        gaps = [range(source.end, following.begin) for source, following in pairs]
        gaps.append(range(self.sources[-1].end, self.question.start))
        return [*(gap for gap in gaps if len(gap) <= GAP_TOKENS_MAX), self.question]

    def saved_tokens(self, plan: DocumentPlan, loaded: int, moved: int) -> float:
        """At least so many fewer tokens pass the model. `moved`: those of the `loaded` ones that
        may need a repair. Only the method "query" computes some tokens twice."""
        if plan.method != "query" or not moved:
            return loaded
        twice = sum(len(gap) for gap in self.short_gaps() if gap.stop > self.first)
        return loaded - min(moved, loaded * plan.amount / 100) - twice


def plan_fill(
    plan: DocumentPlan, sources: Sequence[Source], rest: range, block_tokens: int, *, stores: bool
) -> Fill | None:
    """`rest`: the tokens that documents may fill, up to the prompt's last one. `stores`: the
    workers compute documents for the nodes. None: the request is better served without."""
    loadable = [(source, source.stored_tokens(rest.start)) for source in sources]
    loadable = [(source, tokens) for source, tokens in loadable if tokens]
    if not (loadable or stores):
        return None
    first = max(rest.start, sources[0].begin) if stores else loadable[0][1].start
    question = range(sources[-1].end, sources[-1].end)
    if plan.reads_question:
        question = range(max(question.start, rest.stop - QUESTION_TOKENS_MAX), rest.stop)
    fill = Fill(sources, first, question, _slots(sources, first, question.stop, block_tokens))
    loaded = sum(len(tokens) for _, tokens in loadable)
    moved = sum(len(tokens) for source, tokens in loadable if source.found != source.in_path)
    least = max(1, _GAIN_SHARE_MIN * len(rest) if plan.is_implied else 0)
    pays = fill.saved_tokens(plan, loaded, moved) >= least
    return fill if pays or stores or plan.is_forced else None


def _slots(sources: Sequence[Source], first: int, end: int, block_tokens: int) -> int:
    """The first chunk may have to wait for the next block, if the engine has begun this one."""
    free = range(round_up(first, block_tokens), sys.maxsize)
    segments = plan_segments(sources, first, free, block_tokens)
    needed = segments[-1].slots.stop if segments else end
    spare = block_tokens + max(_SPARE_SLOTS_MIN, int(_SPARE_SHARE_MAX * (end - first)))
    return max(end, min(needed, end + spare))
