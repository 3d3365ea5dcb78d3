"""The connector's part in vLLM's scheduler: which blocks each request loads and saves.

All methods run on the scheduler's thread, so none of them uses the network or delays a step that
computes. Parameters named `theirs` are vLLM's objects.
"""

from __future__ import annotations

import dataclasses
import functools
import logging
import time
from collections.abc import Callable, Sequence
from typing import Any

import terrace
from terrace.engines.features import CACHE, Features
from terrace.engines.guard import Guard
from terrace.engines.vllm_connector.admission import Admission
from terrace.engines.vllm_connector.announcer import start_announcer
from terrace.engines.vllm_connector.checkpoints import replace_before
from terrace.engines.vllm_connector.document_requests import DocumentRequests
from terrace.engines.vllm_connector.engine_identity import EngineIdentity
from terrace.engines.vllm_connector.handover import Handover
from terrace.engines.vllm_connector.held_saves import HeldSaves
from terrace.engines.vllm_connector.lookup import LookupThread
from terrace.engines.vllm_connector.messages import GroupBlocks, Load, Report, Save, Subject, Work
from terrace.engines.vllm_connector.metrics import Statistics
from terrace.engines.vllm_connector.options import Options
from terrace.engines.vllm_connector.prefill_timer import PrefillTimer
from terrace.engines.vllm_connector.prefix_search import PrefixSearch
from terrace.engines.vllm_connector.probation import Probation
from terrace.engines.vllm_connector.queue_watcher import QueueWatcher
from terrace.engines.vllm_connector.requests import Known
from terrace.engines.vllm_connector.run_rule import RunRule
from terrace.engines.vllm_connector.save_rules import SaveRules
from terrace.engines.vllm_connector.scores import TokenScores
from terrace.engines.vllm_connector.unverified import UnverifiedBlocks
from terrace.engines.vllm_hashes import ContentHashes, EngineMedia
from terrace.engines.vllm_internals import needs
from terrace.engines.vllm_internals import scheduler as vllm
from terrace.engines.vllm_internals.side_pass import tokenizer_of
from terrace.engines.vllm_retention import hints_of
from terrace.engines.warnings import Warnings

log = logging.getLogger(f"vllm.{__name__}")

_IDLE_SECONDS = 0.0005
_PARTIAL_BLOCK = terrace.Retention(ttl=600)  # only the same prompt can use it


def _of_checkpoint(retention: terrace.Retention | None) -> terrace.Retention:
    return dataclasses.replace(retention or terrace.Retention(), type="checkpoint")


class SchedulerSide:
    def __init__(
        self, options: Options, features: Features, config: Any, caches: Any, manager: Any
    ) -> None:
        """Raises Refusal, OptionError, or terrace.Error if a node refuses the client."""
        engine = self._engine = vllm.Scheduler(config, caches, manager, features)
        self._options, self.features, self._rules = options, features, engine.rules
        self.statistics = Statistics()
        self._guard, self._warnings = Guard(log, self.statistics.add_error), Warnings(log)
        # The hot part of a block depends on all its slots.
        resume = dataclasses.replace(
            engine.resume, tails=engine.resume.tails and not options.approximate
        )
        self._probation = Probation(engine, features, at_start=bool(options.side_pass))
        self._features_logged = -1  # how many were off then
        self._saves = SaveRules(
            self._rules, resume, engine.blocks, speculates=engine.draft_tokens > 0
        )
        self._held = HeldSaves(engine.blocks, engine.step_tokens)
        self._unverified = UnverifiedBlocks(engine.blocks, self._rules[0].block_tokens)
        self._admission = Admission(
            engine.all_rules, engine.blocks.usable, engine.step_tokens * engine.steps_in_flight,
            engine.draft_tokens,
        )  # fmt: skip
        unnamed = functools.partial(self.statistics.add, "requests_without_content_keys")
        self._media = EngineMedia(config, engine.hash_tokens, features, unnamed)
        self._client = options.connect()
        self._lookups = LookupThread(self._client, options, engine.hash_tokens)
        self._lookups.finds_tails = resume.tails
        self._identity, self._timer = EngineIdentity(), PrefillTimer()
        self._known: dict[str, Known] = {}
        self._work = Work(step=1)
        self._reported_step = 0
        self._last_sync_load = 0  # the step in which a request ran before its blocks were there
        self._unanswered = False  # in this step, a request was left out for the connector's sake
        self._opened = self._workers_busy = False
        self._search = PrefixSearch(
            self._lookups, self._identity, self.statistics, options.common.find_deadline
        )
        # A draft model's KV depends on the next token, and coding on all slots of a block.
        inside_blocks = engine.keeps_prefix and not engine.draft_tokens
        inside_blocks &= options.kv_form == "plain"
        inside_blocks &= self._rules[0].block_tokens == engine.hash_tokens
        self.handover = Handover(options, engine.hash_tokens if inside_blocks else 0)
        self.handover.beside_others = engine.beside_others
        if engine.beside_others:
            why = "the other connectors of a MultiConnector would store approximate KV as exact"
            features.turn_off(why, needs.DOCUMENTS)
        self.announcer = start_announcer(
            self._client, options, features, (config, manager, self._rules), self.statistics
        )
        self.documents = DocumentRequests(
            options, features, self._lookups, self.statistics, engine.hash_tokens,
            self._rules[0].block_tokens, lambda: tokenizer_of(config),
        )  # fmt: skip
        self._watcher = QueueWatcher(options, self.documents, self.statistics)
        # Held blocks would make a reset fail, and new weights come with a reset that does not reach
        # the connector by default.
        engine.blocks.around_reset(self._reset)

    def close(self) -> None:
        if self.announcer is not None:
            self.announcer.close()
        self._watcher.close()
        self._lookups.close()
        self._client.close()
        self._identity.close()

    def _reset(self, reset: Callable[[], bool]) -> bool:
        with self._guard:
            self._probation.cancel()
        emptied = self._held.without_holds(lambda: self._engine.without_deferred_frees(reset))
        self._identity.invalidate(cache_empty=emptied)
        if emptied and self.announcer is not None:
            self.announcer.repeat()
        return emptied

    def reset(self) -> None:
        """The weights may have changed."""
        self._held.drop_unsent()
        self._identity.invalidate()

    def needs_steps(self) -> bool:
        """The first step brings the workers' features, which the log should have at the start."""
        announces = self.announcer is not None and self.announcer.has_events()
        return self._work.step == 1 or bool(self._held) or self._workers_busy or announces

    def would_free_blocks(self) -> bool:
        return self._held.would_free_blocks()

    @property
    def _by_layer(self) -> bool:
        return needs.BY_LAYER in self.features

    def _may_load(self, known: Known) -> bool:
        return needs.LOADS in self.features and not (known.gave_up or known.request.skips_cache)

    def may_load_async(self, theirs: Any) -> bool:
        """vLLM may ask before add()."""
        known = self._known.get(vllm.id_of(theirs))
        has_documents = known is not None and known.documents is not None
        if known is not None and known.documents in self._watcher:
            return False  # else it would leave the queue, and compute its documents in a full batch
        loads = needs.LOADS in self.features and not vllm.Request(theirs).skips_cache
        return loads and (has_documents or not self._by_layer)

    def add(self, theirs: Any) -> None:
        """Asks the nodes as early as possible, so that the answer is there when vLLM wants it. The
        connector leaves a request alone that it does not know."""
        if vllm.id_of(theirs) == self._probation.request:
            return
        with self._guard:
            request = vllm.Request(theirs)
            has_adapter = request.has_adapter
            if CACHE not in self.features or (has_adapter and needs.ADAPTERS not in self.features):
                return
            handed = self.handover.media(request) if request.has_media else ()
            gives = self.handover.gives(request)
            hashes = ContentHashes(request, self._media, handed, hands_over=gives)
            known = Known(request, hashes, self._engine.hash_tokens, hot=self._options.approximate)
            hints = hints_of(request.kv_transfer_params, request, self._warnings)
            known.retention, known.saves = (
                hints.retention,
                hints.saves and self._options.access != "load",
            )
            known.scores = TokenScores.read(request.kv_transfer_params, self._warnings)
            if has_adapter:
                self._lookups.add(known.find_adapter)
            known.awaited = self.handover.awaited(request, by_layer=self._by_layer)
            if gives:
                known.unsaved_partial = self.handover.partial_block(request)
            known.documents = self.documents.read(request, known.retention)
            self._known[request.request_id] = known
            if known.documents is not None:
                self._watcher.add(known.documents)
            if known.has_documents:
                self._probation.ask()
            if not self._opened or self._probation.holds(has_documents=known.has_documents):
                return
            if not self._find_documents(known) and self._may_load(known):
                self._search.ask(known)

    def _find_documents(self, known: Known) -> bool:
        """After the workers' first answer. False: the request reuses no documents."""
        subject = known.subject(self._identity.update) or Subject()
        return known.documents is not None and self.documents.find(known.documents, subject.salt)

    def loadable(self, theirs: Any, computed: int) -> tuple[int | None, bool]:
        """The tokens after the first `computed` ones that the workers can load, and whether the
        request waits for them. None: not known yet."""
        request_id = vllm.id_of(theirs)
        known = self._known.get(request_id)
        # Not guarded: a request that the connector leaves alone must not read such blocks either.
        if computed and self._unverified.offered_to(vllm.Request(theirs), computed):
            self._unanswered = True
            return None, False
        if known is None:
            return 0, False
        known.local_tokens, known.has_run = computed, False
        with self._guard:
            waits = self._probation.holds(has_documents=known.has_documents)
            tokens = None if waits else self._loadable_tokens(known)
            if tokens and not self._admits(known, computed + tokens):
                tokens = None
            self._unanswered |= tokens is None
            return tokens, bool(tokens) and not known.by_layer
        known.gave_up = True
        return 0, False

    def _admits(self, known: Known, end: int) -> bool:
        """Whether a load up to token `end` may begin now. Also chooses how it loads."""
        request = known.request
        # vLLM may run fewer tokens in a full CUDA graph, whose layers do not wait.
        has_prefill = request.num_tokens - end > 1 + self._engine.draft_tokens
        known.by_layer = self._by_layer and has_prefill and not (known.approximate or known.splits)
        return known.by_layer or self._admission.admits(request.request_id, end, request.num_tokens)

    def _loadable_tokens(self, known: Known) -> int | None:
        if not (known.approximate or known.has_documents):
            return self._search.loadable(known) if self._may_load(known) else 0
        assert known.documents is not None
        if known.gave_up or not known.documents.plan:
            return 0
        if not self._identity.current and CACHE in self.features:
            return None
        renamed = known.approximate
        if not self._find_documents(known) or not renamed:
            return None  # vLLM must ask its own cache again
        if self._watcher.holds(known.documents):
            return None
        return self.documents.loadable(known.documents, known.local_tokens)

    def allocated(self, theirs: Any, blocks: Any, tokens: int) -> None:
        """vLLM has given the request blocks for `tokens` tokens that the workers load."""
        if (known := self._known.get(request_id := vllm.id_of(theirs))) is None:
            return
        if known.documents is not None:
            self._watcher.remove(known.documents)
        if not tokens:
            known.awaited = None
            self._search.release(known)
            return
        tables, end = vllm.tables_of(blocks), known.local_tokens + tokens
        if known.by_layer:
            self._unverified.add(known, self._work.step, tables[0])
            self._last_sync_load = self._work.step
        else:
            self._admission.add(request_id, end, known.request.num_tokens)
        with self._guard:
            return self._plan_load(known, tables, end)
        # vLLM relies on a load now, so the workers report one that has failed.
        size = self._rules[0].block_tokens
        lost = tables[0][known.local_tokens // size : -(-end // size)]
        self._work.loads.append(
            Load.lost(request_id, lost, known.by_layer, self._engine.keeps_prefix)
        )

    def _plan_load(self, known: Known, tables: Sequence[list[int]], end: int) -> None:
        awaited, known.awaited, begin = known.awaited, None, known.local_tokens
        if known.documents is not None and known.approximate:
            self._work.documents.append(self.documents.work(known.documents, tables[0], begin))
            return
        split = known.split(end, self._client.rates()) if known.splits else None
        partial = (
            awaited.partial if awaited and awaited.partial and awaited.partial.end == end else None
        )
        if partial is not None and partial.whole:
            end, partial = end + 1, None
        begin, runs = 0 if split else begin, self._saves.runs
        wanted = [
            known.blocks_to_load(rule, tables[rule.group], begin, end, runs.blocks_of(rule))
            for rule in self._rules
        ]
        if partial is not None:
            wanted.append(partial.of(tables[0]))
        elif end == known.found_tail:
            wanted += [
                GroupBlocks(
                    r.group, [known.stored_hash(end)], [tables[r.group][end // r.block_tokens]]
                )
                for r in self._rules
                if end % r.block_tokens
            ]
        subject = known.subject(known.update)
        assert subject is not None  # the lookup has found blocks with it
        self._work.loads.append(
            Load(
                known.request.request_id, subject, [each for each in wanted if each.ids],
                known.by_layer, self._engine.keeps_prefix, known.place, split, known.loads_former,
                known.compute_seconds,
            )
        )  # fmt: skip

    def work(self, theirs: Any) -> Work:
        """The work of the step that vLLM has just planned."""
        work, self._work = self._work, Work(self._work.step + 1)
        step = vllm.Step(theirs)
        self._unverified.follow(step)
        self._admission.end_step(step.scheduled)
        if step.has_sync_loads:
            self._last_sync_load = work.step
        if CACHE not in self.features:
            return work
        # A full batch leaves side passes a quarter, so that they make progress.
        left = self._engine.step_tokens - sum(step.scheduled.values())
        work.side_tokens = max(left, self._engine.step_tokens // 4, 1)
        work.prefills = max(step.scheduled.values(), default=0) >= self._engine.hash_tokens
        work.computes = bool(step.scheduled)
        self._identity.plan(work, needed=self._unanswered)
        self._probation.plan(work, step)
        threads_work = self._unanswered or self._held.waits_for_place() or self._workers_busy
        if not step.scheduled and threads_work:
            # vLLM may repeat empty steps without a pause. Each frees the GIL too briefly for the
            # lookup thread or an auxiliary model, which would then need seconds for an answer.
            time.sleep(_IDLE_SECONDS)
        self._unanswered = False
        with self._guard:
            if self.announcer is not None:
                self.announcer.begin_step()
            self._plan_saves(step)
            self._watcher.watch()
        self._held.unpark_preempted(step.scheduled)
        work.saves = self._held.send(work.step, self._reported_step)
        return work

    def _plan_saves(self, step: vllm.Step) -> None:
        computed, now = step.computed(), time.monotonic()
        for request_id, scheduled in step.scheduled.items():
            if (known := self._known.get(request_id)) is None:
                continue
            if known.request.num_output_tokens == 0:
                prompt = known.request.num_prompt_tokens
                self._timer.schedule(request_id, computed[request_id], scheduled, prompt, now)
            else:
                self._report(request_id, now)
            known.has_run = True
            if self._may_save(known):
                self._plan_save(known, computed[request_id] + scheduled, step)

    def _may_save(self, known: Known) -> bool:
        is_exact = self._identity.current and not known.approximate
        is_exact &= not self._probation.doubts_engine
        return known.saves and is_exact and known.hashes.may_save()

    def _plan_save(self, known: Known, computed: int, step: vllm.Step | vllm.Ending) -> None:
        """`computed`: the request's tokens after this step."""
        new = self._saves.new_blocks(known, computed, step)
        saves = [(new.blocks, known.retention, new.earlier_tokens)] if new.blocks else []
        if new.checkpoints:
            # Many requests may end in one step, each with a state of the size of a block.
            earlier = self._engine.resume.alignment if isinstance(step, vllm.Ending) else 0
            saves.append((new.checkpoints, _of_checkpoint(known.retention), earlier))
        if (partial := known.unsaved_partial) is not None and computed >= partial.end:
            table = step.tables(known.request.request_id)[0]
            saves.append(([partial.of(table)], _PARTIAL_BLOCK, 0))
            known.unsaved_partial, known.partial_end = None, partial.end
        if saves or new.parked or new.windows:
            if (subject := known.subject(self._identity.update)) is None:
                return
            after = self._last_sync_load
            for some, retention, earlier in saves:
                self._held.add(Save(subject, some, retention), known, after, earlier)
            if new.parked:
                tokens = min(new.end - known.stored_tokens, new.end % self._saves.runs.tokens)
                self._held.park(Save(subject, new.parked, known.retention), known, after, tokens)
            if new.windows:
                save = Save(subject, new.windows, _of_checkpoint(known.retention))
                self._held.park_windows(save, known, after, new.window_tokens)
            if known.needs_place:
                self._search.find_place(known)
        known.stored_tokens = max(known.stored_tokens, new.end)

    def _report(self, request_id: str, now: float) -> None:
        """After the first token of a request."""
        if (measured := self._timer.answered(request_id, now)) is not None:
            self._client.report_compute(*measured)

    def update(self, result: vllm.StepResult, reports: list[Report]) -> None:
        """Takes what all workers report of one step. Without the first part, blocks that did not
        arrive would stay in use, so that part is not guarded."""
        failed = {request for report in reports for request in report.failed}
        if result.has_bad_blocks and self._reported_step < self._last_sync_load:
            self._held.drop_unsent()
        self._reported_step = reports[0].step
        self._held.gathered(min(report.gathered for report in reports))
        late = {request for report in reports for request in report.late}
        for known in self._unverified.settle(self._reported_step, failed):
            self._search.load_ended(known, late=known.request.request_id in late)
        for request_id in failed | result.ended_loads:
            if (loaded := self._known.get(request_id)) is None:
                continue
            self._search.load_ended(loaded, late=request_id in late)
            loaded.gave_up |= request_id in reports[0].cut_short
            if request_id in failed:
                loaded.gave_up, loaded.stored_tokens = True, 0
                loaded.found_tokens = 0
                loaded.needs_place = True  # its node may be dead
        self._workers_busy = any(report.busy for report in reports)
        self._identity.take(reports)
        self._take_features(reports)
        if not self._identity.current or CACHE not in self.features:
            self._held.drop_unsent()
        with self._guard:
            self._take_measurements(reports)

    def _take_measurements(self, reports: list[Report]) -> None:
        if self.announcer is not None:
            self.announcer.use_weights(self._identity.update)
        self._lookups.uses_inputs = reports[0].uses_inputs
        self._saves.may_park = not reports[0].uses_inputs
        for request_id, outcome in reports[0].outcomes.items():
            if (ended := self._known.get(request_id)) is not None and ended.documents is not None:
                self.documents.ended(ended.documents, outcome)
        for report in reports:
            if report.rates:
                self._client.add_rates(report.rates)

    def _take_features(self, reports: list[Report]) -> None:
        """Logs the features after the workers' first reports and the probation, and whenever one is
        lost."""
        self.features.turn_off(self._lookups.refusal, CACHE)
        for report in reports:
            if report.features is not None:
                self.features.merge(report.features)
        if self._by_layer:
            self.features.turn_off("layerwise is true", needs.INPUTS, chosen=True)
        self._lookups.choice.by_layer = self._by_layer
        hellos = [r.hello for r in sorted(reports, key=lambda r: r.worker) if r.hello is not None]
        if hellos and CACHE in self.features:
            self._opened = True
            self._lookups.reads_former = all(hello.former_groups for hello in hellos)
            runs = self._saves.runs = RunRule.agreed(hellos, self._rules, self.features)
            self._lookups.add(functools.partial(self._lookups.open, hellos, self._rules, runs))
            with self._guard:
                self._identity.publish(self._client, hellos[0].identity, self._options.role)
        self._take_abilities(reports)
        if len(self.features.off) > self._features_logged and not self._probation.is_running:
            self._features_logged = len(self.features.off)
            self.features.log(log, needs.OF_CONNECTOR)

    def _take_abilities(self, reports: list[Report]) -> None:
        if abilities := self._probation.take(reports):
            self.documents.open(self._client, abilities)
            if (inputs := abilities[0].inputs) is not None:
                self._lookups.add(functools.partial(self._lookups.open_inputs, inputs))
        self._lookups.choice.splits = self._probation.is_over and needs.BESIDE in self.features

    def remove(self, theirs: Any, tables: Sequence[list[int]]) -> dict[str, Any] | None:
        """Returns the kv_transfer_params of the response."""
        self._probation.ended(request_id := vllm.id_of(theirs))
        if (known := self._known.pop(request_id, None)) is None:
            return None
        self._admission.remove(request_id)
        if known.documents is not None:
            self._watcher.remove(known.documents)
            self.documents.remove(known.documents)
        if known.has_run and self._may_save(known) and CACHE in self.features:
            with self._guard:  # the hashes of the last step were not known when vLLM planned it
                ending = vllm.Ending(known.request, tables, self._engine)
                self._plan_save(known, ending.computed, ending)
                self._replace_checkpoints(known)
        self._held.unpark(request_id)
        self._search.release(known)
        with self._guard:
            if known.request.num_output_tokens > 0:
                self._report(request_id, time.monotonic())
            self._timer.drop(request_id)
            return self._response(known) or None
        return None

    def _replace_checkpoints(self, known: Known) -> None:
        """The one at the end of the prompt stays, because the next turn may drop the answer."""
        resume, lookup = self._engine.resume, known.counted
        tokens, _ = resume.of_prompt(known.request.num_prompt_tokens)
        if self._engine.keeps_prefix or known.stored_tokens + known.hash_tokens <= tokens:
            return
        if lookup is not None and lookup.done and (subject := lookup.subject()) is not None:
            self._lookups.add(
                functools.partial(replace_before, tokens, resume.alignment, lookup, subject)
            )

    def _response(self, known: Known) -> dict[str, Any]:
        """Also tells the nodes and the routers of the request's end."""
        request, subject = known.request, known.subject(self._identity.update)
        if subject is not None and known.stored_tokens and request.num_output_tokens:
            hashes, report = known.stored_hashes(), self._lookups.report_output
            self._lookups.add(functools.partial(report, hashes, subject, request.num_output_tokens))
        response = self.documents.response(known.documents) if known.documents else {}
        if subject is not None and not known.approximate:
            tokens = max(known.stored_tokens, known.partial_end)
            response |= self.handover.response(
                request, tokens, self._identity.name, known.hashes.digests
            )
            if self.announcer is not None and self._identity.current:
                self.announcer.add(known, subject, self._lookups.stores)
        return response
