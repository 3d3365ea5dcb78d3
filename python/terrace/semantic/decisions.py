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
    """Two attributes are optional. `pooled = True`: small scopes share one Learner, and a note has
    at most 120 bytes. `keeps_agreeing = False`: a fresh answer that agrees with the candidate's is
    not stored."""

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
_ALONE = 5  # the feature that says whether no other near entry has the candidate's answer
_NOTE = struct.Struct(f"<B?Bff{_FEATURES}f")  # the version, then an _Observation
_NOTE_VERSION = 1

# Before any note: a near entry is right more often, and above all one that leads other answers.
_PRIOR = (1.0, 4.0, 7.0, 1.0, -0.25, 0.5)
_PRIOR_VARIANCES = (3.0, 10.0, 3.0, 2.0, 2.0, 2.0)  # the effect of distance varies by embedding
_DRIFT_VARIANCE = 1e-5  # added with each note, so that old notes fade
_ENTRY_VARIANCE = 0.3  # of an entry's offset from the shared curve, in logits
_PRIOR_SAFE, _PRIOR_SAFE_WRONG = 3.0, 0.03  # comparisons that seemed safe, and the wrong ones
_SAFE_KEPT = 2000.0  # older ones fade
_SAFE_TRUSTED = 100.0  # with far fewer, the floor counts twice
_DOUBT = 0.2  # how much the variance of a logit counts
_LEAD_MAX = 8.0

_SPENT_SHARE = 0.72  # of the stated rate; the rest is left for chance
_RISK_PER_BALANCE = 0.12  # the riskiest hit that one unspent wrong answer allows
_RISK_FACTOR = 25.0  # no hit is more than so many times as risky as the stated rate
_RISK_MAX = 0.45
_BALANCE_MAX = 4.0  # so that no stretch of requests spends the savings of another
_AGREED_MIN = 5  # comparisons before the first hit; the prior alone proves nothing
_BROKEN_RISK = 0.2  # the alarm weighs the curve against a stream with this share of wrong hits
_AUDIT_MAX = 0.9  # below 1, so that an audit differs from a refusal, and can end the alarm
_UNCONFIRMED_AUDIT = 0.2  # an odd answer that nothing confirms would be wrong in each of its hits
_RESERVE = 100.0  # wrong answers


@dataclass(frozen=True)
class LearnedThreshold:
    """Learns for each entry how near a question must be, so that at most `error_rate` of the
    requests get a wrong answer. At least `audit_rate` of the questions that could be served go to
    the model instead, to measure that. docs/design/semantic-cache.md has the method, and
    docs/semantic/cache.md its limits."""

    error_rate: float = 0.02
    audit_rate: float = 0.05
    neighbors = 24
    learns = True
    pooled = True  # small scopes share one learner

    def __post_init__(self) -> None:
        check_share("error_rate", self.error_rate)
        check_share("audit_rate", self.audit_rate)

    def learner(self) -> Learner:
        return _Learned(self)

    def note(self, choice: Choice, correct: bool, source: Source) -> bytes:
        return _NOTE.pack(
            _NOTE_VERSION, correct, source, choice.serve, choice.risk, *choice.evidence
        )


class _Learned:
    """The curve gives each hit's risk, and the balance how much risk may be taken. The alarm
    notices soon that the curve is wrong. The reserve keeps the rate in the long run in any case."""

    def __init__(self, options: LearnedThreshold) -> None:
        self._options = options
        self._curve = _Curve()
        # Both are the wrong answers that the requests so far allow, less those served. The reserve
        # counts those by the audits alone: without bias, but too coarsely to steer by.
        self._balance = 0.0
        self._reserve = _RESERVE
        self._agreed = 0
        self._alarm = 1.0  # how much more probable the last audits are if the curve is wrong

    def choose(self, candidates: Sequence[Candidate]) -> Choice:
        position, evidence = _evidence_of(candidates)
        risk = self._curve.risk(evidence, candidates[position].notes)
        rate = self._options.error_rate
        risk_max = min(_RISK_PER_BALANCE * self._balance, _RISK_FACTOR * rate, _RISK_MAX)
        if risk >= risk_max or self._reserve <= 1 or self._agreed < _AGREED_MIN:
            return Choice(position, 0.0, risk, evidence)
        # Near the limit a hit is hardly worth its risk, and an audit teaches the most.
        audit = min(max(self._options.audit_rate * self._alarm, (risk / risk_max) ** 2), _AUDIT_MAX)
        audit = max(audit, self._options.audit_rate, 1 / self._reserve)
        if evidence[_ALONE] and not candidates[position].notes:
            audit = max(audit, _UNCONFIRMED_AUDIT)
        return Choice(position, 1 - audit, risk, evidence)

    def learn(self, note: bytes) -> None:
        if (seen := _observation(note)) is None:
            return
        self._curve.update(seen.evidence, seen.correct)
        self._agreed += seen.correct
        wrong = not seen.correct
        if seen.serve:
            expected = min(max(seen.risk, 0.001), _BROKEN_RISK)
            ratio = _BROKEN_RISK / expected if wrong else (1 - _BROKEN_RISK) / (1 - expected)
            self._alarm = max(1.0, min(self._alarm * ratio, 1 / self._options.audit_rate))
        if seen.source == Source.HIT:
            self._balance -= wrong
            self._reserve -= wrong
            return
        # An audit stands for itself and for the hits that were served in its place.
        hits = seen.serve / (1 - seen.serve)
        allowed = self._options.error_rate * (1 + (hits if seen.source == Source.MISS else 0))
        spent = hits * seen.risk + min(hits, 1) * (wrong - seen.risk)
        self._balance = min(self._balance + _SPENT_SHARE * allowed - spent, _BALANCE_MAX)
        self._reserve = min(self._reserve + allowed - hits * wrong, 2 * _RESERVE)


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
    entries. The weights have a normal distribution, which each note updates.

    A model also varies its answer for no visible reason. That is a risk of even the safest hit,
    which the regression would miss, so the curve has a floor."""

    def __init__(self) -> None:
        self._safe, self._safe_wrong = _PRIOR_SAFE, _PRIOR_SAFE_WRONG
        self._mean = list(_PRIOR)
        self._covariance = [
            [_PRIOR_VARIANCES[i] * (i == j) for j in range(_FEATURES)] for i in range(_FEATURES)
        ]

    def risk(self, evidence: Sequence[float], entry_notes: Sequence[bytes]) -> float:
        """The probability of a wrong answer. The entry's own notes move its threshold."""
        seen = [
            (_dot(self._mean, o.evidence), o.correct) for o in map(_observation, entry_notes) if o
        ]
        offset = _mode(seen, _ENTRY_VARIANCE)
        variance = _dot(evidence, [_dot(row, evidence) for row in self._covariance])
        risk = _mean_risk(_dot(self._mean, evidence) + offset, variance)
        floor = self._safe_wrong / self._safe * (1 + _SAFE_TRUSTED / (_SAFE_TRUSTED + self._safe))
        return risk + (1 - risk) * min(floor, 1)

    def update(self, evidence: Sequence[float], correct: bool) -> None:
        direction = [_dot(row, evidence) for row in self._covariance]
        logit, variance = _dot(self._mean, evidence), _dot(evidence, direction)
        self._update_floor(_mean_risk(logit, variance), correct)
        step = _mode([(logit, correct)], variance)
        right = sigmoid(logit + step)
        shrink = right * (1 - right) / (1 + variance * right * (1 - right))
        for i, along in enumerate(direction):
            self._mean[i] += along * step / variance
            row = [
                c - shrink * along * d for c, d in zip(self._covariance[i], direction, strict=True)
            ]
            row[i] += _DRIFT_VARIANCE
            self._covariance[i] = row

    def _update_floor(self, risk: float, correct: bool) -> None:
        """A comparison counts as far as the floor, and not the regression, makes its risk."""
        floor = self._safe_wrong / self._safe
        share = floor / (risk + floor)
        kept = 1 - share / _SAFE_KEPT
        self._safe = kept * self._safe + share
        self._safe_wrong = kept * self._safe_wrong + (0 if correct else share**2)


def _mean_risk(logit: float, variance: float) -> float:
    """1 - sigmoid, drawn towards a half while the logit is uncertain."""
    return sigmoid(-logit / math.sqrt(1 + _DOUBT * variance))


def _mode(seen: Sequence[tuple[float, bool]], variance: float) -> float:
    """The most probable offset to the logits of `seen`, if its prior is normal around 0."""
    offset = 0.0
    for _ in range(20):
        slope, curvature = -offset / variance, 1 / variance
        for logit, correct in seen:
            right = sigmoid(logit + offset)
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


def check_share(name: str, share: float) -> None:
    if not 0 < share < 1:
        raise ValueError(f"{name} is {share}; it must be between 0 and 1: 0.02 is 2 %")


def sigmoid(logit: float) -> float:
    return 1 / (1 + math.exp(min(-logit, 700)))
