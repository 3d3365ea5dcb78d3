"""Learns from a fresh answer: was the candidate right, and which entries have the same answer?"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from terrace.semantic import meaning
from terrace.semantic.decisions import Decision, Source
from terrace.semantic.entries import Answer, Entries
from terrace.semantic.plans import Plan
from terrace.semantic.query import Query
from terrace.semantic.request import digest_of
from terrace.semantic.totals import Totals


class Lesson(NamedTuple):
    group: int  # of the fresh answer
    redundant: bool = False  # the decision wants no entry for the fresh answer


class Teacher:
    """Thread-safe. `same_answer` is the caller's comparison. None: meaning.same_statements()."""

    def __init__(
        self,
        entries: Entries,
        decision: Decision,
        same_answer: Callable[[str, str], bool] | None,
        totals: Totals,
    ) -> None:
        self._entries, self._decision, self._totals = entries, decision, totals
        self._same_answer = same_answer

    def learn(self, query: Query, plan: Plan, fresh: str | None) -> Lesson:
        """Raises terrace.Error."""
        words = fresh if fresh is None or self._same_answer else meaning.plain_words(fresh)
        own = int.from_bytes(digest_of(words)[:8], "little")
        if not (self._decision.learns and plan.entry and plan.entry.key):
            return Lesson(own)
        stored = self._entries.load(query.scope, plan.entry)
        same = self._agree(stored, fresh)
        if stored and plan.choice and not query.is_opposed_to(stored.asked):
            note = self._decision.note(plan.choice, same, plan.source)
            self._entries.add_note(query.scope, plan.entry, note, plan.pool)
            audit = plan.choice.serve > 0 and plan.source != Source.HIT
            self._totals.add(
                "compared", agreed=same, audited=audit, audited_wrong=audit and not same
            )
        if same:
            keeps_all = getattr(self._decision, "keeps_agreeing", True)
            return Lesson(plan.entry.group, plan.choice is not None and not keeps_all)
        if fresh is not None and all(rival.group != own for rival in plan.rivals):
            for rival in plan.rivals:
                if self._agree(self._entries.load(query.scope, rival), fresh):
                    return Lesson(rival.group)
        return Lesson(own)

    def _agree(self, stored: Answer | None, fresh: str | None) -> bool:
        if stored is None or fresh is None:
            return False
        same_answer = self._same_answer or meaning.same_statements
        return stored.text == fresh or bool(same_answer(stored.text, fresh))
