"""The scheduler's part in the reuse of documents. All methods run on the scheduler's thread."""

from __future__ import annotations

import dataclasses
import logging
import time
from array import array
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import terrace
from terrace.engines.core.documents.dates import Dates
from terrace.engines.core.documents.memory import chunks_of
from terrace.engines.core.documents.plan import Defaults, DocumentPlan, PlanError, Range, read_plan
from terrace.engines.core.documents.search import DocumentFinder, Source, Waits, name_documents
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


@dataclass(eq=False)
class Search:
    """The lookup thread writes, and the scheduler reads `done` first."""

    salt: bytes  # of the weights
    began: float = field(default_factory=time.monotonic)
    sources: list[Source] = field(default_factory=list)
    error: str = ""
    done: bool = False


@dataclass(eq=False)
class DocumentRequest:
    request: Request
    cache_salt: str | None  # as the user gave it
    retention: terrace.Retention  # of all that it stores
    plan: DocumentPlan | None  # None: it is an ordinary request, and the outcome says why
    may_store: bool = True  # False: its limit or a hint forbids that
    outcome: DocumentOutcome = field(default_factory=DocumentOutcome)
    search: Search | None = None  # from the first one on, its blocks are renamed
    behind: list[DocumentRequest] = field(default_factory=list)  # ingests of its documents


class DocumentRequests:
    def __init__(  # noqa: PLR0917
        self,
        options: Options,
        features: Features,
        tasks: TaskThread,
        statistics: Statistics,
        hash_tokens: int,
        block_tokens: int,
        tokenizer: Callable[[], Any],
    ) -> None:
        self._options, self._tasks, self._statistics = options, tasks, statistics
        self._hash_tokens, self._tokenizer = hash_tokens, tokenizer
        self._defaults = Defaults(options.document_separator, options.document_repair, block_tokens)
        self._cutter: Cutter | None = None
        self._dates: Dates | None = None
        self._finder: DocumentFinder | None = None  # of the lookup thread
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
        self._chunks_max = workers[0].document_chunks_max
        groups = [each.documents for each in workers if each.documents is not None]
        self._groups = groups

        def open_finder() -> None:
            shards = [(client.documents(g.namespace, g.fingerprint), g.shard) for g in groups]
            deadline, variants = self._options.common.find_deadline, self._options.document_variants
            self._finder = DocumentFinder(client, shards, deadline, variants)

        if not self.refusal:
            self._tasks.add(open_finder)

    def read(
        self,
        request: Request,
        retention: terrace.Retention | None,
        limits: Sequence[int | None],
        *,
        saves: bool,
    ) -> DocumentRequest | None:
        """`limits`: its max_load_tokens and max_offload_tokens. `saves`: no hint forbids that.
        None: it names no documents."""
        params = request.kv_transfer_params
        if not params and not self._defaults.separator:
            return None
        params = params if isinstance(params, dict) else {}
        tokens, salt = request.prompt_token_ids or [], None if self.refusal else request.cache_salt
        # Any text between two separators is a document, also the messages of a conversation.
        tags = dataclasses.replace(retention or terrace.Retention(), type="document", turn=0)
        try:
            plan = read_plan(
                params, len(tokens), lambda text: self._cut(tokens, text),
                lambda end: self._undated(tokens[:end]), self._defaults,
            )  # fmt: skip
        except PlanError as error:
            return self._refuse(DocumentRequest(request, salt, tags, None), str(error))
        if plan is None:
            return None
        documents = DocumentRequest(request, salt, tags, plan)
        loaded, stored = (limit is not None and limit < plan.ranges[-1][1] for limit in limits)
        if loaded or (stored and (plan.store or plan.ingest)):
            name = "max_load_tokens" if loaded else "max_offload_tokens"
            return self._refuse(documents, f"its documents end behind its {name}")
        if plan.ingest and not saves:
            return self._refuse(documents, "it is an ingest, but its kv_hints forbid saves")
        documents.may_store = saves and not stored
        if not documents.may_store:
            documents.plan = dataclasses.replace(plan, store=False)
        return self._refuse(documents, self.refusal) if self.refusal else documents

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

    def _refuse(self, documents: DocumentRequest, why: str) -> DocumentRequest:
        documents.plan, documents.outcome = None, DocumentOutcome(error=why)
        self._statistics.add("document_requests_refused")
        self._warnings.log(f"a request reuses no documents, and gets an exact answer: {why}")
        return documents

    def find(self, documents: DocumentRequest, salt: bytes) -> bool:
        """Renames the request's blocks and starts its search, unless that has begun for the
        weights with this salt. False: the request reuses no documents."""
        plan, request = documents.plan, documents.request
        if plan is None:
            return False
        if documents.search is None:
            if why := self._refusal_of(request, plan):
                self._refuse(documents, why)
                return False
            # An ingest must reach the nodes, also if vLLM still has the same blocks.
            self._rename(request, plan, private=bool(plan.ingest))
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

    def _refusal_of(self, request: Request, plan: DocumentPlan) -> str:
        chunks = sum(chunks_of(end - begin) for begin, end in plan.ranges)
        refusals = {
            self.refusal: bool(self.refusal),
            "the side passes are still on probation; ask again later": not self._groups,
            "it needs the log-probabilities of its prompt": request.skips_cache,
            "its prompt has embeddings": request.has_embeddings,
            "its prompt may grow": request.may_grow,
            "cacheclip needs the connector's option auxiliary_model": plan.method == "cacheclip"
            and not self._options.auxiliary_model,
            f"its documents need more memory than document_mib, {self._options.document_mib}, or "
            "than the device has left": chunks > self._chunks_max,
        }
        return next((why for why, holds in refusals.items() if holds), "")

    def _rename(self, request: Request, plan: DocumentPlan, *, private: bool) -> None:
        """vLLM caches the request's blocks under their hashes, where an exact request must not find
        them. `private`: nor any other request."""
        question = request.prompt_token_ids[plan.ranges[-1][1] : plan.question_end]
        tag = repr((plan, question, private and request.request_id)).encode()
        first = (plan.prefix if plan.store else plan.ranges[0][0]) // self._hash_tokens
        request.rename_blocks(tag, first)

    def _search(self, documents: DocumentRequest, plan: DocumentPlan, search: Search) -> Waits:
        """On the lookup thread."""
        request = documents.request
        extra = repr((search.salt, documents.cache_salt)).encode()
        finder, search.error = self._finder, "a node has refused the namespace of the documents"
        try:
            if finder is None:
                return
            search.sources = name_documents(plan, request.prompt_token_ids, extra)
            # The nodes must not take the lookup of a document for a turn of the conversation.
            tags = dataclasses.replace(documents.retention, session="")
            yield from finder.find(plan, search.sources, tags)
            search.error = ""
        except terrace.Error as error:
            search.error = f"the lookup has failed: {error}"
            return
        finally:
            search.done = True
        yield from finder.prefetch(search.sources)

    def loadable(self, documents: DocumentRequest, computed: int) -> int | None:
        """After find(): the tokens behind the first `computed` ones that the workers make. None:
        not known yet."""
        plan, search = documents.plan, documents.search
        assert plan is not None
        assert search is not None
        if documents.behind:
            if not any(other in self._ingests for other in documents.behind):
                documents.behind = []
                self.search_again(documents)
            return None
        if computed >= plan.ranges[-1][1]:
            documents.outcome.exact = False  # vLLM's own cache has them, as an earlier request left
            return 0
        if computed > plan.ranges[0][0] and plan.repairs_a_share:
            # A choice among the remaining tokens would give a repeated request another answer.
            self._rename(documents.request, plan, private=True)
            return None  # vLLM asks its own cache again
        patience = 2 * self._options.common.find_deadline + _PATIENCE_SECONDS
        if not search.done and time.monotonic() - search.began < patience:
            return None
        if not search.done or search.error:
            self._statistics.add("lookups_failed")
            self._refuse(documents, search.error if search.done else "the lookup took too long")
            documents.outcome.exact = computed <= plan.ranges[0][0]
            return 0
        return plan.question_end - computed

    def work(self, documents: DocumentRequest, table: list[int], start: int) -> DocumentWork:
        """`start`: the tokens that vLLM's own cache has."""
        request = documents.request
        plan, search = documents.plan, documents.search
        assert plan is not None
        assert search is not None
        tokens = array("i", request.prompt_token_ids[: plan.question_end])
        hurries = not (self._options.always_load or plan.ingest)
        return DocumentWork(
            request.request_id,
            plan,
            search.sources,
            tokens,
            table,
            start,
            documents.retention,
            hurries,
            documents.may_store,
        )

    def response(self, documents: DocumentRequest) -> dict[str, Any]:
        """For its kv_transfer_params. An ingest also names what it has stored, because only the
        engine knows the namespace, the tokens and the salt. terrace.retrieval reads that."""
        response, plan, search = documents.outcome.for_response(), documents.plan, documents.search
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
        outcome.exact &= not self._options.approximate
        outcome.documents_found = sum(source.whole for source in sources)
        for name in ("loaded", "repaired", "computed"):
            self._statistics.add(f"document_tokens_{name}", getattr(outcome, f"tokens_{name}"))
        for number, variant in outcome.variants.items():
            assert self._finder is not None
            adding = self._finder.add_variant(sources[number], variant, documents.retention)
            self._tasks.follow(adding)
