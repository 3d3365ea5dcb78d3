"""The kinds of plug-ins, and what they get.

A plug-in is a frozen dataclass. Its repr() names what it stores, so that must show all settings.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Sequence
from typing import ClassVar, Protocol

import torch

from terrace.engines.transformers.importance.attention import Rows
from terrace.engines.transformers.importance.budgets import Budget, Uniform
from terrace.engines.transformers.importance.eviction import Eviction
from terrace.engines.transformers.importance.scores import Score, StreamingLlm
from terrace.engines.transformers.importance.stored import Kept, StoredContext

# Of one layer: takes the query, and starts to fetch. The layer attends to its other rows, and only
# then takes the rows of the result.
Step = Callable[[torch.Tensor], Iterable[Rows]]


class Rest(Protocol):
    def open(self, stored: StoredContext, kept: Sequence[Kept]) -> list[Step]:
        """For each layer, what stands for the rows that it has not kept."""


class Fetch(Protocol):
    kept_share: ClassVar[float]  # of the budget: the best rows by the score, which always stay

    def open(self, stored: StoredContext, kept: Sequence[Kept], share: float) -> list[Step]:
        """For each layer, the rows that it fetches for a query. `share` is the budget."""


@dataclasses.dataclass(frozen=True)
class Method:
    score: Score = dataclasses.field(default_factory=StreamingLlm)
    budget: Budget = dataclasses.field(default_factory=Uniform)
    rest: Rest | None = None
    fetch: Fetch | None = None
    eviction: Eviction | None = None  # of the tokens after the context; None: all stay

    def __post_init__(self) -> None:
        calls = {"score": "scores", "budget": "counts", "eviction": "keep"}
        for kind, plug_in in vars(self).items():
            if plug_in is None and kind not in ("score", "budget"):
                continue
            call = calls.get(kind, "open")
            if not dataclasses.is_dataclass(plug_in) or isinstance(plug_in, type):
                raise ValueError(f"{kind} is {plug_in!r}; it must be an object of a dataclass")
            if not hasattr(plug_in, call):
                raise ValueError(f"{kind} is {plug_in!r}, which has no {call}()")
        if self.fetch is not None and (self.rest is not None or self.budget != Uniform()):
            raise ValueError("a method that fetches again needs the uniform budget, and no rest")
