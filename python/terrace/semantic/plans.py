"""From a search to a plan for one request: which entry may answer it, and how surely."""

from __future__ import annotations

import threading
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Generic, NamedTuple, TypeVar

from terrace.index import NoteCursor
from terrace.semantic.decisions import Candidate, Choice, Decision, Learner, Source
from terrace.semantic.entries import Entries, Entry
from terrace.semantic.query import Query, stages

_SCOPES_KEPT = 4096
_RIVALS_MAX = 2

Value = TypeVar("Value")


class Recent(Generic[Value]):
    """The last values that were put or got. Thread-safe."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._values: OrderedDict[bytes, Value] = OrderedDict()
        self._lock = threading.Lock()

    def put(self, key: bytes, value: Value) -> None:
        with self._lock:
            self._values[key] = value
            self._values.move_to_end(key)
            if len(self._values) > self._count:
                self._values.popitem(last=False)

    def get(self, key: bytes) -> Value | None:
        with self._lock:
            if key in self._values:
                self._values.move_to_end(key)
            return self._values.get(key)

    def take(self, key: bytes) -> Value | None:
        with self._lock:
            return self._values.pop(key, None)


class Plan(NamedTuple):
    reason: str  # "identical", "similar", or why no entry may answer
    entry: Entry | None = None
    similarity: float = 0.0
    choice: Choice | None = None  # of "similar"
    rivals: tuple[Entry, ...] = ()  # the nearest entries with other answers, one for each
    source: Source = Source.STORE  # HIT or MISS once check() has followed it


@dataclass
class _Scope:
    learner: Learner
    cursor: NoteCursor = field(default_factory=NoteCursor)
    lock: threading.Lock = field(default_factory=threading.Lock)


class Planner:
    """Thread-safe. Raises terrace.Error."""

    def __init__(self, entries: Entries, decision: Decision, dialogue_similarity: float) -> None:
        self._entries, self._decision = entries, decision
        self._dialogue_similarity = dialogue_similarity
        self._scopes = Recent[_Scope](_SCOPES_KEPT)

    def plan(self, query: Query) -> Plan:
        found = self._entries.search(query, self._decision.neighbors if query.dimensions else 1)
        for entry, *_ in found:
            if entry.digest == query.digest:
                return Plan("identical" if entry.key else "rejected", entry, 1.0)
        if not found or not query.dimensions:
            return Plan("empty")
        ranked = []
        for entry, similarity, sketches, notes in found:
            question, dialogue = stages(query, sketches, similarity)
            if dialogue < self._dialogue_similarity:
                bar = "dialogue"
            else:
                bar = "guard" if entry.guard != query.guard else "" if entry.key else "empty"
            candidate = Candidate(min(question, dialogue), entry.group, not bar, notes)
            ranked.append((candidate, entry, bar))
        ranked.sort(key=lambda item: -item[0].similarity)
        candidates = [candidate for candidate, _, _ in ranked]
        if not any(candidate.allowed for candidate in candidates):
            return Plan(ranked[0][2], similarity=candidates[0].similarity)
        choice = self._choose(query.scope, candidates)
        candidate, chosen, _ = ranked[choice.candidate]
        rivals: dict[int, Entry] = {}
        for _, entry, _ in ranked:
            if entry.key and entry.group != chosen.group and len(rivals) < _RIVALS_MAX:
                rivals.setdefault(entry.group, entry)
        return Plan("similar", chosen, candidate.similarity, choice, tuple(rivals.values()))

    def _choose(self, name: bytes, candidates: list[Candidate]) -> Choice:
        if (scope := self._scopes.get(name)) is None:
            scope = _Scope(self._decision.learner())
            self._scopes.put(name, scope)
        after = scope.cursor
        # Without the lock, so that threads do not wait in turn for a service that is frozen.
        notes, end = self._entries.read_notes(name, after) if self._decision.learns else ([], after)
        with scope.lock:
            if end.log != scope.cursor.log:
                scope.learner, scope.cursor = self._decision.learner(), NoteCursor(end.log)
            if (unread := end.sequence - scope.cursor.sequence) > 0:
                for note in notes[-unread:]:  # another thread may have read the others
                    scope.learner.learn(note)
                scope.cursor = end
            return scope.learner.choose(candidates)
