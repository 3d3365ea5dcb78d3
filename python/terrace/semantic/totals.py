"""The semantic cache's counts, and what its log says about them."""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping

from terrace.errors import Error

HITS = ("identical", "similar")
# Why a request missed, and what helps if most do.
_MISSES = {
    "empty": "their scope had no entry. The model, the tools, the system messages and `scope` must "
    "be equal, so keep what changes with each request out of them, or share more widely",
    "uncertain": "no stored question was near enough",
    "audit": "they were audits. Their share falls while the audited answers are right",
    "guard": "the nearest questions differed in numbers, negations, opposites, order or language",
    "dialogue": "their earlier messages differed. See the option `dialogue`",
    "judge": "your judge refused them",
    "rejected": "feedback() had reported their hits as wrong",
    "gone": "the nodes had evicted the answer. Give the nodes more memory, or an NVMe tier",
    "unsupported": "they had tool calls, tool results or parts that are no text",
    "unavailable": "a node or the index service failed",
    "unread": "the embedding cannot read them: they are too long, or have characters that it does "
    "not know. Only identical ones hit. Choose another `embedding`, or shorten them",
    "loading": "the embedding model is not loaded. Give `embedding` a folder if the model hub is "
    "out of reach",
}
REASONS = (*HITS, *_MISSES)
_TOTALS = ("checks", "hits", "misses", "stores", "failures", "seconds_saved", "cost_saved")
_COMPARISONS = ("compared", "agreed", "audited", "audited_wrong", "reported_wrong")
_ALWAYS_ZERO = ("behind", "not_compared")  # programs of 0.3 and 0.4 read them
_FIRST_REVIEW = 250  # checks. Each later review comes after twice as many
_HITS_LOW = 0.1  # of the requests that are no repeats

_log = logging.getLogger("terrace.semantic")


class Totals:
    """Thread-safe. `learns`: whether the decision compares answers."""

    def __init__(self, learns: bool) -> None:
        self._learns = learns
        self._lock = threading.Lock()
        names = (*_TOTALS, *_COMPARISONS, *REASONS, *_ALWAYS_ZERO)
        self._counts: dict[str, float] = dict.fromkeys(names, 0)
        self._reviewed = dict(self._counts)
        self._logged: set[object] = set()

    def add(self, *ones: str, **amounts: float) -> None:
        with self._lock:
            for name, amount in (dict.fromkeys(ones, 1) | amounts).items():
                self._counts[name] += amount
            if self._counts["checks"] < max(2 * self._reviewed["checks"], _FIRST_REVIEW):
                return
            recent = {name: count - self._reviewed[name] for name, count in self._counts.items()}
            self._reviewed = dict(self._counts)
        if advice := why_hits_are_low(recent, self._learns):
            _log.warning("%s", advice)

    def copy(self) -> dict[str, float]:
        with self._lock:
            return dict(self._counts)

    def missed(self, reason: str) -> None:
        """Logs the first miss that the cache cannot mend by learning."""
        if reason in ("unread", "loading"):
            self.warn_once(reason, f"some questions miss the semantic cache, as {_MISSES[reason]}")

    def failed(self, error: Error) -> None:
        self.add("failures")
        self.warn_once(error.status, f"the semantic cache misses while this lasts: {error}")

    def warn_once(self, kind: object, text: str) -> None:
        if kind not in self._logged:
            self._logged.add(kind)
            _log.warning("%s", text)


def why_hits_are_low(counts: Mapping[str, float], learns: bool) -> str | None:
    """For the counts of a stretch of requests. None: enough of them hit."""
    new = counts["checks"] - counts["identical"]
    if counts["similar"] >= _HITS_LOW * new or counts["hits"] >= counts["misses"]:
        return None
    reason = max(_MISSES, key=counts.__getitem__)
    why = _MISSES[reason]
    if reason == "uncertain":
        why += ". " + (_why_uncertain(counts) if learns else "A lower threshold serves more")
    return (
        f"of the last {new:.0f} new questions, the semantic cache served {counts['similar']:.0f}. "
        f"{counts[reason]:.0f} missed with the reason {reason!r}: {why}"
    )


def _why_uncertain(counts: Mapping[str, float]) -> str:
    if counts["stores"] < counts["uncertain"] / 2:
        return f"Only {counts['stores']:.0f} answers were stored; call store() after every miss"
    return (
        f"{counts['agreed']:.0f} of {counts['compared']:.0f} fresh answers agreed with that of the "
        "nearest question. Free text rarely agrees: ask the model for labels or fixed answers, or "
        "set `same_answer`. If the answers really differ, only a higher `error_rate` serves more"
    )
