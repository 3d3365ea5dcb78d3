"""The repair methods, as a request names them. repair.py has what each of them does."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Method:
    amount: float  # by default
    unit: str  # of the amount: "percent", "tokens", or "" if it has none
    reads_question: bool = False  # so the documents' KV depends on what follows them
    alone: bool = False  # by default, documents are computed without the shared prefix


METHODS = {
    "query": Method(28, "percent", reads_question=True),
    "none": Method(0, ""),
    "epic": Method(16, "tokens"),
    "mpic": Method(32, "tokens"),
    "mepic": Method(0, ""),
    "cacheblend": Method(15, "percent"),
    "cachecraft": Method(40, "percent"),
    "cacheclip": Method(20, "percent", reads_question=True),
    "kvlink": Method(0, "", alone=True),
}
DEFAULT_METHOD = "query"
# It needs a padded prompt, so it is not among the methods for a text with separators.
ALIGNED = "mepic-aligned"
AMOUNT_RULE = "0, or at least 1: it counts percent or tokens, so write 15 for 15 %"


def is_fraction(amount: object) -> bool:
    """A request with such an amount means a share of 1, and would get almost no repair."""
    return isinstance(amount, float) and 0 < amount < 1
