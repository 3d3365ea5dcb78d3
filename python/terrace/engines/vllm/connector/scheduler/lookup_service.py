"""Answers the scheduler's questions on the lookup thread.

The public methods run on the scheduler's thread. Only wait() blocks.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

import terrace
from terrace.engines.core.claims import hints
from terrace.engines.core.features import Refusal
from terrace.engines.core.host_watch import is_on_this_host
from terrace.engines.core.prompts import has_several_nodes
from terrace.engines.core.search.checkpoints import replace_before
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.prefix_search import PrefixSearch
from terrace.engines.core.search.prompt_probe import Asks, PromptFacts, PromptProbe, Sample
from terrace.engines.core.search.rules import GroupRule, ResumeRule
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.metadata import (
    KeySalt,
    NamespaceSpec,
    WorkerInfo,
    suffix_of_shard,
)
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.scheduler.block_hashes import BlockHashes, approximate_hashes
from terrace.engines.vllm.connector.scheduler.load_choice import LoadChoice
from terrace.engines.vllm.connector.scheduler.lookup import LEASE_SECONDS, Answer, Lookup, Question
from terrace.engines.vllm.connector.scheduler.namespaces import open_namespaces
from terrace.engines.vllm.connector.scheduler.prefetch import prefetch
from terrace.engines.vllm.connector.task_thread import TaskThread

log = logging.getLogger(f"vllm.{__name__}")

_PROBE_SECONDS = 1.0


class LookupService:
    """After any error an answer says that nothing is stored."""

    def __init__(
        self,
        client: terrace.Client,
        tasks: TaskThread,
        options: Options,
        hash_tokens: int,
        resume: ResumeRule,
    ) -> None:
        self._client, self._tasks, self._options = client, tasks, options
        self._hash_tokens, self._resume = hash_tokens, resume
        self._progress = threading.Condition()  # of any lookup
        self._warnings = Warnings(log)
        self.choice = LoadChoice(options.common)
        self.uses_inputs = False
        # The lookup thread writes the others.
        self.groups: list[GroupNamespace] = []
        self.refusal = ""  # why open() has failed
        self._legacy_groups: list[GroupNamespace] = []
        self._inputs: GroupNamespace | None = None
        self._is_remote: dict[int, bool] = {}  # by node
        # After the only node has let a lookup time out, one lookup a second tries it. The others
        # fail at once, so that it delays only the first requests. Among several nodes, the client
        # itself goes on without a silent one.
        self._silent = False
        self._probe_at = 0.0

    @property
    def is_silent(self) -> bool:
        """Whether the only node has let the last lookup time out."""
        return self._silent

    def open(self, workers: Sequence[WorkerInfo], run_blocks: dict[GroupRule, int]) -> None:
        """Opens the namespaces of all workers. `run_blocks`: of every group."""
        self._tasks.add(functools.partial(self._open, workers, run_blocks))

    def open_inputs(self, spec: NamespaceSpec) -> None:
        """Opens the namespace of layer inputs."""
        self._tasks.add(functools.partial(self._open_inputs, spec))

    def ask(self, question: Question) -> Lookup:
        lookup = Lookup(question)
        self._tasks.follow(self._answer(lookup))
        return lookup

    def wait(self, holds: Callable[[], bool], seconds: float) -> bool:
        """Until a lookup's progress makes it true. Returns whether it is."""
        with self._progress:
            return self._progress.wait_for(holds, seconds)

    def release(self, lookup: Lookup) -> None:
        """Ends the leases of the lookup, also those that arrive later. Any thread."""
        lookup.is_released = True
        with contextlib.suppress(IndexError):  # the other thread took the last one
            while lookup.leases:
                self._client.release(lookup.leases.pop())

    def prefetch(self, question: Question, answer: Answer, begin: int) -> threading.Event:
        """The hit behind the first `begin` tokens. The event is set at the end, also a bad one."""
        end = threading.Event()
        search = self._search_again(question, answer)

        def steps() -> Asks[None]:
            try:
                if search is not None:
                    yield from prefetch(search, answer, begin, self._options.form)
            finally:
                end.set()

        self._tasks.follow(steps())
        return end

    def replace_checkpoints(self, question: Question, answer: Answer, tokens: int) -> None:
        """The request has a checkpoint after so many tokens."""
        if (search := self._search_again(question, answer)) is not None:
            self._tasks.follow(replace_before(tokens, self._resume.alignment, search, answer))

    def report_output(self, hashes: BlockHashes, stored: int, salt: KeySalt, tokens: int) -> None:
        """Tells the nodes how long the answer was whose request has `stored` tokens there."""
        for lead in self.groups[:1]:  # the nodes learn from the first part of a prompt
            size, holder = lead.rule.block_tokens, lead.namespace
            if holder.runs is not None and stored >= size * lead.run_blocks:
                # The next turn asks for the last run again, but not for the blocks behind it.
                size, holder = size * lead.run_blocks, holder.runs
            if stored >= size:
                key = lead.keys([hashes.at(stored - stored % size)], salt.digest, lead.shards[0])
                holder.report_output(key, tokens)

    def claim(self, run_hashes: Sequence[bytes], salt: KeySalt) -> None:
        """vLLM's cache holds these first runs of a prompt."""
        self._send(hints.at_begin(self.groups, run_hashes), salt)

    def end_claim(self, hashes: BlockHashes, tokens: range, checkpoint: int, salt: KeySalt) -> None:
        """As hints.at_end()."""
        for hint in hints.at_end(self.groups, hashes.between, tokens, checkpoint):
            self._send(hint, salt)

    def _send(self, hint: hints.Hint, salt: KeySalt) -> None:
        self._tasks.add(functools.partial(hint.send, salt.digest))

    def _probe(self, question: Question, salt: bytes) -> PromptProbe:
        facts = PromptFacts(salt, question.prompt_tokens, question.tags, self._options.form)
        deadline = self._options.common.find_deadline
        return PromptProbe(self._client, facts, deadline, question.claimed_tokens)

    def _search_again(self, question: Question, answer: Answer) -> PrefixSearch | None:
        if not self.groups or answer.place is None or (salt := question.salt()) is None:
            return None
        probe, hashes = self._probe(question, salt.digest), question.hashes
        probe.place = answer.place
        if self._options.approximate:
            hashes = approximate_hashes(hashes, answer.exact_hashes)
        return PrefixSearch(probe, self.groups, hashes, self._hash_tokens, self._resume)

    # On the lookup thread.

    def _open(self, workers: Sequence[WorkerInfo], run_blocks: dict[GroupRule, int]) -> None:
        try:
            groups = open_namespaces(self._client, [each.groups for each in workers], run_blocks)
            if all(legacy := [each.legacy_groups for each in workers]):
                no_runs = dict.fromkeys(run_blocks, 1)
                self._legacy_groups = open_namespaces(self._client, legacy, no_runs)
        except Exception as error:
            self.refusal = Refusal.text_of(error)
            return
        self.groups = groups
        try:
            workers[0].label.open(self._client)
        except terrace.Error as error:
            log.warning("Terrace: `terrace locate` will not know this model's name: %s", error)

    def _open_inputs(self, spec: NamespaceSpec) -> None:
        namespace = spec.open(self._client)
        shards = (suffix_of_shard(0),)
        self._inputs = GroupNamespace(self.groups[0].rule, shards, namespace, spec.block_bytes, 1)

    def _answer(self, lookup: Lookup) -> Asks[None]:
        answer, probes = Answer(failed=True), list[PromptProbe]()
        try:
            now = time.monotonic()
            if lookup.is_cancelled or not self.groups or (self._silent and now < self._probe_at):
                return
            self._probe_at = now + _PROBE_SECONDS
            if (salt := lookup.question.salt()) is None:
                answer = Answer()
                return
            probe = functools.partial(self._probe, lookup.question, salt.digest)
            probes = [probe(), probe()]  # the second is for the legacy identity
            answer = yield from self._find_under_both(lookup, *probes)
            failure = probes[0].failure
            timed_out = failure is not None and failure.status is terrace.Status.DEADLINE_EXCEEDED
            self._silent = timed_out and not has_several_nodes(self._client)
            if failure is not None:
                self._warnings.warn(failure.message)
        finally:
            lookup.leases += [lease for probe in probes for lease in probe.leases]
            if lookup.is_released:
                self.release(lookup)
            lookup.answer = answer
            self._wake_scheduler(lookup)

    def _tell_bound(self, lookup: Lookup, tokens: int) -> None:
        # An overlap also fills gaps, and the other two find more than this stage can see.
        if not (lookup.question.may_overlap or self._resume.tails or self._legacy_groups):
            lookup.tokens_bound = tokens
            self._wake_scheduler(lookup)

    def _wake_scheduler(self, lookup: Lookup) -> None:
        if lookup.seconds is None:
            lookup.seconds = time.monotonic() - lookup.question.asked
        with self._progress:
            self._progress.notify()

    def _find_under_both(
        self, lookup: Lookup, probe: PromptProbe, legacy_probe: PromptProbe
    ) -> Asks[Answer]:
        question, tell_bound = lookup.question, functools.partial(self._tell_bound, lookup)
        answer = yield from self._find(question, probe, self.groups, tell_bound)
        if not self._legacy_groups or not question.loads or answer.failed:
            return answer
        # The first block comes first, so legacy namespaces cost little once they are empty.
        lead = self._legacy_groups[0]
        first = question.hashes[lead.rule.block_tokens // self._hash_tokens - 1 :][:1]
        if first and not lead.rule.trailing:
            both = [*first, *approximate_hashes(first)]
            sample = Sample(lead, both, is_prefix=False, has_all_shards=False)
            if 0 not in (yield from legacy_probe.ask([sample]))[0].codes:
                return answer
        legacy_probe.claimed_tokens = 0
        question = replace(question, claimed_tokens=0)
        question = replace(question, counted=False, may_jump=False, may_overlap=False)
        legacy = yield from self._find(question, legacy_probe, self._legacy_groups, tell_bound)
        return replace(answer, legacy=legacy) if legacy.hit_tokens > answer.hit_tokens else answer

    def _find(
        self,
        question: Question,
        probe: PromptProbe,
        groups: Sequence[GroupNamespace],
        tell_bound: Callable[[int], None],
    ) -> Asks[Answer]:
        hashes, unit, limit = question.hashes, self._hash_tokens, question.tokens_max
        exact_hashes, lease = 0, LEASE_SECONDS if question.loads else 0
        if self._options.approximate:
            # An engine in `hot` continues its own blocks behind those of exact writers.
            exact, tokens = (
                PrefixSearch(probe, groups, hashes, unit, self._resume),
                len(hashes) * unit,
            )
            yield from exact.find(tokens, question.prompt_tokens, counted=False, lease=0)
            yield from exact.find_checkpoint(tokens, 0)
            exact_hashes = exact.answer(tokens).hit_tokens // unit
            hashes = approximate_hashes(hashes, exact_hashes)
            if probe.failure is not None:
                return Answer(failed=True)
        search = PrefixSearch(probe, groups, hashes, unit, self._resume)
        yield from search.find(
            limit, question.prompt_tokens, counted=question.counted, lease=lease,
            tell_bound=tell_bound,
        )  # fmt: skip
        if question.loads:
            yield from search.find_checkpoint(limit, lease)
            if self._resume.tails and groups is self.groups:
                yield from search.find_tail(limit, lease)
        answer = Answer.of(search.answer(limit))
        if question.loads and question.compares and not self._options.always_load:
            answer = yield from self._with_choice(question, search, answer)
        is_remote = bool(answer.hit_tokens or answer.choice.stretches) and self._is_on_another_host(
            answer.holder
        )
        return replace(answer, exact_hashes=exact_hashes, is_remote=is_remote)

    def _with_choice(
        self, question: Question, search: PrefixSearch, answer: Answer
    ) -> Asks[Answer]:
        inputs_found = None
        if question.may_overlap and self.uses_inputs and self._inputs and search.lead:
            # The prompt is a hit without them, so their lookup has its own place and errors.
            probe = self._probe(question, search.probe.salt)
            sample = Sample(self._inputs, search.hashes_of(self._inputs.rule))
            (found,) = yield from probe.ask([sample])
            inputs_found = found if found.packed_infos else None
        stretches = []
        if question.may_jump:
            stretches = yield from search.find_stretches(question.tokens_max, LEASE_SECONDS)
        choice = self.choice.choose(question, search, answer, inputs_found, stretches)
        if choice.worth_tokens is not None and choice.worth_tokens < answer.hit_tokens:
            yield from search.find_checkpoint(choice.worth_tokens, LEASE_SECONDS)
            answer = Answer.of(search.answer(question.tokens_max))
        return replace(answer, choice=choice)

    def _is_on_another_host(self, node: int) -> bool:
        if node not in self._is_remote:
            nodes = self._client.nodes()
            self._is_remote = {each.id: not is_on_this_host(each) for each in nodes}
        return self._is_remote.get(node, True)
