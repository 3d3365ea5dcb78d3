"""Whether to serve the answer of a similar question. Pure: what a decision learns are notes, which
the cache keeps in the index, so every process that reads them comes to the same state."""

from __future__ import annotations

import enum
import math
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from operator import mul
from typing import NamedTuple, Protocol


class Candidate(NamedTuple):
    """A stored question near the one that is asked."""

    similarity: float
    group: int  # equal for entries whose answers are the same
    allowed: bool = True  # False: it is evidence, and must not be served
    notes: Sequence[bytes] = ()  # what was observed for this entry


class Choice(NamedTuple):
    candidate: int  # its position
    serve: float  # the probability with which to serve it. Otherwise the model answers
    risk: float = 0.0  # the estimated probability that its answer is wrong
    evidence: tuple[float, ...] = ()  # for note()


class Source(enum.IntEnum):
    """How it became known whether a candidate was right."""

    MISS = 0  # the model answered a request for which the choice was made
    HIT = 1  # a report
    STORE = (
        2  # the model answered, and the choice was made afterwards. There may have been no check
    )


class Learner(Protocol):
    """A decision's state for one scope. One thread uses it at a time."""

    def choose(self, candidates: Sequence[Candidate]) -> Choice:
        """`candidates` are nearest first, and at least one is allowed."""

    def learn(self, note: bytes) -> None:
        """Takes the scope's next note."""


class Decision(Protocol):
    @property
    def neighbors(self) -> int:
        """How many candidates it wants to see."""

    @property
    def learns(self) -> bool:
        """False: it needs no notes, and no answers are compared."""

    def learner(self) -> Learner:
        """The state of a scope without notes."""

    def note(self, choice: Choice, correct: bool, source: Source) -> bytes:
        """At most 128 bytes for the entry and the scope."""


@dataclass(frozen=True)
class FixedThreshold:
    """Serves the nearest question's answer if the cosine is at least `similarity`. It learns
    nothing, and bounds no error rate."""

    similarity: float = 0.9
    neighbors = 24
    learns = False

    def __post_init__(self) -> None:
        if not 0 < self.similarity <= 1:
            raise ValueError(f"similarity is {self.similarity}; it must be above 0 and at most 1")

    def learner(self) -> FixedThreshold:
        return self

    def choose(self, candidates: Sequence[Candidate]) -> Choice:
        first = next(i for i, candidate in enumerate(candidates) if candidate.allowed)
        return Choice(first, float(candidates[first].similarity >= self.similarity))

    def learn(self, note: bytes) -> None:
        pass

    def note(self, choice: Choice, correct: bool, source: Source) -> bytes:
        return b""


_FEATURES = 6
_NOTE = struct.Struct(f"<B?Bff{_FEATURES}f")  # the version, then an _Observation
_NOTE_VERSION = 1

_PRIOR_VARIANCE = 4.0  # of each weight
_DRIFT_VARIANCE = 1e-5  # added with each note, so that old notes fade
_ENTRY_VARIANCE = 1.0  # of an entry's offset from the shared curve, in logits
_RISK_FACTOR = 5.0  # no hit is more than so many times as risky as the stated rate
_MARGIN_HITS = 200  # safe hits that it takes to allow the riskiest
_SPENT_SHARE = 0.7  # of the stated rate; the rest is left for chance
_LEAD_MAX = 8.0
_ALARM_DECAY = 0.85  # with each right answer in an audit
_AUDITS_TO_RUIN = 3.0  # one wrong answer in an audit costs less than the balance over this


@dataclass(frozen=True)
class LearnedThreshold:
    """Learns for each entry how near a question must be, so that at most `error_rate` of the
    requests get a wrong answer. At least `audit_rate` of the questions that could be served go to
    the model instead, to measure that. docs/semantic/cache.md has the method and its limits."""

    error_rate: float = 0.02
    audit_rate: float = 0.05
    neighbors = 24
    learns = True

    def __post_init__(self) -> None:
        for name in ("error_rate", "audit_rate"):
            if not 0 < getattr(self, name) < 1:
                raise ValueError(
                    f"{name} is {getattr(self, name)}; it must be between 0 and 1: 0.02 is 2 %"
                )

    def learner(self) -> Learner:
        return _Learned(self)

    def note(self, choice: Choice, correct: bool, source: Source) -> bytes:
        return _NOTE.pack(
            _NOTE_VERSION, correct, source, choice.serve, choice.risk, *choice.evidence
        )


class _Learned:
    """The curve says which hits are worth their risk. The balance keeps the rate also where the
    curve is wrong."""

    def __init__(self, options: LearnedThreshold) -> None:
        self._options = options
        self._curve = _Curve()
        self._balance = 0.0  # wrong answers that the requests so far allow, less those served
        self._margin = 0.0  # 0 to 1: how much safer than the stated rate the last hits were
        self._alarm = 0.0  # the least share to audit. A wrong answer may be the first of many

    def choose(self, candidates: Sequence[Candidate]) -> Choice:
        position, evidence = _evidence_of(candidates)
        risk = self._curve.risk(evidence, candidates[position].notes)
        risk_max = self._options.error_rate * (1 + (_RISK_FACTOR - 1) * self._margin)
        if risk > min(risk_max, 0.5) or self._balance <= _AUDITS_TO_RUIN:
            return Choice(position, 0.0, risk, evidence)
        audit = max(_AUDITS_TO_RUIN / self._balance, self._alarm)
        return Choice(position, 1 - audit, risk, evidence)

    def learn(self, note: bytes) -> None:
        if (seen := _observation(note)) is None:
            return
        self._curve.update(seen.evidence, seen.correct)
        if seen.serve:
            self._alarm = (
                _ALARM_DECAY * self._alarm if seen.correct else min(self._alarm + 0.5, 0.9)
            )
        if seen.source == Source.HIT:
            self._balance -= not seen.correct
            return
        # An audit stands for itself and for the hits that were served in its place.
        requests = 1 / (1 - seen.serve)
        proven = requests if seen.source == Source.MISS else 1
        earned = _SPENT_SHARE * self._options.error_rate * proven
        spent = 0 if seen.correct else requests - 1
        limit = _AUDITS_TO_RUIN / self._options.audit_rate
        self._balance = min(self._balance + earned - spent, limit)
        safer = (requests - 1) * (_SPENT_SHARE - seen.risk / self._options.error_rate)
        self._margin = max(0.0, min(self._margin + safer / _MARGIN_HITS, 1.0))


class _Observation(NamedTuple):
    correct: bool
    source: int
    serve: float
    risk: float
    evidence: Sequence[float]


def _observation(note: bytes) -> _Observation | None:
    """None: the note is of another decision or version."""
    if len(note) != _NOTE.size or note[0] != _NOTE_VERSION:
        return None
    _, correct, source, serve, risk, *evidence = _NOTE.unpack(note)
    if not (0 <= serve < 1 and 0 <= risk <= 1 and math.isfinite(sum(evidence))):
        return None
    return _Observation(correct, source, serve, risk, evidence)


def _evidence_of(candidates: Sequence[Candidate]) -> tuple[int, tuple[float, ...]]:
    """The nearest allowed candidate, and what speaks for its answer. All but one of the features
    are ratios of distances, which depend little on the embedding's scale."""
    position = next(i for i, candidate in enumerate(candidates) if candidate.allowed)
    group = candidates[position].group
    distances = [max(1 - candidate.similarity, 0) + 0.01 for candidate in candidates]
    same = [d for d, c in zip(distances, candidates, strict=True) if c.group == group]
    other = [d for d, c in zip(distances, candidates, strict=True) if c.group != group]
    own = distances[position]
    lead = other[0] / same[0] if other else len(same)  # of this answer over the next
    support = sum((distances[0] / d) ** 3 for d in same)
    against = sum((distances[0] / d) ** 3 for d in other)
    return position, (
        1.0,
        -math.log(own) - 1.5,
        math.log(min(lead, _LEAD_MAX)),
        math.log(support + 0.1),
        math.log(against + 0.1),
        float(len(same) == 1),
    )


class _Curve:
    """A Bayesian logistic regression from the evidence to "the answer is right", shared by all
    entries of a scope. The weights have a normal distribution, which each note updates."""

    def __init__(self) -> None:
        self._mean = [0.0] * _FEATURES
        self._covariance = [
            [_PRIOR_VARIANCE * (i == j) for j in range(_FEATURES)] for i in range(_FEATURES)
        ]

    def risk(self, evidence: Sequence[float], entry_notes: Sequence[bytes]) -> float:
        """The probability of a wrong answer. The entry's own notes move its threshold."""
        seen = [
            (_dot(self._mean, o.evidence), o.correct) for o in map(_observation, entry_notes) if o
        ]
        offset = _mode(seen, _ENTRY_VARIANCE)
        variance = _dot(evidence, [_dot(row, evidence) for row in self._covariance])
        return _sigmoid(math.sqrt(variance) - _dot(self._mean, evidence) - offset)

    def update(self, evidence: Sequence[float], correct: bool) -> None:
        direction = [_dot(row, evidence) for row in self._covariance]
        logit, variance = _dot(self._mean, evidence), _dot(evidence, direction)
        step = _mode([(logit, correct)], variance)
        right = _sigmoid(logit + step)
        shrink = right * (1 - right) / (1 + variance * right * (1 - right))
        for i, along in enumerate(direction):
            self._mean[i] += along * step / variance
            row = [
                c - shrink * along * d for c, d in zip(self._covariance[i], direction, strict=True)
            ]
            row[i] += _DRIFT_VARIANCE
            self._covariance[i] = row


def _mode(seen: Sequence[tuple[float, bool]], variance: float) -> float:
    """The most probable offset to the logits of `seen`, if its prior is normal around 0."""
    offset = 0.0
    for _ in range(20):
        slope, curvature = -offset / variance, 1 / variance
        for logit, correct in seen:
            right = _sigmoid(logit + offset)
            slope += correct - right
            curvature += right * (1 - right)
        step = slope / curvature
        offset += max(-1.0, min(step, 1.0))  # Newton's method overshoots where the curve is flat
        if abs(step) < 0.01:
            break
    return offset


def _dot(a: Sequence[float], b: Sequence[float]) -> float:
    total: float = sum(map(mul, a, b))
    return total


def _sigmoid(logit: float) -> float:
    return 1 / (1 + math.exp(min(-logit, 700)))
