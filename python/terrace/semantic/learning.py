"""Learns from a fresh answer: was the candidate right, and which entries have the same answer?"""

from __future__ import annotations

import threading
from collections import Counter, deque
from collections.abc import Callable
from typing import NamedTuple

from terrace.errors import Error
from terrace.semantic import meaning
from terrace.semantic.decisions import Decision, Source
from terrace.semantic.entries import Answer, Entries, Entry
from terrace.semantic.plans import Plan
from terrace.semantic.query import Query
from terrace.semantic.request import digest_of
from terrace.semantic.totals import Totals

_WAITING_MAX = 1024  # lessons; as many audits may wait besides
# A verdict that takes no model is mostly "right". If those overtook many others, the decision would
# learn to be careless.
_OVERTAKEN_MAX = 32
_AUDITS_BEHIND = 4
_NEIGHBORS = 16  # whose answers a comparison by meaning reads
_WORDINGS_MAX = 2  # of one group that the model compares with the fresh answer
_COPY_MIN = 0.75
_GROUPS_MAX = 3  # besides the candidate's


class Lesson(NamedTuple):
    query: Query
    plan: Plan
    fresh: str | None
    stored: Answer | None  # the candidate's
    group: int  # of the fresh answer, as far as it is known
    same: bool | None  # whether the two agree. None: only a model can tell
    grouped: bool = True  # False: a model may find another group for the fresh answer
    noted: bool = True  # False: the decision has yet to learn `same`

    @property
    def audit(self) -> bool:
        choice = self.plan.choice
        return choice is not None and choice.serve > 0 and self.plan.source != Source.HIT


class Teacher:
    """Thread-safe. `same_answer` is the caller's comparison, and runs in its thread. None: answers
    are compared by meaning, in a thread of this object if that takes a model."""

    def __init__(
        self,
        entries: Entries,
        decision: Decision,
        same_answer: Callable[[str, str], bool] | None,
        totals: Totals,
    ) -> None:
        self._entries, self._decision, self._totals = entries, decision, totals
        self._same_answer = same_answer
        self._changed = threading.Condition()
        self._audits: deque[tuple[Lesson, Entry]] = deque()
        self._others: deque[tuple[Lesson, Entry]] = deque()
        self._working = False

    def begin(self, query: Query, plan: Plan, fresh: str | None) -> Lesson:
        """Learns all that takes no model. Raises terrace.Error."""
        words = fresh if fresh is None or self._same_answer else meaning.plain_words(fresh)
        own = int.from_bytes(digest_of(words)[:8], "little")
        if not (self._decision.learns and plan.entry and plan.entry.key):
            return Lesson(query, plan, fresh, None, own, False)
        stored = self._entries.load(query.scope, plan.entry)
        lesson = Lesson(query, plan, fresh, stored, own, self._agree(stored, fresh))
        in_turn = lesson.audit or fresh is None or len(self._others) < _OVERTAKEN_MAX
        if lesson.same is not None and (in_turn or self.is_redundant(lesson)):
            self._note(lesson)
        else:
            lesson = lesson._replace(noted=False)
        if lesson.same:
            return lesson._replace(group=plan.entry.group)
        grouped = lesson.same is not None
        if fresh is not None and all(rival.group != own for rival in plan.rivals):
            for rival in plan.rivals:
                same = self._agree(self._entries.load(query.scope, rival), fresh)
                if same:
                    return lesson._replace(group=rival.group, grouped=lesson.same is not None)
                grouped &= same is not None
        return lesson._replace(grouped=grouped)

    def is_redundant(self, lesson: Lesson) -> bool:
        """Whether the decision wants no entry for the fresh answer."""
        keeps_all = getattr(self._decision, "keeps_agreeing", True)
        return bool(lesson.same) and lesson.plan.choice is not None and not keeps_all

    def finish_later(self, lesson: Lesson, entry: Entry) -> None:
        """`entry` is that of the fresh answer. Raises terrace.Error."""
        if lesson.grouped and lesson.noted:
            return
        if lesson.stored:  # a lesson that waits holds little memory
            text = "" if lesson.grouped else lesson.stored.text
            lesson = lesson._replace(stored=lesson.stored._replace(text=text, data=b""))
        lesson = lesson._replace(fresh=None) if lesson.grouped else lesson
        urgent = lesson.audit and not lesson.noted
        with self._changed:
            queue = self._audits if urgent else self._others
            if len(queue) < _WAITING_MAX:
                queue.append((lesson, entry))
                if not self._working:
                    threading.Thread(target=self._work, name="terrace-compare", daemon=True).start()
                    self._working = True
                return
        self._totals.add("not_compared")
        if urgent:  # it stands for hits, so it cannot just be left out
            self._note(lesson._replace(same=False))

    def is_behind(self) -> bool:
        """Whether so many audits wait that wrong hits would go unnoticed."""
        return len(self._audits) >= _AUDITS_BEHIND

    def wait(self, timeout: float | None) -> bool:
        with self._changed:
            return self._changed.wait_for(lambda: not self._working, timeout)

    def forget(self, timeout: float) -> None:
        """Drops the comparisons that wait, and waits for the one that runs."""
        with self._changed:
            self._audits.clear()
            self._others.clear()
        self.wait(timeout)

    def _agree(self, stored: Answer | None, fresh: str | None) -> bool | None:
        if stored is None or fresh is None:
            return False
        if self._same_answer:
            return stored.text == fresh or bool(self._same_answer(stored.text, fresh))
        return meaning.at_once(stored.text, fresh)

    def _note(self, lesson: Lesson) -> None:
        query, plan, _, stored, _, same, *_ = lesson
        if stored and plan.entry and plan.choice and not query.is_opposed_to(stored.asked):
            note = self._decision.note(plan.choice, bool(same), plan.source)
            self._entries.add_note(query.scope, plan.entry, note, plan.pool)
            audit = lesson.audit
            self._totals.add(
                "compared", agreed=bool(same), audited=audit, audited_wrong=audit and not same
            )

    def _work(self) -> None:
        while True:
            with self._changed:
                if not (queue := self._audits or self._others):
                    self._working = False
                    self._changed.notify_all()
                    return
                lesson, entry = queue.popleft()
            try:
                self._finish(lesson, entry)
            except Error as error:
                self._totals.failed(error)
            except Exception as error:  # of ONNX Runtime; the thread must go on
                self._totals.add("not_compared")
                self._totals.warn_once("comparison", f"a comparison of answers failed: {error!r}")

    def _finish(self, lesson: Lesson, entry: Entry) -> None:
        query, plan, fresh, stored, *_ = lesson
        if lesson.same is not None and not lesson.noted:
            self._note(lesson)
        if fresh is None or plan.entry is None:
            return
        near = self._answers_near(query, entry)
        # Earlier comparisons may have regrouped the candidate since the plan.
        candidate = next((e.group for e in near if e.key == plan.entry.key), plan.entry.group)
        texts: dict[int, list[str]] = {candidate: [stored.text]} if stored else {}
        for other, text in near.items():
            texts.setdefault(other.group, []).append(text)
        if lesson.same is None:
            lesson = lesson._replace(same=_agrees_with_group(fresh, texts[candidate]))
            self._note(lesson)
        if self.is_redundant(lesson):
            self._entries.remove(query.scope, entry)
            return
        groups = _groups_of(fresh, texts, candidate, bool(lesson.same))
        sizes = Counter(other.group for other in near)
        group = max(groups, key=sizes.__getitem__, default=entry.group)
        for each in (entry, *(other for other in near if other.group in groups)):
            if each.group != group:
                self._entries.regroup(query.scope, each, group)

    def _answers_near(self, query: Query, own: Entry) -> dict[Entry, str]:
        near = {}
        for entry, *_ in self._entries.search(query, _NEIGHBORS):
            if entry.key not in (b"", own.key) and (text := self._entries.text(query.scope, entry)):
                near[entry] = text
        return near


def _groups_of(fresh: str, texts: dict[int, list[str]], candidate: int, same: bool) -> list[int]:
    """The groups among `texts` that have the fresh answer. `same`: whether the candidate's has."""
    likeness = {
        group: max(meaning.likeness(fresh, text) for text in answers)
        for group, answers in texts.items()
        if group != candidate
    }
    others = sorted(likeness, key=likeness.__getitem__, reverse=True)[:_GROUPS_MAX]
    return [candidate] * same + [g for g in others if _agrees_with_group(fresh, texts[g])]


def _agrees_with_group(fresh: str, texts: list[str]) -> bool:
    """`texts` begins with the answer that would be served. A near copy shows a changed fact best,
    so one that differs decides, even if the group has another answer that agrees."""
    wordings = {meaning.plain_words(text): text for text in texts}.values()
    nearest = sorted(wordings, key=lambda text: -meaning.likeness(fresh, text))[:_WORDINGS_MAX]
    if copies := [t for t in (texts[0], *nearest) if meaning.likeness(fresh, t) >= _COPY_MIN]:
        return all(meaning.same_meaning(text, fresh) for text in dict.fromkeys(copies))
    return any(meaning.same_meaning(text, fresh) for text in nearest)
