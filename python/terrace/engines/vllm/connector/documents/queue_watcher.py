"""Lets generators compute the missing documents of requests that wait in vLLM's queue, as in Shared
RAG-DCache. All methods run on the scheduler's thread and return at once."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass

from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.documents.requests import DocumentRequest, DocumentRequests
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.options import Options
from terrace.rag.generators import Generation, Generators, ingest_request

log = logging.getLogger(f"vllm.{__name__}")


@dataclass
class _Waiting:
    due: float  # from then on, generators get its missing documents
    generations: list[Generation] | None = None
    held_until: float | None = None  # its turn has come, and it waits for them


class QueueWatcher:
    def __init__(
        self, options: Options, documents: DocumentRequests, statistics: Statistics
    ) -> None:
        self._options, self._documents, self._statistics = options, documents, statistics
        self._urls = options.document_generators.replace(",", " ").split()
        self._generators = Generators(self._urls)
        self._waiting: dict[DocumentRequest, _Waiting] = {}
        self._warnings = Warnings(log)

    def close(self) -> None:
        self._waiting.clear()
        self._generators.close()

    def __contains__(self, documents: DocumentRequest | None) -> bool:
        return documents in self._waiting

    def add(self, documents: DocumentRequest) -> None:
        """Cache-Craft does not use ingested documents."""
        plan = documents.plan
        if not self._urls or plan is None or plan.ingest or plan.method == "cachecraft":
            return
        if documents.may_store and plan.ranges:
            self._waiting[documents] = _Waiting(time.monotonic() + self._options.document_wait)

    def remove(self, documents: DocumentRequest) -> None:
        self._waiting.pop(documents, None)

    def watch(self) -> None:
        """Once in each step."""
        now = time.monotonic()
        for documents, waiting in list(self._waiting.items()):
            if waiting.due > now:
                break
            if waiting.generations is None:
                waiting.generations = self._start(documents)
            elif all(each.done for each in waiting.generations):
                self._end(documents)
        while self._generators.ended:
            ended = self._generators.ended.popleft()
            self._statistics.add("documents_generated", int(ended.computed))
            if ended.error:
                self._statistics.add("documents_not_generated")
                self._warnings.log(f"the engine computes a waiting document itself: {ended.error}")

    def holds(self, documents: DocumentRequest) -> bool:
        """The request's turn has come. True: it lets other requests pass, because its documents
        are on their way."""
        waiting, now = self._waiting.get(documents), time.monotonic()
        if waiting is None or not waiting.generations:
            return False
        waiting.held_until = waiting.held_until or now + self._options.prefill_deadline
        if now >= waiting.held_until:
            if late := sum(not each.done for each in waiting.generations):
                self._warnings.log(
                    f"the engine computes {late} documents itself, because document_generators "
                    f"needed more than prefill_deadline, {self._options.prefill_deadline} s"
                )
            self._end(documents)
        return True

    def _start(self, documents: DocumentRequest) -> list[Generation] | None:
        """None: its search has not ended."""
        plan, search, tokens = documents.plan, documents.search, documents.request.prompt_token_ids
        if search is None or not search.done:
            return None
        if plan is None or search.error:
            return []
        generations = []
        for source in search.sources:
            if not source.whole and source.is_named:
                body = ingest_request(
                    tokens[: plan.prefix],
                    tokens[source.begin : source.end],
                    documents.cache_salt,
                    documents.retention,
                )
                generation = Generation(self._documents.namespace, source.alone, body)
                generations.append(self._generators.start(generation))
        return generations

    def _end(self, documents: DocumentRequest) -> None:
        if self._waiting.pop(documents).generations:
            self._documents.search_again(documents)
