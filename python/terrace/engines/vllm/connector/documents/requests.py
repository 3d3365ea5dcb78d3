"""The scheduler's part in the reuse of documents. All methods run on the scheduler's thread."""

from __future__ import annotations

import dataclasses
import logging
import threading
import time
from array import array
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import terrace
from terrace.engines.core.documents.content_index import ContentIndex
from terrace.engines.core.documents.dates import Dates
from terrace.engines.core.documents.fill import Fill, plan_fill
from terrace.engines.core.documents.memory import chunks_of
from terrace.engines.core.documents.plan import Defaults, DocumentPlan, PlanError, Range, read_plan
from terrace.engines.core.documents.prompt_search import PromptSearch
from terrace.engines.core.documents.search import DocumentFinder, Source, Waits
from terrace.engines.core.documents.separator import Cutter
from terrace.engines.core.features import Features
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.metadata import (
    Abilities,
    DocumentOutcome,
    DocumentWork,
    NamespaceSpec,
)
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.task_thread import TaskThread
from terrace.engines.vllm.internals.needs import DOCUMENTS
from terrace.engines.vllm.internals.scheduler import Request

log = logging.getLogger(f"vllm.{__name__}")

_PATIENCE_SECONDS = 1.0  # with the lookup thread, beyond the deadlines of a search
_SEARCH_DEADLINES = 2  # a node that hangs ends a search after so many


@dataclass(eq=False)
class Search:
    """The lookup thread writes, and the scheduler reads `ended` first."""

    salt: bytes  # of the weights
    began: float = field(default_factory=time.monotonic)
    sources: list[Source] = field(default_factory=list)
    error: str = ""
    ended: threading.Event = field(default_factory=threading.Event)
    was_awaited: bool = False  # by the scheduler

    @property
    def done(self) -> bool:
        return self.ended.is_set()


@dataclass(eq=False)
class DocumentRequest:
    request: Request
    cache_salt: str | None  # as the user gave it
    retention: terrace.Retention  # of all that it stores
    plan: DocumentPlan | None  # None: it is an ordinary request, and the outcome says why
    may_store: bool = True  # False: its limit or a hint forbids that
    outcome: DocumentOutcome = field(default_factory=DocumentOutcome)
    has_outcome: bool = False  # from the workers
    has_approximate_hit: bool = False  # an earlier request has reused documents in its prefix
    search: Search | None = None
    behind: list[DocumentRequest] = field(default_factory=list)  # ingests of its documents

    def extra(self, search: Search) -> bytes:
        """As in DocumentId.root()."""
        return repr((search.salt, self.cache_salt)).encode()

    @property
    def sources(self) -> list[Source]:
        """Empty until its search has succeeded."""
        return self.search.sources if self.search is not None and self.search.done else []


class DocumentRequests:
    def __init__(
        self,
        options: Options,
        features: Features,
        tasks: TaskThread,
        statistics: Statistics,
        *,
        block_tokens: int,
        tokenizer: Callable[[], Any],
    ) -> None:
        self._options, self._tasks, self._statistics = options, tasks, statistics
        self._tokenizer = tokenizer
        self._defaults = Defaults(
            options.document_separator,
            options.document_repair,
            block_tokens,
            options.document_reuse,
        )
        self._cutter: Cutter | None = None
        self._dates: Dates | None = None
        self._searcher: PromptSearch | None = None  # of the lookup thread
        self._chunks_max = 0
        self._groups: list[NamespaceSpec] = []  # the documents' namespace on each rank
        self._ingests: dict[DocumentRequest, set[int]] = {}  # unfinished, with their documents
        self._warnings = Warnings(log)
        self._features = features

    @property
    def refusal(self) -> str:
        """Why no request can reuse documents."""
        return self._features.why_off(DOCUMENTS)

    @property
    def namespace(self) -> str:
        """After open(), unless there is a refusal."""
        return self._groups[0].namespace

    def open(self, client: terrace.Client, workers: Sequence[Abilities]) -> None:
        if self.refusal:
            return
        self._chunks_max = workers[0].document_chunks_max
        widths = workers[0].documents
        specs = {width: [worker.documents[width] for worker in workers] for width in widths}
        self._groups = specs[1]
        deadline = self._options.common.find_deadline

        def open_searcher() -> None:
            finders = []
            forms = []
            for width, groups in specs.items():
                shards = [(client.documents(g.namespace, g.fingerprint), g.shard) for g in groups]
                variants = self._options.document_variants
                finders.append(DocumentFinder(client, shards, deadline, variants, width))
                forms.append(shards[0][0])
            index = ContentIndex(client, forms, self._groups[0].shard)
            self._searcher = PromptSearch(finders, index, deadline)

        self._tasks.add(open_searcher)

    def read(
        self,
        request: Request,
        retention: terrace.Retention | None,
        limits: Sequence[int | None],
        *,
        saves: bool,
    ) -> DocumentRequest | None:
        """`limits`: its max_load_tokens and max_offload_tokens. `saves`: no hint forbids that.
        None: neither it nor the options ask for reuse."""
        params = request.kv_transfer_params
        if not (params or self._defaults.separator or self._defaults.searches_prompts):
            return None
        params = params if isinstance(params, dict) else {}
        tokens, salt = request.prompt_token_ids or [], None if self.refusal else request.cache_salt
        # A request may store the text between two separators, which can be a user's message.
        tags = dataclasses.replace(retention or terrace.Retention(), type="document", turn=0)
        try:
            plan = read_plan(
                params, len(tokens), lambda text: self._cut(tokens, text),
                lambda end: self._undated(tokens[:end]), self._defaults,
            )  # fmt: skip
        except PlanError as error:
            return self.refuse(DocumentRequest(request, salt, tags, None), str(error))
        if plan is None:
            return None
        documents = DocumentRequest(request, salt, tags, plan)
        end = plan.ranges[-1][1] if plan.ranges else len(tokens) - 1
        loaded, stored = (limit is not None and limit < end for limit in limits)
        if loaded or (stored and (plan.store or plan.ingest)):
            name = "max_load_tokens" if loaded else "max_offload_tokens"
            return self.refuse(documents, f"its documents end behind its {name}")
        if plan.ingest and not saves:
            return self.refuse(documents, "it is an ingest, but its kv_hints forbid saves")
        documents.may_store = saves and not stored
        if not documents.may_store:
            documents.plan = dataclasses.replace(plan, store=False)
        why = self.refusal or _request_refusal(request)
        return self.refuse(documents, why) if why else documents

    def _cut(self, tokens: Sequence[int], separator: str) -> list[Range]:
        try:
            if self._cutter is None:
                decode = self._tokenizer().decode
                self._cutter = Cutter(lambda token: str(decode([token])))
            return self._cutter.cut(tokens, separator)
        except Exception as error:
            raise PlanError(
                f"a separator needs the model's tokenizer, so give ranges instead: {error!r}"
            ) from error

    def _undated(self, tokens: Sequence[int]) -> int:
        try:
            if self._dates is None and (tokenizer := self._tokenizer()) is not None:
                self._dates = Dates(tokenizer)
            return self._dates.undated(tokens) if self._dates else len(tokens)
        except Exception as error:
            self._warnings.log(
                f"the tokenizer fails, so documents behind a date need shared_prefix: {error!r}"
            )
            return len(tokens)

    def refuse(self, documents: DocumentRequest, why: str) -> DocumentRequest:
        """The request becomes an ordinary one."""
        self.report_error(documents, why)
        documents.plan = None
        return documents

    def report_error(self, documents: DocumentRequest, why: str) -> None:
        """Tells the response why the request reuses no documents. The log and the counter are only
        for requests that name some."""
        plan = documents.plan
        if not documents.outcome.error and (plan is None or plan.ranges):
            self._statistics.add("document_requests_refused")
            self._warnings.log(f"a request reuses no documents, and gets an exact answer: {why}")
        documents.outcome.error = why

    def find(self, documents: DocumentRequest, salt: bytes) -> bool:
        """Starts the request's search, unless that has begun for the weights with this salt. False:
        the request reuses no documents."""
        if (plan := documents.plan) is None:
            return False
        if documents.search is None:
            if why := self._refusal_of(documents, plan):
                self.refuse(documents, why)
                return False
            if plan.ingest:
                self._line_up(documents, plan)
        if documents.search is None or documents.search.salt != salt:
            documents.search = Search(salt)
            self._tasks.follow(self._search(documents, plan, documents.search))
        return True

    def search_again(self, documents: DocumentRequest) -> None:
        """After find(), if its documents may have been stored since."""
        if documents.plan is not None and documents.search is not None:
            documents.search = Search(documents.search.salt)
            self._tasks.follow(self._search(documents, documents.plan, documents.search))

    def _line_up(self, documents: DocumentRequest, plan: DocumentPlan) -> None:
        """An ingest waits for earlier ones of its documents, so the engine computes each once."""
        tokens = documents.request.prompt_token_ids
        prefix = documents.cache_salt, *tokens[: plan.prefix]
        own = {hash((prefix, *tokens[begin:end])) for begin, end in plan.ranges}
        documents.behind = [other for other, its in self._ingests.items() if own & its]
        self._ingests[documents] = own

    def remove(self, documents: DocumentRequest) -> None:
        """The request stores nothing more."""
        self._ingests.pop(documents, None)

    def _refusal_of(self, documents: DocumentRequest, plan: DocumentPlan) -> str:
        chunks = sum(chunks_of(end - begin) for begin, end in plan.ranges)
        stores = plan.store or (plan.method == "cachecraft" and documents.may_store)
        refusals = {
            self.refusal: bool(self.refusal),
            "the extra forward passes are still on probation; ask again later": not self._groups,
            "cacheclip needs the connector's option auxiliary_model": plan.method == "cacheclip"
            and not self._options.auxiliary_model,
            "the documents that it stores need more memory than document_mib, "
            f"{self._options.document_mib}": stores and chunks > self._chunks_max,
        }
        return next((why for why, holds in refusals.items() if holds), "")

    def _search(self, documents: DocumentRequest, plan: DocumentPlan, search: Search) -> Waits:
        """On the lookup thread."""
        searcher = self._searcher
        search.error = "a node has refused the namespace of the documents"
        try:
            if searcher is None:
                return
            # The nodes must not take the lookup of a document for a turn of the conversation.
            tags = dataclasses.replace(documents.retention, session="")
            tokens = documents.request.prompt_token_ids
            search.sources = yield from searcher.find(plan, tokens, documents.extra(search), tags)
            search.error = ""
        except terrace.Error as error:
            search.error = f"the lookup has failed: {error}"
            return
        finally:
            search.ended.set()
        yield from searcher.prefetch(search.sources)

    def waits_for_ingests(self, documents: DocumentRequest) -> bool:
        """Whether earlier ingests of its documents have yet to end."""
        if documents.behind and not any(other in self._ingests for other in documents.behind):
            documents.behind = []
            self.search_again(documents)
        return bool(documents.behind)

    def has_answer(self, documents: DocumentRequest, seconds: float) -> bool:
        """After find(): whether its search has ended or has taken too long. The first call waits
        for so many seconds."""
        search = documents.search
        assert search is not None
        if not search.was_awaited:
            search.was_awaited = True
            search.ended.wait(seconds)
        patience = _SEARCH_DEADLINES * self._options.common.find_deadline + _PATIENCE_SECONDS
        if not search.done and time.monotonic() - search.began < patience:
            return False
        if not search.done or search.error:
            self._statistics.add("lookups_failed", not documents.outcome.error)
            self.report_error(
                documents, search.error if search.done else "the lookup took too long"
            )
        return True

    def fill(self, documents: DocumentRequest, first: int, start: int) -> Fill | None:
        """After has_answer(): what documents make of the tokens from `first` on. `start`: the
        tokens that the request has before that. None: it reuses none."""
        plan = documents.plan
        if plan is None or documents.outcome.error or not documents.sources:
            return None
        rest = range(first, documents.request.num_prompt_tokens - 1)
        stores = _stores(documents, start) and first <= documents.sources[0].begin
        return plan_fill(plan, documents.sources, rest, self._defaults.block_tokens, stores=stores)

    def work(
        self, documents: DocumentRequest, table: list[int], start: int, fill: Fill
    ) -> DocumentWork:
        """`start`: as for fill()."""
        request = documents.request
        plan, search = documents.plan, documents.search
        assert plan is not None
        assert search is not None
        return DocumentWork(
            request.request_id,
            plan,
            fill,
            array("i", request.prompt_token_ids[: fill.end]),
            table,
            start,
            documents.retention,
            documents.extra(search),
            hurries=not (self._options.always_load or plan.ingest),
            stores=_stores(documents, start) and fill.first <= fill.sources[0].begin,
        )

    def begin_without(self, documents: DocumentRequest, hit: int) -> None:
        """vLLM computes the request behind its first `hit` tokens."""
        rests = (range(max(source.begin, hit), source.end) for source in documents.sources)
        documents.outcome.tokens_computed = sum(map(len, rests))
        self._statistics.add("document_tokens_computed", documents.outcome.tokens_computed)

    def response(self, documents: DocumentRequest) -> dict[str, Any]:
        """For its kv_transfer_params. An ingest also names what it has stored, because only the
        engine knows the namespace, the tokens and the salt. terrace.retrieval reads that."""
        outcome, plan, search = documents.outcome, documents.plan, documents.search
        outcome.exact &= not (documents.has_approximate_hit or self._options.approximate)
        outcome.documents_found = sum(source.whole for source in documents.sources)
        if plan and plan.ingest and not (documents.has_outcome or outcome.error):
            outcome.error = "a document is not stored: the workers have not got the request"
        response = outcome.for_response()
        if plan and plan.ingest and search and search.sources and not documents.outcome.error:
            names = [source.alone for source in search.sources]
            response["stored_documents"] = {
                "namespace": self.namespace,
                "fingerprint": dataclasses.asdict(self._groups[0].fingerprint),
                "shards": sorted({group.shard for group in self._groups}),
                "documents": [{"digest": n.digest.hex(), "tokens": n.tokens} for n in names],
            }
        return response

    def ended(self, documents: DocumentRequest, outcome: DocumentOutcome) -> None:
        """The workers have done the request's work."""
        assert documents.search is not None
        sources = documents.search.sources
        self.remove(documents)
        documents.outcome = outcome
        documents.has_outcome = True
        for name in ("loaded", "repaired", "computed"):
            self._statistics.add(f"document_tokens_{name}", getattr(outcome, f"tokens_{name}"))
        for number, variant in outcome.variants.items():
            assert self._searcher is not None
            finder = self._searcher.finders[0]
            self._tasks.follow(finder.add_variant(sources[number], variant, documents.retention))


def _request_refusal(request: Request) -> str:
    refusals = {
        "it needs the log-probabilities of its prompt": request.skips_cache,
        "its prompt has embeddings": request.has_embeddings,
        "its prompt has images, audio or video": not request.is_text,
        "it has a LoRA adapter": request.has_adapter,
        "its prompt may grow": request.may_grow,
    }
    return next((why for why, holds in refusals.items() if holds), "")


def _stores(documents: DocumentRequest, start: int) -> bool:
    """Whether the workers make documents for the nodes. They never write before `start`."""
    plan = documents.plan
    assert plan is not None
    if plan.method == "cachecraft":
        has_room = any(source.free_slot is not None for source in documents.sources)
        return documents.may_store and has_room
    is_missing = not all(source.whole for source in documents.sources)
    return bool(plan.ingest) or (plan.store and is_missing and start <= plan.prefix)
