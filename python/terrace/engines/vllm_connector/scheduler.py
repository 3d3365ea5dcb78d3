"""The connector's part in vLLM's scheduler: which blocks each request loads and saves.

All methods run on the scheduler's thread, so none of them uses the network or delays a step that
computes.
"""

from __future__ import annotations

import functools
import logging
import time
from typing import TYPE_CHECKING, Any

from vllm.v1.core.kv_cache_utils import resolve_kv_cache_block_sizes

import terrace
from terrace.engines.engine_store import Warnings
from terrace.engines.vllm_connector import rules
from terrace.engines.vllm_connector.announcer import Announcer
from terrace.engines.vllm_connector.document_requests import DocumentRequests
from terrace.engines.vllm_connector.engine_identity import EngineIdentity
from terrace.engines.vllm_connector.handover import Handover
from terrace.engines.vllm_connector.held_saves import HeldSaves
from terrace.engines.vllm_connector.lookup import LookupThread
from terrace.engines.vllm_connector.messages import Hello, Load, Report, Save, Subject, Work
from terrace.engines.vllm_connector.metrics import Statistics
from terrace.engines.vllm_connector.options import Options
from terrace.engines.vllm_connector.prefill_timer import PrefillTimer
from terrace.engines.vllm_connector.prefix_search import PrefixSearch
from terrace.engines.vllm_connector.requests import Known
from terrace.engines.vllm_connector.save_rules import SaveRules
from terrace.engines.vllm_connector.scores import TokenScores
from terrace.engines.vllm_connector.side.side_pass import tokenizer_of
from terrace.engines.vllm_retention import retention_of

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks, KVCacheManager
    from vllm.v1.core.sched.output import KVConnectorBlockState, SchedulerOutput
    from vllm.v1.kv_cache_interface import KVCacheConfig
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request

log = logging.getLogger(f"vllm.{__name__}")

_IDLE_SECONDS = 0.0005
_PARTIAL_BLOCK = terrace.Retention(ttl=600)  # only the same prompt can use it


class SchedulerSide:
    def __init__(
        self, options: Options, config: VllmConfig, caches: KVCacheConfig, manager: KVCacheManager
    ) -> None:
        """Raises rules.Refusal."""
        _, self._hash_tokens = resolve_kv_cache_block_sizes(caches, config)
        managers = manager.coordinator.single_type_managers
        self._rules = rules.group_rules(config, caches, managers, self._hash_tokens)
        self._keeps_prefix = rules.keeps_prefix(caches, self._rules)
        speculates = config.speculative_config is not None
        self._saves = SaveRules(self._rules, manager.block_pool, speculates=speculates)
        self._step_tokens = config.scheduler_config.max_num_batched_tokens
        self._options = options
        self._manager = manager
        self._client = options.connect()
        self._lookups = LookupThread(self._client, options, self._hash_tokens)
        self._identity = EngineIdentity()
        self._held = HeldSaves(manager.block_pool)
        self._timer = PrefillTimer()
        self._warnings = Warnings(log)
        self._known: dict[str, Known] = {}
        self._work = Work(step=1)
        self._reported_step = 0
        self._last_sync_load = 0  # the step in which a request ran before its blocks were there
        self._unverified: list[Known] = []  # requests that do so now
        self._unanswered = False  # in this step, a request was left out for the connector's sake
        self._opened = self._off = False
        self._by_layer = options.layerwise
        self.loads = True  # False: the connector only stores
        self.statistics = Statistics()
        self._search = PrefixSearch(
            self._lookups, self._identity, self.statistics, options.common.find_deadline
        )
        # A draft model's KV depends on the next token, and coding on all slots of a block.
        inside_blocks = self._keeps_prefix and not speculates and options.kv_form == "plain"
        inside_blocks &= self._rules[0].block_tokens == self._hash_tokens
        self.handover = Handover(options, self._hash_tokens if inside_blocks else 0)
        self.announcer = self._start_announcer(config)
        self.documents = DocumentRequests(
            options, self._lookups, self.statistics, self._hash_tokens, lambda: tokenizer_of(config)
        )
        self._workers_busy = False
        self._refuse_layers(rules.layer_refusal(config, caches, self._rules))
        # vLLM has no hook for this. Held blocks would make the reset fail, and new weights come
        # with a reset that does not reach the connector by default.
        self._reset_prefix_cache = manager.reset_prefix_cache
        manager.reset_prefix_cache = self._reset

    def _start_announcer(self, config: VllmConfig) -> Announcer | None:
        events = config.kv_events_config
        if not (events and events.enable_kv_cache_events and self._options.announced_blocks):
            return None
        if (rule := next((rule for rule in self._rules if rule.full), None)) is None:
            log.warning("Terrace sends no KV events: no layer of the model has full attention")
            return None
        return Announcer(self._client, self._options, rule, self._manager, self.statistics)

    def close(self) -> None:
        if self.announcer is not None:
            self.announcer.close()
        self._lookups.close()
        self._client.close()

    def _refuse_layers(self, reason: str) -> None:
        if reason and self._by_layer:
            self._by_layer = False
            log.warning("Terrace: layerwise is off, so blocks load before the step: %s", reason)

    def _reset(self) -> bool:
        emptied = self._held.without_holds(self._reset_prefix_cache)
        self._identity.invalidate(cache_empty=emptied)
        if emptied and self.announcer is not None:
            self.announcer.repeat()
        return emptied

    def reset(self) -> None:
        """The weights may have changed."""
        self._held.drop_unsent()
        self._identity.invalidate()

    def needs_steps(self) -> bool:
        announces = self.announcer is not None and self.announcer.has_events()
        return bool(self._held) or self._workers_busy or announces

    def would_free_blocks(self) -> bool:
        return self._held.would_free_blocks()

    def may_load(self, request: Request) -> bool:
        return self.loads and not self._off and not request.skip_reading_prefix_cache

    def may_load_async(self, request: Request) -> bool:
        known = self._known.get(request.request_id)
        has_documents = known is not None and known.documents is not None
        return self.may_load(request) and (has_documents or not self._by_layer)

    def add(self, request: Request) -> None:
        """Asks the nodes as early as possible, so that the answer is there when vLLM wants it."""
        known = self._known[request.request_id] = Known(request, self._hash_tokens)
        known.retention = retention_of(request.kv_transfer_params, self._warnings)
        known.scores = TokenScores.read(request.kv_transfer_params, self._warnings)
        known.hot = self._options.approximate
        if request.lora_request is not None:
            self._lookups.add(known.find_adapter)
        known.awaited = self.handover.awaited(request, by_layer=self._by_layer)
        if self.handover.gives(request):
            known.unsaved_partial = self.handover.partial_block(request)
        known.documents = self.documents.read(request, known.retention)
        if self._opened and not self._find_documents(known) and self.may_load(request):
            self._search.ask(known)

    def _find_documents(self, known: Known) -> bool:
        """After the workers' first answer. False: the request reuses no documents."""
        subject = known.subject(self._identity.update) or Subject()
        return known.documents is not None and self.documents.find(known.documents, subject.salt)

    def loadable(self, request: Request, computed: int) -> tuple[int | None, bool]:
        """The tokens after the first `computed` ones that the workers can load, and whether the
        request waits for them. None: not known yet."""
        known = self._known[request.request_id]
        known.local_tokens = computed
        reuses = known.approximate or bool(known.documents and known.documents.plan)
        if any(self._shares_load(known, other) for other in self._unverified):
            tokens = None
        elif reuses:
            tokens = self._loadable_documents(known)
        else:
            searches = self.may_load(request) and not known.gave_up
            tokens = self._search.loadable(known) if searches else 0
        self._unanswered |= tokens is None
        return tokens, bool(tokens) and (reuses or not self._by_layer)

    def _loadable_documents(self, known: Known) -> int | None:
        assert known.documents is not None
        if known.gave_up or not known.documents.plan:
            return 0
        if not (self._identity.current or self._off):
            return None
        renamed = known.approximate
        if not self._find_documents(known) or not renamed:
            return None  # vLLM must ask its own cache again
        return self.documents.loadable(known.documents, known.local_tokens)

    def _shares_load(self, known: Known, other: Known) -> bool:
        """Whether vLLM's own cache offers the request blocks that the other one is still loading.
        If that load failed, vLLM would let the request read them before they are computed."""
        end = other.local_tokens + self._hash_tokens
        return known.local_tokens >= end and known.hash_before(end) == other.hash_before(end)

    def allocated(self, request: Request, blocks: KVCacheBlocks, tokens: int) -> None:
        """vLLM has given the request blocks for `tokens` tokens that the workers load."""
        known = self._known[request.request_id]
        awaited, known.awaited = known.awaited, None
        if not tokens:
            self._search.release(known)
            return
        ids, begin = blocks.get_block_ids(), known.local_tokens
        if known.documents is not None and known.approximate:
            self._work.documents.append(self.documents.work(known.documents, ids[0], begin))
            return
        split = known.split(begin + tokens, self._rules[0].block_tokens, self._client.rates)
        first = 0 if split else begin
        wanted = [known.blocks(r, ids[r.group], first, begin + tokens) for r in self._rules]
        if awaited and awaited.partial and awaited.partial.end == begin + tokens:
            wanted.append(awaited.partial.of(ids[0]))
        subject = known.subject(known.update)
        assert subject is not None  # the lookup has found blocks with it
        self._work.loads.append(
            Load(
                request.request_id,
                subject,
                [each for each in wanted if each.ids],
                self._by_layer,
                self._keeps_prefix,
                known.place,
                split,
            )
        )
        if self._by_layer:
            known.unverified = ids[0][begin // self._rules[0].block_tokens :]
            self._unverified.append(known)

    def work(self, output: SchedulerOutput) -> Work:
        """The work of the step that vLLM has just planned."""
        work, self._work = self._work, Work(self._work.step + 1)
        computes = bool(output.num_scheduled_tokens)
        if self._off:
            return work
        if self.announcer is not None:
            self.announcer.begin_step()
        # A full batch leaves side passes a quarter, so that they make progress.
        left = self._step_tokens - output.total_num_scheduled_tokens
        work.side_tokens = max(left, self._step_tokens // 4, 1)
        work.prefills = max(output.num_scheduled_tokens.values(), default=0) >= self._hash_tokens
        self._identity.plan(work, needed=self._unanswered, computes=computes)
        threads_work = self._unanswered or self._held.waits_for_place() or self._workers_busy
        if not computes and threads_work:
            # vLLM may repeat empty steps without a pause. Each frees the GIL too briefly for the
            # lookup thread or an auxiliary model, which would then need seconds for an answer.
            time.sleep(_IDLE_SECONDS)
        self._unanswered = False
        if output.has_sync_kv_loads:  # also those of another connector
            self._last_sync_load = work.step
        computed = {new.req_id: new.num_computed_tokens for new in output.scheduled_new_reqs}
        cached = output.scheduled_cached_reqs
        computed |= zip(cached.req_ids, cached.num_computed_tokens, strict=True)
        now = time.monotonic()
        for request_id, scheduled in output.num_scheduled_tokens.items():
            if (known := self._known.get(request_id)) is None:
                continue
            self._time(known.request, computed[request_id], scheduled, now)
            if self._identity.current and not known.approximate:
                self._plan_save(
                    known, computed[request_id] + scheduled, output.kv_connector_block_state
                )
        work.saves = self._held.send(work.step, self._reported_step)
        return work

    def _plan_save(self, known: Known, computed: int, state: KVConnectorBlockState) -> None:
        """`computed`: the request's tokens after this step."""
        end, blocks = self._saves.new_blocks(known, computed, state)
        saves = [(blocks, known.retention)] if blocks else []
        if (partial := known.unsaved_partial) is not None and computed >= partial.end:
            table = state.get_block_ids(known.request.request_id)[0]
            saves.append(([partial.of(table)], _PARTIAL_BLOCK))
            known.unsaved_partial, known.partial_end = None, partial.end
        if saves:
            if (subject := known.subject(self._identity.update)) is None:
                return
            for some, retention in saves:
                self._held.add(Save(subject, some, retention), known, self._last_sync_load)
            if known.needs_place:
                self._search.find_place(known)
        known.stored_tokens = max(known.stored_tokens, end)

    def _time(self, request: Request, computed: int, scheduled: int, now: float) -> None:
        if request.num_output_tokens == 0:
            prompt = request.num_prompt_tokens
            self._timer.schedule(request.request_id, computed, scheduled, prompt, now)
        else:
            self._report(request, now)

    def _report(self, request: Request, now: float) -> None:
        """After the first token of a request."""
        if (measured := self._timer.answered(request.request_id, now)) is not None:
            self._client.report_compute(*measured)

    def update(self, output: KVConnectorOutput, reports: list[Report]) -> None:
        """Takes what all workers report of one step."""
        failed = {request for report in reports for request in report.failed}
        if output.invalid_block_ids and self._reported_step < self._last_sync_load:
            self._held.drop_unsent()
        self._reported_step = reports[0].step
        self._held.gathered(min(report.gathered for report in reports))
        for known in self._unverified:
            if known.request.request_id in failed:
                # vLLM leaves them in its own cache, where other requests would find them.
                self._manager.evict_blocks(set(known.unverified))
            self._search.release(known)
        self._unverified = []
        for request_id in failed.union(output.finished_recving or ()):
            if (loaded := self._known.get(request_id)) is None:
                continue
            self._search.release(loaded)
            loaded.gave_up |= request_id in reports[0].cut_short
            if request_id in failed:
                loaded.gave_up, loaded.stored_tokens = True, 0
                loaded.needs_place = True  # its node may be dead
        self._workers_busy = any(report.busy for report in reports)
        self._lookups.uses_inputs = reports[0].uses_inputs
        for request_id, outcome in reports[0].outcomes.items():
            if (ended := self._known.get(request_id)) is not None and ended.documents is not None:
                self.documents.ended(ended.documents, outcome)
        for report in reports:
            self._refuse_layers(report.layer_refusal)
            if report.rates:
                self._client.add_rates(report.rates)
        self._identify(reports)

    def _identify(self, reports: list[Report]) -> None:
        if (hellos := self._identity.take(reports)) and not self._opened:
            self._open(hellos)
        if self.announcer is not None:
            self.announcer.use_weights(self._identity.update)
        if not self._identity.current:
            self._held.drop_unsent()

    def _open(self, hellos: list[Hello]) -> None:
        if refusals := [hello.refusal for hello in hellos if hello.refusal]:
            self._off, self.documents.refusal = True, refusals[0]
            log.error("Terrace caches nothing: %s", refusals[0])
            return
        self._opened = True
        groups = [group for hello in hellos for group in hello.groups]
        self._lookups.add(functools.partial(self._lookups.open, groups, self._rules))
        abilities = hellos[0].abilities
        self._lookups.splits = not (abilities.refusal or self._by_layer)
        if abilities.inputs is not None:
            self._lookups.add(functools.partial(self._lookups.open_inputs, abilities.inputs))
        self.documents.open(self._client, [hello.abilities for hello in hellos])

    def remove(self, request: Request) -> dict[str, Any] | None:
        """Returns the kv_transfer_params of the response."""
        if request.num_output_tokens > 0:
            self._report(request, time.monotonic())
        self._timer.drop(request.request_id)
        if (known := self._known.pop(request.request_id, None)) is None:
            return None
        self._search.release(known)
        subject = known.subject(self._identity.update)
        if subject is not None and known.stored_tokens and request.num_output_tokens:
            hashes, report = known.stored_hashes(), self._lookups.report_output
            self._lookups.add(functools.partial(report, hashes, subject, request.num_output_tokens))
        response = self.documents.response(known.documents) if known.documents else {}
        if subject is not None and not known.approximate:
            response |= self.handover.response(request, max(known.stored_tokens, known.partial_end))
            if self.announcer is not None and self.loads and self._identity.current:
                self.announcer.add(known, subject, self._lookups.stores)
        return response or None
