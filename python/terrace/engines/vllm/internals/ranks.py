"""The tensor-parallel ranks. They run each side pass together, so they must decide alike.

A collective has no name: it pairs with whichever collective another rank starts next. So a rank
that has left a pass must not leave the others inside it. Before each collective the ranks vote on
the CPU. A rank that fails casts one more vote, which ends the work on all of them.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import logging
from collections.abc import Callable, Iterator
from typing import Any

import torch

from terrace.engines.core.features import Refusal

log = logging.getLogger(f"vllm.{__name__}")

_COLLECTIVES = (
    "all_reduce", "all_gather", "all_gatherv", "reduce_scatter", "reduce_scatterv", "gather",
    "broadcast",
)  # fmt: skip

# vLLM's models whose ranks exchange data only through these calls. Many others have their own
# kernels for that, which no vote precedes.
MODELS_WITH_VOTES = frozenset({
    "commandr", "deepseek_v2", "gemma2", "gemma3", "glm4", "glm4_moe", "gpt_oss", "granite",
    "granitemoe", "llama", "mistral", "mixtral", "qwen2", "qwen3", "qwen3_moe", "transformers",
})  # fmt: skip


def has_known_collectives(model: type) -> bool:
    package, _, module = model.__module__.partition(".model_executor.models.")
    return package == "vllm" and module.partition(".")[0] in MODELS_WITH_VOTES


class Vote(enum.IntEnum):
    """The lowest one counts."""

    REFUSED = -3
    NO_MEMORY = -2
    FAILED = -1
    NO = 0
    YES = 1


class Stopped(Exception):
    """All ranks have left their common work, and all have the same `vote`."""

    def __init__(self, vote: Vote, why: str) -> None:
        super().__init__(why)
        self.vote = vote


class Ranks:
    def __init__(self) -> None:
        from vllm.distributed import parallel_state

        self._group = parallel_state.get_tp_group()
        self.count: int = self._group.world_size
        self.own: int = self._group.rank_in_group
        self.first = self.own == 0
        self.reductions = 0  # the model's all-reduces that had a vote
        self._failure: Vote | None = None  # until the end of together()

    def least(self, values: torch.Tensor) -> torch.Tensor:
        return self._reduce(values, torch.distributed.ReduceOp.MIN)

    def total(self, values: torch.Tensor) -> torch.Tensor:
        return self._reduce(values, torch.distributed.ReduceOp.SUM)

    def all(self, holds: bool, size: int = 0) -> bool:
        """Inside together(), raises Stopped if another rank has failed, or has another `size`: that
        of the next collective."""
        if (vote := self._vote(Vote.YES if holds else Vote.NO, size)) < Vote.NO:
            raise Stopped(vote, "it has failed on another rank, whose log says why")
        return vote is Vote.YES

    @contextlib.contextmanager
    def together(self) -> Iterator[None]:
        """Around work with collectives. If it raises on one rank, all ranks raise Stopped."""
        names = [name for name in _COLLECTIVES if self.count > 1 and hasattr(self._group, name)]
        own = {name: vars(self._group)[name] for name in names if name in vars(self._group)}
        for name in names:
            usual = getattr(self._group, name)
            setattr(self._group, name, functools.partial(self._after_vote, name, usual))
        try:
            yield
            self.all(True, size=-1)
        except Exception as error:
            why = str(error) if isinstance(error, Refusal | Stopped) else repr(error)
            raise Stopped(self._vote(_vote_for(error)), why) from error
        finally:
            self._failure = None
            for name in names:
                delattr(self._group, name)
            vars(self._group).update(own)

    def _vote(self, vote: Vote, size: int = 0) -> Vote:
        if self._failure is not None:  # the other ranks vote no more
            return self._failure
        if self.count > 1:
            votes = torch.tensor([int(vote), size, -size], device="cpu")
            least = torch.distributed.ReduceOp.MIN
            torch.distributed.all_reduce(votes, least, group=self._group.cpu_group)
            lowest, smallest, minus_largest = votes.tolist()
            vote = Vote(lowest if smallest == -minus_largest else min(lowest, Vote.FAILED))
        if vote < Vote.NO:
            self._failure = vote
        return vote

    def _reduce(self, values: torch.Tensor, operation: Any) -> torch.Tensor:
        values = values.to("cpu", copy=True)
        if self.count > 1:
            self.all(True, values.numel())
            torch.distributed.all_reduce(values, operation, group=self._group.cpu_group)
        return values

    def _after_vote(self, name: str, usual: Callable[..., Any], *given: Any, **named: Any) -> Any:
        reduces = name == "all_reduce"
        # torch keeps this memory for the result, so a lack of it shows before the vote.
        for each in filter(torch.is_tensor, given):
            each.new_empty((1 if reduces else 2 * self.count, *each.shape))
        self.all(True, sum(each.numel() for each in given) if reduces else 1)
        self.reductions += reduces
        try:
            if reduces:  # it allocates before it sends, so it can be repeated
                with contextlib.suppress(torch.OutOfMemoryError):
                    return usual(*given, **named)
            return usual(*given, **named)
        except Exception as error:
            log.exception(
                "Terrace: %s has failed in an extra forward pass. The worker ends, because the "
                'other ranks would take data of its next batch. "side_pass": false avoids such '
                "passes", name,
            )  # fmt: skip
            raise SystemExit(1) from error


def _vote_for(error: Exception) -> Vote:
    if isinstance(error, torch.OutOfMemoryError):
        return Vote.NO_MEMORY
    return Vote.REFUSED if isinstance(error, Refusal) else Vote.FAILED
