"""Keeps the HiCache backend from storing the KV of a step that SGLang rejects.

SGLang passes a page to its storage only after it has processed the result of that page's step. But
it also passes those of a request that it has ended for an invalid token.
"""

from __future__ import annotations

import functools
import logging
from typing import Any

from terrace.engines.core.features import Refusal
from terrace.engines.core.guard import Guard
from terrace.engines.sglang.internals.running import RunningEngine
from terrace.engines.sglang.internals.scheduler import has_rejected_output
from terrace.engines.sglang.internals.storage import Operation
from terrace.engines.sglang.internals.weights import weights

log = logging.getLogger("terrace")


class AcceptedSteps:
    """Wraps the scheduler's process_batch_result()."""

    def __init__(self, scheduler: Any) -> None:
        self._scheduler = scheduler
        self._guard = Guard(log)
        self._rejected_pages: frozenset[str] | None = frozenset()  # None: any page may be one
        self._rejection_flushes: int | None = None  # the count of flushes at the last rejection
        self._process = scheduler.process_batch_result
        scheduler.process_batch_result = self._process_and_note

    def allow(self, backup: Operation) -> bool:
        """For SGLang's backup thread."""
        if self._rejection_flushes != weights().flushes():
            return True
        rejected = self._rejected_pages
        if rejected is None or not backup.has_prefix:
            return False
        return rejected.isdisjoint(backup.before) and rejected.isdisjoint(backup.stored)

    def _process_and_note(self, batch: Any, result: Any) -> Any:
        returned = self._process(batch, result)
        with self._guard:
            for request in filter(has_rejected_output, batch.reqs):
                self._reject(request)
        return returned

    def _reject(self, request: Any) -> None:
        from sglang.srt.mem_cache.radix_cache import RadixKey

        log.warning(
            "Terrace: SGLang has ended a request for an invalid token. The backend stores no "
            "prompt that may use this request's KV; /flush_cache removes that KV from the engine"
        )
        flushes = weights().flushes()
        earlier = self._rejected_pages if flushes == self._rejection_flushes else frozenset()
        self._rejected_pages = None  # stays if the pages are unknown
        self._rejection_flushes = flushes
        if earlier is not None and hasattr(RadixKey, "from_req"):  # since 1.0
            self._rejected_pages = earlier.union(self._first_computed_page(request))

    def _first_computed_page(self, request: Any) -> list[str]:
        """Every later page has it in its prefix. Empty: the request has filled no page."""
        from sglang.srt.mem_cache.radix_cache import RadixKey
        from sglang.srt.mem_cache.utils import get_storage_hash_str

        tree = self._scheduler.tree_cache
        tokens = request.origin_input_ids + request.output_ids
        key = RadixKey.from_req(request, tokens, is_bigram=tree.tree_core.is_eagle)
        # After a retraction, the request may have computed its cached tokens again.
        first = 0 if request.retracted_stain else request.cached_tokens // tree.page_size
        end = (first + 1) * tree.page_size
        if end > len(key):
            return []
        return list(get_storage_hash_str(key[:end], None, page_size=tree.page_size)[first:])


_of_scheduler = functools.cache(AcceptedSteps)  # SGLang keeps its cache when it detaches a backend


def accepted_steps() -> AcceptedSteps:
    """Call it while SGLang attaches the backend. Raises Refusal."""
    scheduler = RunningEngine().scheduler
    if scheduler is None:
        raise Refusal("the adapter cannot find SGLang's scheduler")
    return _of_scheduler(scheduler)
