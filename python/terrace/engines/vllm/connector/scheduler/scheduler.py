"""The connector's part in vLLM's scheduler: passes vLLM's calls to the parts that decide.

All methods run on the scheduler's thread, so none of them uses the network.
"""

from __future__ import annotations

import dataclasses
import functools
import logging
import time
from collections.abc import Callable
from typing import Any

from terrace.engines.core.features import CACHE, Features
from terrace.engines.core.guard import Guard
from terrace.engines.core.hit_counter import HitCounter
from terrace.engines.core.node_gauges import NodeGauges
from terrace.engines.core.prefill_timer import PrefillSpeed, PrefillTimer
from terrace.engines.vllm.connector.documents.queue_watcher import QueueWatcher
from terrace.engines.vllm.connector.documents.requests import DocumentRequests
from terrace.engines.vllm.connector.extra_pass.probation import Probation
from terrace.engines.vllm.connector.metadata import (
    ConnectorMetadata,
    GroupBlocks,
    KeySalt,
    Load,
    LoadResults,
    WorkerInfo,
    WorkerMetadata,
)
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.scheduler.claim_planner import ClaimPlanner
from terrace.engines.vllm.connector.scheduler.claimed_blocks import ClaimedBlocks
from terrace.engines.vllm.connector.scheduler.document_stage import DocumentStage
from terrace.engines.vllm.connector.scheduler.engine_identity import EngineIdentity
from terrace.engines.vllm.connector.scheduler.handover import Handover, PartialBlock
from terrace.engines.vllm.connector.scheduler.jumps import Jumps
from terrace.engines.vllm.connector.scheduler.kv_events import start_publisher
from terrace.engines.vllm.connector.scheduler.load_plans import blocks_to_load, overlapped_load
from terrace.engines.vllm.connector.scheduler.lookup_service import LookupService
from terrace.engines.vllm.connector.scheduler.offers import Offers
from terrace.engines.vllm.connector.scheduler.planner import Planner, Wait
from terrace.engines.vllm.connector.scheduler.request_ends import RequestEnds
from terrace.engines.vllm.connector.scheduler.request_lookups import RequestLookups
from terrace.engines.vllm.connector.scheduler.request_reader import RequestReader
from terrace.engines.vllm.connector.scheduler.request_state import (
    Offer,
    RequestState,
)
from terrace.engines.vllm.connector.scheduler.run_rule import RunRule
from terrace.engines.vllm.connector.scheduler.save_planner import SavePlanner
from terrace.engines.vllm.connector.scheduler.unverified import UnverifiedBlocks
from terrace.engines.vllm.connector.scheduler.worker_steps import WorkerSteps
from terrace.engines.vllm.connector.task_thread import TaskThread
from terrace.engines.vllm.hashes import EngineMedia
from terrace.engines.vllm.internals import needs
from terrace.engines.vllm.internals import scheduler as vllm
from terrace.engines.vllm.internals.blocks import ids_of
from terrace.engines.vllm.internals.side_pass import tokenizer_of

log = logging.getLogger(f"vllm.{__name__}")

_IDLE_SECONDS = 0.0005


class SchedulerSide:
    def __init__(
        self, options: Options, features: Features, config: Any, caches: Any, manager: Any
    ) -> None:
        """Raises Refusal, OptionError, or terrace.Error if a node refuses the client."""
        engine = self._engine = vllm.Scheduler(config, caches, manager, features)
        self._options, self.features, self._rules = options, features, engine.rules
        statistics = self.statistics = Statistics()
        self._guard = Guard(log, statistics.add_error)
        # The hot part of a block depends on all its slots.
        resume = dataclasses.replace(
            engine.resume, tails=engine.resume.tails and not options.approximate
        )
        unnamed = functools.partial(statistics.add, "requests_without_content_keys")
        media = EngineMedia(config, engine.hash_tokens, features, unnamed)
        self._client = options.connect()
        self._tasks = TaskThread(self._client)
        self._node_gauges = NodeGauges(self._client, statistics.set_gauge)
        self._hits = HitCounter(statistics.add)
        self._identity = EngineIdentity()
        self._timer = PrefillTimer(engine.steps_in_flight)
        self._service = LookupService(
            self._client, self._tasks, options, engine.hash_tokens, resume
        )
        claims = ClaimedBlocks()
        self._lookups = RequestLookups(
            self._service,
            self._identity,
            statistics,
            options.common.find_deadline,
            claims.tokens_of,
        )
        offers = Offers(
            self._identity, statistics, tails=resume.tails, marks_branches=engine.adds_checkpoints
        )
        self._jumps = Jumps(
            engine, self._identity, statistics, self._guard, self._end_jump, hits=self._hits
        )
        self._planner = Planner(
            engine, options, features, self._lookups, offers, self._jumps, claims, statistics,
            hits=self._hits,
        )  # fmt: skip
        self._saves = SavePlanner(engine, resume, self._lookups, statistics)
        self._claims = ClaimPlanner(engine, claims, self._lookups, self._saves, statistics)
        self._unverified = UnverifiedBlocks(
            engine.blocks, self._rules[0].block_tokens, engine.hash_tokens
        )
        self._probation = Probation(engine, features, at_start=options.needs_side_passes)
        self._states: dict[str, RequestState] = {}
        self._metadata = ConnectorMetadata(step=1)  # of the step that is being planned
        self._worker_steps = WorkerSteps()
        self._reported_step = 0
        self._last_work_step = 1  # the steps are quiet once the workers have reported it
        self._features_logged = -1  # how many were off then
        self._unanswered = False  # in this step, a request was left out for the connector's sake
        self._opened = self._workers_busy = False
        self._is_layerwise = bool(options.layerwise) and needs.BY_LAYER in features  # all loads
        # A draft model's KV depends on the next token, and coding on all slots of a block.
        inside_blocks = engine.keeps_prefix and not engine.draft_tokens
        inside_blocks &= options.kv_form == "plain"
        inside_blocks &= self._rules[0].block_tokens == engine.hash_tokens
        inside_blocks &= not engine.beside_nixl  # no engine would load the partial block
        self.handover = Handover(options, engine.hash_tokens if inside_blocks else 0)
        self.handover.beside_others = engine.beside_others
        if engine.beside_others:
            why = "the other connectors of a MultiConnector would store approximate KV as exact"
            features.turn_off(why, needs.DOCUMENTS)
        self.events = start_publisher(
            self._client, options, features, (config, manager, self._rules), statistics
        )
        self.documents = DocumentRequests(
            options, features, self._tasks, statistics,
            block_tokens=self._rules[0].block_tokens, tokenizer=lambda: tokenizer_of(config),
        )  # fmt: skip
        self._stage = DocumentStage(
            engine,
            self.documents,
            QueueWatcher(options, self.documents, statistics),
            self._planner,
            self._lookups,
            jumps=self._jumps,
        )
        self._reader = RequestReader(
            options, engine.hash_tokens, media, self.handover, self.documents
        )
        self._ends = RequestEnds(engine, self._service, self._identity, self.handover, self.events)
        # Held blocks would make a reset fail, and new weights come with a reset that does not reach
        # the connector by default.
        if engine.wraps_resets:
            engine.blocks.around_reset(self._reset)
        self._had_cached_blocks = False  # since the last reset, if that is not wrapped

    def close(self) -> None:
        if self._saves.queue.has_unsent_saves:
            log.warning("Terrace: the engine stops before the step that would save its newest KV")
        if tokens := self._claims.clear():
            log.warning("Terrace: the engine stops before it has saved %d claimed tokens", tokens)
        if self.events is not None:
            self.events.close()
        self._stage.watcher.close()
        self._tasks.close()
        self._client.close()
        self._identity.close()

    def _reset(self, reset: Callable[[], bool]) -> bool:
        with self._guard:
            self._probation.cancel()
        holders = self._planner.without_loads, self._jumps.without_loans
        for without in (*holders, self._engine.without_deferred_frees):
            reset = functools.partial(without, reset)
        return self._reset_saves(reset)

    def _notice_reset(self) -> None:
        """Where the connector does not wrap resets, it takes an empty cache for the sign of one."""
        pool = self._engine.blocks
        if not pool.has_cached_blocks() and pool.is_unused():
            self._had_cached_blocks = False
            self._reset_saves(lambda: True)

    def _reset_saves(self, reset: Callable[[], bool]) -> bool:
        emptied = self._saves.without_holds(reset)
        self._doubt_weights(cache_empty=emptied)
        if emptied and self.events is not None:
            self.events.repeat()
        return emptied

    def reset(self) -> None:
        """The weights may have changed."""
        self._saves.queue.drop_unsent()
        pool = self._engine.blocks
        self._doubt_weights(cache_empty=pool.is_unused() and not pool.has_cached_blocks())

    def _doubt_weights(self, *, cache_empty: bool) -> None:
        """While vLLM keeps its cache, the claims stay until the workers report other weights."""
        self._identity.invalidate(cache_empty=cache_empty)
        if cache_empty:
            self._claims.clear()

    def needs_steps(self) -> bool:
        """The first step brings the workers' features, which the log should have at the start."""
        if self._metadata.step == 1 or self._workers_busy or self._jumps.loads:
            return True
        if self._claims.needs_steps(knows_weights=self._identity.current):
            return True
        publishes = self.events is not None and self.events.has_events()
        return publishes or self._saves.queue.needs_steps(self._engine.stays_paused)

    def would_free_blocks(self) -> bool:
        """vLLM asks before it preempts a request."""
        return self._saves.queue.would_free_blocks() or self._jumps.give_back_blocks()

    # A request arrives, waits, and gets its blocks.

    def may_load_async(self, vllm_request: Any) -> bool:
        """vLLM may ask before add_request()."""
        state = self._states.get(vllm.id_of(vllm_request))
        has_documents = state is not None and state.has_documents
        if state is not None and state.documents in self._stage.watcher:
            return False  # else it would leave the queue, and compute its documents in a full batch
        loads = needs.LOADS in self.features and not vllm.Request(vllm_request).skips_cache
        return loads and (has_documents or not self._is_layerwise)

    def add_request(self, vllm_request: Any) -> None:
        """The connector leaves a request alone that it does not know."""
        with self._guard:
            request = vllm.Request(vllm_request)
            if request.request_id == self._probation.request:
                return
            has_adapter = request.has_adapter
            if CACHE not in self.features or (has_adapter and needs.ADAPTERS not in self.features):
                return
            self._node_gauges.update()
            state = self._reader.read(request, by_layer=self._is_layerwise)
            if not (self._engine.wraps_resets or self._states) and self._may_fill_cache(request):
                self._notice_reset()  # a reset of an empty cache leaves no other trace
            self._states[request.request_id] = state
            if has_adapter:
                self._tasks.add(state.find_adapter)
            if state.documents is not None:
                self._stage.watcher.add(state.documents)
            if has_documents := state.has_documents:
                self._probation.ask()
            if self._may_look_ahead(has_documents=has_documents):
                if has_documents:
                    self._find_documents(state)
                self._planner.arrive(state)

    def _may_fill_cache(self, request: vllm.Request) -> bool:
        return self._engine.caches_prefixes and request.num_tokens_max >= self._engine.hash_tokens

    def _may_look_ahead(self, *, has_documents: bool) -> bool:
        return self._opened and not self._probation.holds(has_documents=has_documents)

    def _find_documents(self, state: RequestState) -> bool:
        """After the workers' first answer. False: the request reuses no documents."""
        if state.documents is None:
            return False
        salt = state.salt(self._identity.weights_digest) or KeySalt()
        return self.documents.find(state.documents, salt.digest)

    def leaves_request_to_others(self) -> bool:
        """Whether another connector loads the request that vLLM is admitting."""
        state = self._states.get(vllm.request_in_turn()) if self._engine.beside_others else None
        return state is not None and state.awaits_foreign_transfer

    def matched_tokens(self, vllm_request: Any, local: int) -> tuple[int | None, bool]:
        """The tokens after the first `local` ones that the workers can load, and whether the
        request waits for them. None: the request must wait."""
        if self._had_cached_blocks:
            self._notice_reset()
        # Not guarded: a request that the connector leaves alone must not read such blocks either.
        if local and self._unverified.offered_to(vllm.Request(vllm_request), local):
            return self._let_wait(Wait.IN_LINE)
        state = self._states.get(vllm.id_of(vllm_request))
        if state is not None:
            self._planner.begin_turn(state)
        if self._engine.queue.is_closed:
            # With 0, vLLM's allocator refuses it and vLLM stops. Earlier releases may have a loaded
            # request further back in the same queue.
            return None if self._planner.has_loaded_requests() else 0, False
        if state is None:
            return 0, False
        with self._guard:
            offer = self._offer(state, local)
            if isinstance(offer, Offer):
                offer = self._planner.admit(state, offer)
            if isinstance(offer, Wait):
                return self._let_wait(offer)
            return offer.last - local, offer.last > local and not offer.by_layer
        state.load.gave_up = True
        return 0, False

    def _let_wait(self, wait: Wait) -> tuple[None, bool]:
        self._unanswered = True
        if wait is Wait.IN_LINE:
            self._engine.queue.close()
        return None, False

    def _offer(self, state: RequestState, local: int) -> Offer | Wait:
        if self._probation.holds(has_documents=state.has_documents):
            return Wait.ASIDE  # the trial must pass
        has_documents = state.has_documents
        loads = not state.load.gave_up and (has_documents or self._planner.may_load(state))
        # A request that has had a load must not wait again: vLLM keeps its blocks reserved.
        needs_weights = loads or not (state.options.max_offload_tokens == 0 or state.load.had_turn)
        needs_weights |= state.awaits_foreign_transfer
        if needs_weights and not self._identity.current and CACHE in self.features:
            return Wait.IN_LINE
        loads_prefix = loads and self._planner.may_load(state) and not state.is_ingest
        if wait := self._claims.take_local_hit(state, local, may_load=loads_prefix):
            return wait
        if not loads:
            knows = self._identity.current
            return self._planner.offer_nothing(state, local) if knows else Offer.nothing(local)
        if state.lookups.current is None:  # the head of the queue has moved on in this step
            self._planner.look_ahead(self._states, prefetches=False)
        if has_documents and self._find_documents(state):
            return self._stage.offer(state, local)
        return self._planner.offer(state, local)

    def allocated(self, vllm_request: Any, tokens: int) -> None:
        """vLLM has given the request blocks for `tokens` tokens that the workers load."""
        if (state := self._states.get(request_id := vllm.id_of(vllm_request))) is None:
            return
        if state.documents is not None:
            with self._guard:
                self._stage.begin(state, tokens)
        prefill, state.remote_prefill = state.remote_prefill, None
        self._last_work_step = self._metadata.step
        if not tokens:
            self._planner.begin_run(state)
            return
        offer, tables = (
            self._planner.begin_load(state, tokens),
            self._engine.blocks.tables(request_id),
        )
        if offer.by_layer:
            self._unverified.add(state.request, offer.begin, self._metadata.step)
        with self._guard:
            works = [self._stage.work(state, tokens, ids_of(tables[0]))] if offer.fill else []
            if offer.end > offer.begin:
                self._add_load(state, offer, prefill.partial if prefill else None)
            self._metadata.documents += works
            return
        # vLLM relies on a load now, so the workers report one that has failed.
        size = self._rules[0].block_tokens
        lost = ids_of(tables[0][offer.begin // size : -(-(offer.begin + tokens) // size)])
        self._metadata.loads.append(
            Load.lost(request_id, lost, offer.by_layer, self._engine.keeps_prefix)
        )

    def _add_load(self, state: RequestState, offer: Offer, partial: PartialBlock | None) -> None:
        tables = self._engine.blocks.tables(state.request.request_id)
        self._engine.free_unread_blocks(state.request)
        run_blocks = {rule: self._saves.rules.runs.blocks_of(rule) for rule in self._rules}
        blocks = blocks_to_load(state.hashes, offer, tables, run_blocks, partial)
        self._metadata.loads.append(self._load_of(state, offer, blocks))

    def _load_of(self, state: RequestState, offer: Offer, blocks: list[GroupBlocks]) -> Load:
        lookup = state.lookups.current
        salt = lookup.question.salt() if lookup else None
        assert salt is not None  # the lookup has found blocks with it
        overlapped = overlapped_load(state, offer, self._client.rates()) if offer.overlaps else None
        return Load(
            state.request.request_id, salt, blocks, offer.by_layer, self._engine.keeps_prefix,
            offer.answer.place, overlapped, offer.is_legacy, offer.limits,
        )  # fmt: skip

    def hit_sources(self, vllm_request: Any) -> dict[str, int]:
        """After allocated(). Empty: they are unknown, as for documents."""
        with self._guard:
            offer = self._states[vllm.id_of(vllm_request)].load.offer
            return (
                offer.answer.sources(offer.begin, offer.end)
                if offer and offer.answer.missing and offer.fill is None
                else {}
            )
        return {}

    # A step is planned, and the workers report it.

    def build_metadata(self, output: Any) -> ConnectorMetadata:
        """For the step that vLLM has just planned."""
        metadata, self._metadata = self._metadata, ConnectorMetadata(self._metadata.step + 1)
        step, saves = vllm.Step(output), self._saves
        self._planner.end_step(step)
        self._unverified.follow(step)
        if not self._engine.wraps_resets:
            self._had_cached_blocks |= self._engine.blocks.has_cached_blocks()
        for state in filter(None, map(self._states.get, step.preempted)):
            saves.stop(state, is_preempted=True)
        saves.take_verdicts()
        self._jumps.send(metadata, step)
        # Not guarded: they must not reach a later step, when their blocks have other KV.
        allocations = self._engine.blocks.take_allocations() if self._claims.has_claimed else {}
        if needs.SAVES not in self.features:
            self._claims.clear()
        if CACHE not in self.features:
            return metadata
        # A full batch leaves extra passes a quarter, so that they make progress.
        left = self._engine.step_tokens - sum(step.scheduled.values())
        metadata.side_tokens = max(left, self._engine.step_tokens // 4, 1)
        metadata.prefills = max(step.scheduled.values(), default=0) >= self._engine.hash_tokens
        metadata.computes = bool(step.scheduled)
        # Only a stop lets claims ask for the weights, because an update may still be under way.
        ends_claims = self._claims.has_claims and self._engine.is_stopping()
        self._identity.plan(metadata, needed=self._unanswered or ends_claims)
        self._probation.plan(metadata, step)
        threads_work = self._unanswered or saves.queue.waits_for_answer or self._workers_busy
        if not step.scheduled and (threads_work or saves.queue.has_backlog or self._jumps.loads):
            # vLLM may repeat empty steps without a pause. Each frees the GIL too briefly for the
            # lookup thread or an auxiliary model, which would then need seconds for an answer.
            time.sleep(_IDLE_SECONDS)
        self._unanswered = False
        with self._guard:
            self._begin_timing(step, metadata)
            if self.events is not None:
                self.events.begin_step()
            self._visit_due_requests(step, metadata)
            self._claims.save_evicted(step, allocations, metadata.loads)
            if self._identity.current:
                self._claims.end_step(self._states)
            self._stage.watcher.watch()
            if self._engine.queue.length() and self._may_look_ahead(has_documents=False):
                self._planner.look_ahead(self._states, prefetches=True)
        if not step.scheduled:
            saves.queue.hurry()
        metadata.saves = saves.queue.send(metadata.step)
        saves.step = self._metadata.step
        if metadata.has_work:
            self._last_work_step = metadata.step
        metadata.is_quiet = self._reported_step >= self._last_work_step and not (
            self._workers_busy
            or saves.queue.has_saves_in_flight
            or self._planner.has_loads
            or self._probation.is_running
        )
        return metadata

    def _visit_due_requests(self, step: vllm.Step, metadata: ConnectorMetadata) -> None:
        states = self._states
        for request_id, before in step.computed().items():
            state, scheduled = states.get(request_id), step.scheduled[request_id]
            if state is None or (
                before + scheduled < state.saves.due and request_id not in step.states
            ):
                continue
            if state.saves.start is None:
                state.saves.start = before
            if (salt := self._salt_for_saves(state)) is not None:
                tokens = range(before, before + scheduled)
                offered = step.states.get(request_id, ())
                metadata.prepares_saves |= self._saves.plan(state, salt, tokens, offered)
                if state.request.num_prompt_tokens - 1 in tokens and needs.CLAIMS in self.features:
                    # A resumed request may have no first save, but its second one needs that check.
                    metadata.prepares_saves |= self._claims.plan(state, salt, tokens)

    def _salt_for_saves(self, state: RequestState) -> KeySalt | None:
        """None: the request must not save now."""
        is_exact = self._identity.current and not state.reuse.is_private
        is_exact &= not self._identity.has_mixed_kv
        is_exact &= not (self._probation.doubts_engine or state.saves.is_suspect)
        is_wanted = needs.SAVES in self.features and state.options.max_offload_tokens != 0
        if not (is_wanted and is_exact and state.hashes.content.may_save()):
            return None
        return state.salt(self._identity.weights_digest)

    def _begin_timing(self, step: vllm.Step, metadata: ConnectorMetadata) -> None:
        waits = any(load.by_layer or load.overlapped for load in metadata.loads)
        has_extra_passes = self._workers_busy or metadata.documents or metadata.trial
        is_timed = metadata.computes and not (waits or has_extra_passes or metadata.identify)
        chunks = step.prefill_chunks(self._engine.draft_tokens)
        self._timer.begin_step(chunks, time.monotonic(), is_timed=is_timed)

    def end_step(self) -> None:
        """vLLM has taken the output of its oldest step."""
        with self._guard:
            if (speed := self._timer.end_step(time.monotonic())) is not None:
                self._report_prefill(speed)

    def _report_prefill(self, speed: PrefillSpeed) -> None:
        self._hits.speed = speed
        self._client.report_prefill(speed)

    def update(self, result: vllm.StepResult) -> None:
        """Takes an output of the workers. Without the first part, blocks that did not arrive would
        stay in use, so that part is not guarded."""
        messages: list[WorkerMetadata] = result.reports.of_workers if result.reports else []
        self._saves.take_verdicts()
        steps = self._worker_steps.add(messages)
        self._reported_step = steps[-1][0].step if steps else self._reported_step
        loads = [(each.worker, each.loads) for each in messages if each.loads is not None]
        if loads or result.ended_loads or self._unverified:
            self._end_loads(result.ended_loads, loads)
        for step in steps:
            self._take_step(step)

    def _end_loads(self, ended: set[str], loads: list[tuple[tuple[int, int], LoadResults]]) -> None:
        failed = {request for _, each in loads for request in each.failed}
        late = {request for _, each in loads for request in each.late}
        cut_short = {request for _, each in loads for request in each.cut_short}
        settled = self._unverified.settle(self._reported_step, failed)
        self._planner.end_transfers(ended, self._states)
        self._jumps.fail(failed)
        for request_id in {*settled, *failed, *cut_short, *ended}:
            if (state := self._states.get(request_id)) is not None:
                gives_up = request_id in failed or request_id in cut_short
                self._planner.end_load(state, late=request_id in late, gives_up=gives_up)
                if request_id in failed and state.saves.trusts_lookup:
                    self._saves.load_failed(state)
        with self._guard:
            for outcomes in (each.outcomes for worker, each in loads if worker == (0, 0)):
                for request_id, outcome in outcomes.items():
                    if (state := self._states.get(request_id)) and state.documents is not None:
                        self._stage.end(state, outcome)

    def _end_jump(self, state: RequestState, has_failed: bool) -> None:
        if not has_failed:
            self._lookups.release(state)
        elif state.saves.trusts_lookup:
            self._saves.load_failed(state)

    def _take_step(self, messages: list[WorkerMetadata]) -> None:
        """Of all workers."""
        queue = self._saves.queue
        queue.gathered(min(message.gathered for message in messages))
        for message in messages:
            for result in message.saves:
                queue.take_result(result, self._worker_steps.workers)
        self._workers_busy = any(message.busy for message in messages)
        self._planner.layers_wait = all(message.layers_wait for message in messages)
        if self._identity.take(messages):
            self._claims.clear()
        self._take_features(messages)
        if not self._identity.current or CACHE not in self.features:
            queue.drop_unsent()
        with self._guard:
            if self.events is not None:
                self.events.use_weights(self._identity.weights_digest)
            self._service.uses_inputs = queue.names_each_block = messages[0].uses_inputs
            self._saves.rules.waits_for_runs = not messages[0].uses_inputs
            for message in messages:
                if message.rates:
                    self._client.add_rates(message.rates)

    def _take_features(self, messages: list[WorkerMetadata]) -> None:
        """Logs the features after the workers' first messages and the probation, and whenever one
        is lost."""
        self.features.turn_off(self._service.refusal, CACHE)
        for message in messages:
            if message.features is not None:
                self.features.merge(message.features)
        self._is_layerwise &= needs.BY_LAYER in self.features
        self._service.choice.by_layer = self._is_layerwise
        if self._is_layerwise:
            self.features.turn_off("layerwise is true", needs.INPUTS, chosen=True)
        infos = [message.info for message in messages if message.info is not None]
        if infos and CACHE in self.features:
            self._open(infos)
        if abilities := self._probation.take(messages):
            self.documents.open(self._client, abilities)
            if (inputs := abilities[0].inputs) is not None:
                self._service.open_inputs(inputs)
        if needs.JUMPS in self.features and needs.INPUTS not in self.features:
            self.features.turn_off("vLLM's own prefill serves", needs.BESIDE, chosen=True)
        self._lookups.overlaps = self._probation.is_over and needs.BESIDE in self.features
        self._lookups.jumps = needs.JUMPS in self.features and not self._lookups.overlaps
        if len(self.features.off) > self._features_logged and not self._probation.is_running:
            self._features_logged = len(self.features.off)
            self.features.log(log, needs.OF_CONNECTOR)

    def _open(self, workers: list[WorkerInfo]) -> None:
        self._opened = True
        runs = self._saves.rules.runs = RunRule.agreed(workers, self._rules, self.features)
        self._claims.open()
        if needs.JUMPS in self.features:
            self.features.turn_off(self._engine.prefills.refusal(), needs.JUMPS)
        if needs.JUMPS in self.features:
            self._jumps.runs = runs
            self._engine.prefills.steer(self._jumps)
        self._saves.queue.ring_shares = {
            rule.group: max(each.ring_shares.get(rule.group, 0) for each in workers)
            for rule in self._rules
        }
        self._service.open(workers, {rule: runs.blocks_of(rule) for rule in self._rules})
        with self._guard:
            self._identity.publish(self._client, workers[0].identity, self._options.role)

    # A request ends.

    def remove(self, vllm_request: Any) -> dict[str, Any] | None:
        """Returns the kv_transfer_params of the response."""
        self._probation.ended(request_id := vllm.id_of(vllm_request))
        if (state := self._states.pop(request_id, None)) is None:
            return None
        if state.documents is not None:
            self._stage.remove(state)
        if state.saves.start is not None and CACHE in self.features:
            with self._guard:
                if (salt := self._salt_for_saves(state)) is not None:
                    self._saves.plan_end(state, salt)
                    self._ends.replace_checkpoints(state)
        self._saves.stop(state, is_preempted=False)
        self._planner.remove(state)
        with self._guard:
            response = self.documents.response(state.documents) if state.documents else {}
            return response | self._ends.report(state) or None
        return None
