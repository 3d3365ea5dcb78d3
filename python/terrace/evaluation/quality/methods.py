"""Measures what each importance method costs a model at each budget, on a real node.

The contexts and questions are those of quality.measure(). A context is scored once, before any
question is known.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import torch

import terrace
from terrace.engines.core.transformers_names import call_with_cache
from terrace.engines.transformers import KvStore
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.importance import Method
from terrace.engines.transformers.importance.fetch.kvpr import Kvpr
from terrace.engines.transformers.kv_store import CONTEXT_TOKENS_MIN
from terrace.evaluation.quality import tasks
from terrace.evaluation.quality.forms import PATIENT
from terrace.evaluation.quality.memory import heap_bytes
from terrace.evaluation.quality.prefill import Prefill
from terrace.evaluation.quality.report import Costs, MethodRow
from terrace.local_node import LocalNode

_PROBE_TOKENS = 16  # decoded for the costs
# The tables of a method take at most so many times the bytes of the context's KV.
_TABLES_BYTES, _FETCHING_TABLES_BYTES = 2, 4


class MethodMeter:
    """Measures context after context, so that only the KV of one is in memory."""

    def __init__(
        self,
        model: Any,
        tokenizer: Any,
        methods: Mapping[str, Method],
        budgets: Sequence[float],
        *,
        tokens: int,
        generated: int = 0,
        step: int = 1,
        progress: Callable[[str], object] = lambda _: None,
    ) -> None:
        """`generated`: so many of the `tokens` of each context are not stored. The model gets these
        last ones `step` at a time, as if it had generated them, so the facts in them depend on the
        method's eviction. ValueError: a wrong argument."""
        if not 0 <= generated <= tokens - CONTEXT_TOKENS_MIN:
            raise ValueError(
                f"{generated} of {tokens} tokens are generated; {CONTEXT_TOKENS_MIN} must be left"
            )
        self._model, self._tokenizer, self._progress = model, tokenizer, progress
        self._methods, self._budgets = methods, list(dict.fromkeys(budgets))
        self._run = functools.partial(_Run, model, generated=generated, step=step)
        self._first_uses: dict[str, list[float]] = defaultdict(list)
        self._grades: dict[tuple[str, float], list[tasks.Grade]] = defaultdict(list)
        self._costs: dict[tuple[str, float], Costs] = {}

    def add(self, prefill: Prefill) -> None:
        """Measures all methods on one context. terrace.Error: the node failed."""
        for name, method in self._methods.items():
            self._measure(name, method, prefill)
            gc.collect()  # a closed store holds its save ring of 1 GiB until it is collected

    @torch.no_grad()  # type: ignore[untyped-decorator]
    def _measure(self, name: str, method: Method, prefill: Prefill) -> None:
        whole = prefill.kv.nbytes
        size = whole * (_FETCHING_TABLES_BYTES if method.fetch else _TABLES_BYTES)
        with _store(self._model, self._tokenizer, size) as store:
            run = self._run(store, method, prefill.task)
            with prefill.reused(Decoder(self._model)) as saved:
                self._first_uses[name].append(run.store_once() + sum(saved))
            for budget in self._budgets:
                grade = tasks.grade(prefill.task, run.predict(budget), prefill.exact)
                self._grades[name, budget].append(grade)
                self._progress(f"  {name} at {100 * budget:g} %: {grade}")
                if (name, budget) not in self._costs:
                    self._costs[name, budget] = run.costs(budget, whole)

    def rows(self) -> list[MethodRow]:
        rows = []
        for (name, budget), grades in self._grades.items():
            right, kl = sum(each.right for each in grades), [each.kl for each in grades]
            first_use, costs = statistics.median(self._first_uses[name]), self._costs[name, budget]
            rows.append(MethodRow(name, budget, right, statistics.fmean(kl), kl, first_use, costs))
        return rows


@contextlib.contextmanager
def _store(model: Any, tokenizer: Any, size: int) -> Iterator[KvStore]:
    with (
        LocalNode("--dram-bytes", f"{(size >> 28) + 2 << 8}MiB") as node,
        KvStore(model, tokenizer, endpoints=node.endpoint, node_patience=10, **PATIENT) as store,
    ):
        yield store


class _Run:
    """One method on one context."""

    def __init__(
        self,
        model: Any,
        store: KvStore,
        method: Method,
        task: tasks.Task,
        *,
        generated: int,
        step: int,
    ) -> None:
        self.task, self._model, self._store, self._method = task, model, store, method
        self._stored, self._step = len(task.context) - generated, step
        self._cache = functools.partial(store.cache, [*task.context, 0], context=self._stored)

    def store_once(self) -> float:
        """Returns the seconds."""
        began = time.perf_counter()
        self._cache(self._method, 0.5)
        self._store.flush()
        return time.perf_counter() - began

    def predict(self, budget: float) -> list[torch.Tensor]:
        """As tasks.predict(). A method that acts while decoding gets answers token by token."""
        fetch = self._method.fetch  # KVPR fetches the same rows for every query
        if (fetch is None or isinstance(fetch, Kvpr)) and self._method.decoding is None:
            return tasks.predict(self._model, self.task, self._fed(self._loaded(budget)))
        parts = []
        for part in self.task.parts:
            cache = self._fed(self._loaded(budget))
            passes = [part.tokens[: part.given], *([each] for each in part.tokens[part.given : -1])]
            parts.append(
                torch.cat([self._logits(x, cache) for x in passes]).float().log_softmax(-1)
            )
        return parts

    def costs(self, budget: float, whole: int) -> Costs:
        """`whole`: the bytes of the context's KV."""
        before, began = self._bytes_read(), time.perf_counter()
        cache = self._loaded(budget)
        load_seconds = time.perf_counter() - began
        first, *tokens = self.task.parts[0].tokens[: _PROBE_TOKENS + 1]
        self._logits([first], self._fed(cache))
        at_start, began = self._bytes_read(), time.perf_counter()
        for token in tokens:
            self._logits([token], cache).cpu()  # waits for a GPU
        seconds, read = time.perf_counter() - began, self._bytes_read() - at_start
        held = self._allocated()
        del cache
        return Costs(
            (at_start - before) / whole, read / len(tokens) / whole,
            (held - self._allocated()) / whole, load_seconds, seconds / len(tokens),
        )  # fmt: skip

    def _loaded(self, budget: float) -> Any:
        cache = self._cache(self._method, budget)
        if not cache.loaded_tokens:
            raise terrace.Error(terrace.Status.NOT_FOUND, "the node has not kept the context")
        return cache

    def _fed(self, cache: Any) -> Any:
        for first in range(self._stored, len(self.task.context), self._step):
            ids = torch.tensor([self.task.context[first : first + self._step]])
            call_with_cache(self._model.model, cache, ids.to(self._model.device))
        return cache

    def _logits(self, tokens: Sequence[int], cache: Any) -> torch.Tensor:
        ids = torch.tensor([tokens], device=self._model.device)
        return call_with_cache(self._model, cache, ids, logits_to_keep=1).logits[0]

    def _bytes_read(self) -> int:
        self._store.flush()
        return sum(self._store.ranked.tier_bytes.values())

    def _allocated(self) -> int:
        device = self._model.device
        return heap_bytes() + int(
            torch.cuda.memory_allocated(device) if device.type == "cuda" else 0
        )
