"""Asks the nodes which blocks of a request they have, outside of the scheduler's thread."""

from __future__ import annotations

import contextlib
import functools
import logging
import os
import select
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.documents.search import Waits
from terrace.engines.features import Refusal
from terrace.engines.prompts import has_several_nodes, split_prompt
from terrace.engines.vllm_connector import checkpoints
from terrace.engines.vllm_connector.found import LEASE_SECONDS, Lookup, Store
from terrace.engines.vllm_connector.load_choice import LoadChoice
from terrace.engines.vllm_connector.messages import Hello, StoredGroup, Subject, approximate_hashes
from terrace.engines.vllm_connector.options import Options
from terrace.engines.vllm_connector.run_rule import RunRule
from terrace.engines.vllm_internals.groups import GroupRule
from terrace.engines.warnings import Warnings

log = logging.getLogger(f"vllm.{__name__}")

_IN_FLIGHT_MAX = 256  # lookups; the others wait here, because a client has 1024 operations
_PROBE_SECONDS = 1.0


@dataclass(eq=False)
class _Task:
    """A generator that yields the operations it waits for."""

    steps: Waits
    lookup: Lookup | None = None  # it fails with the task
    waits_for: int = 0


class LookupThread:
    """Works through jobs and lookups in order. After any error a lookup says that nothing is
    stored, and the thread goes on."""

    def __init__(self, client: terrace.Client, options: Options, hash_tokens: int) -> None:
        self._client = client
        self._options = options
        self._hash_tokens = hash_tokens
        self.stores: list[Store] = []
        self.former_stores: list[Store] = []
        self.reads_former = False  # set before the job open()
        self.refusal = ""  # why the job open() has failed
        self.finds_tails = False
        self.choice = LoadChoice(options.common)
        self.uses_inputs = False
        self._inputs: terrace.Namespace | None = None
        self._queue: deque[Lookup | Callable[[], None]] = deque()
        self._in_flight = 0
        # After the only node has let a lookup time out, one lookup a second tries it. The others
        # fail at once, so that it delays only the first requests. Among several nodes, the client
        # itself goes on without a silent one.
        self._probe_at = 0.0
        self._silent = False
        self._warnings = Warnings(log)
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._ends = False
        self._thread = threading.Thread(target=self._run, name="terrace-lookup", daemon=True)
        self._thread.start()

    def add(self, job: Lookup | Callable[[], None]) -> None:
        """Returns at once."""
        self._queue.append(job)
        os.eventfd_write(self._wake, 1)

    def follow(self, steps: Waits) -> None:
        """Returns at once. The thread resumes the generator whenever its operations are done."""
        self.add(functools.partial(self._resume, _Task(steps)))

    def _resume(self, task: _Task) -> None:
        for operations in task.steps:
            running = [operation for operation in operations if not operation.done]
            for operation in running:
                operation.tag = task
            task.waits_for = len(running)
            self._in_flight += len(running)
            if running:
                return

    def open(self, workers: Sequence[Hello], rules: Sequence[GroupRule], runs: RunRule) -> None:
        """A job: opens the namespaces of all workers."""
        try:
            self.stores = self._open([hello.groups for hello in workers], rules)
            for store in self.stores:
                if (blocks := runs.blocks_of(store.rule)) > 1:
                    store.namespace.open_runs(blocks)
                    store.run_blocks = blocks
            self.former_stores = self._open([hello.former_groups for hello in workers], rules)
        except Exception as error:
            self.stores, self.refusal = [], Refusal.text_of(error)
            return
        try:
            workers[0].label.open(self._client)
        except terrace.Error as error:
            log.warning("Terrace: `terrace locate` will not know this model's name: %s", error)

    def open_inputs(self, inputs: StoredGroup) -> None:
        """A job: opens the namespace of layer inputs."""
        self._inputs = inputs.open(self._client)

    def _open(
        self, workers: Sequence[list[StoredGroup]], rules: Sequence[GroupRule]
    ) -> list[Store]:
        stores, groups = [], [each for its in workers for each in its]
        # The first store should have every block: LoadChoice and the nodes go by it.
        for rule in sorted(rules, key=lambda rule: (not rule.full, rule.trailing > 0)):
            own = {each.namespace: each for each in groups if each.group == rule.group}
            for name, one in own.items():
                shards = tuple(sorted({each.shard for each in groups if each.namespace == name}))
                loaded = sum(each.namespace == name for each in workers[0])
                stores.append(Store(rule, shards, one.open(self._client), one.block_bytes, loaded))
        return stores

    def report_output(self, hashes: Sequence[bytes], subject: Subject, tokens: int) -> None:
        """A job: tells the nodes how long the answer was that ended in these stored blocks."""
        for store in self.stores[:1]:  # the nodes learn from the first part of a prompt
            step = store.rule.block_tokens // self._hash_tokens
            blocks, holder = list(hashes[step - 1 :: step]), store.namespace
            if holder.runs is not None and len(blocks) >= store.run_blocks:
                # The next turn asks for the last run again, but not for the blocks behind it.
                blocks, holder = blocks[store.run_blocks - 1 :: store.run_blocks], holder.runs
            if blocks:
                holder.report_output(store.keys(blocks[-1:], subject, store.shards[0]), tokens)

    def drop(self, lookup: Lookup) -> None:
        """Releases the leases of the lookup, also those that arrive later. Any thread."""
        lookup.dropped = True
        with contextlib.suppress(IndexError):  # the other thread took the last one
            while lookup.leases:
                self._client.release(lookup.leases.pop())

    def close(self) -> None:
        if self._ends:
            return
        self._ends = True
        os.eventfd_write(self._wake, 1)
        self._thread.join()
        os.close(self._wake)

    def _run(self) -> None:
        poller = select.poll()
        poller.register(self._wake, select.POLLIN)
        poller.register(self._client.fileno(), select.POLLIN)
        while not self._ends:
            poller.poll()
            with contextlib.suppress(BlockingIOError):
                os.eventfd_read(self._wake)
            for operation in self._client.poll():
                self._take(operation)
            while self._queue and self._in_flight < _IN_FLIGHT_MAX:
                job = self._queue.popleft()
                if isinstance(job, Lookup):
                    self._guarded(job, self._begin, job)
                else:
                    self._guarded(None, job)

    def _take(self, operation: terrace.Operation) -> None:
        tag = operation.tag
        if tag is None:  # its task has failed before it could wait
            return
        self._in_flight -= 1
        if not isinstance(tag, _Task):
            self._guarded(tag[0], self._complete, operation)
            return
        tag.waits_for -= 1
        if tag.waits_for == 0:
            self._guarded(tag.lookup, self._resume, tag)

    def _guarded(self, lookup: Lookup | None, call: Callable[..., None], *given: object) -> None:
        try:
            call(*given)
        except Exception as error:
            self._warnings.warn(str(error) if isinstance(error, terrace.Error) else repr(error))
            if lookup is not None:
                self.drop(lookup)
                lookup.missing = []
                lookup.hit_tokens = lookup.attended_tokens = lookup.tail = 0
                lookup.failed = lookup.done = True

    def _begin(self, lookup: Lookup) -> None:
        if lookup.dropped:
            return
        now = time.monotonic()
        if self.refusal or (self._silent and now < self._probe_at):
            lookup.failed = lookup.done = True
            return
        self._probe_at = now + _PROBE_SECONDS
        lookup.begun, lookup.stores = True, self.former_stores if lookup.former else self.stores
        if (subject := lookup.subject()) is None:
            lookup.done = True
        elif lookup.former:
            self._resume(_Task(self._find_former(lookup, subject)))
        else:
            self._start(lookup, subject)

    def _start(self, lookup: Lookup, subject: Subject) -> None:
        self._submit(lookup, subject)
        if lookup.waits_for == 0:
            self._resume(_Task(self._conclude(lookup), lookup))

    def _find_former(self, lookup: Lookup, subject: Subject) -> Waits:
        """Asks for the first block first. So former namespaces cost little once they are empty."""
        store = self.former_stores[0]
        if (first := lookup.hashes_of(store)[:1]) and not store.rule.trailing:
            names = subject.names(first + approximate_hashes(first), store.shards[0])
            part = terrace.Part(store.namespace, store.namespace.raw_keys(names))
            operation = self._client.lookup_prompt(
                [part], deadline=self._options.common.find_deadline, counted=False,
                form=self._options.form,
            )  # fmt: skip
            yield [operation]
            if operation.result is None or 0 not in operation.result.codes or lookup.dropped:
                lookup.done = True
                return
        self._guarded(lookup, self._start, lookup, subject)

    def _probes(self, lookup: Lookup) -> bool:
        """An engine in `hot` first asks how far exact writers have stored the prompt. Its own
        blocks continue from there."""
        return self._options.approximate and lookup.exact_hashes is None

    def _continue_behind_exact(self, lookup: Lookup) -> None:
        size = self._hash_tokens
        lookup.exact_hashes = lookup.restorable(len(lookup.hashes) * size) // size
        lookup.hashes = approximate_hashes(lookup.hashes, lookup.exact_hashes)
        lookup.missing, lookup.sample = [], None
        if not lookup.failed and (subject := lookup.subject()) is not None:
            self._submit(lookup, subject)

    def _submit(self, lookup: Lookup, subject: Subject) -> None:
        parts, missing_of_parts, probes = [], [], self._probes(lookup)
        for store in lookup.stores:
            hashes = lookup.hashes_of(store)
            lookup.missing.append(bytearray(len(hashes)))
            for shard in store.shards:
                keys = store.keys(hashes, subject, shard)
                parts.append(terrace.Part(store.namespace, keys, store.rule.trailing))
                missing_of_parts.append(lookup.missing[-1])
        for number, some in enumerate(split_prompt(parts)):
            operation = self._client.lookup_prompt(
                list(some.values()),
                prompt_tokens=lookup.prompt_tokens,
                tags=lookup.tags,
                lease=LEASE_SECONDS if lookup.loads and not probes else 0,
                deadline=self._options.common.find_deadline,
                counted=lookup.counted and number == 0 and not probes,
                form=self._options.form,
            )
            asked = [(missing_of_parts[index], part.keys) for index, part in some.items()]
            operation.tag = (lookup, number == 0, asked)
            lookup.waits_for += 1
            self._in_flight += 1
        may_split = lookup.loads and lookup.compares and lookup.may_split and lookup.waits_for
        if self._inputs is not None and self.uses_inputs and may_split:
            self._resume(_Task(self._find_inputs(self._inputs, lookup, subject)))

    def _find_inputs(self, inputs: terrace.Namespace, lookup: Lookup, subject: Subject) -> Waits:
        """In a lookup of their own, because the prompt is a hit without them."""
        keys = inputs.raw_keys(subject.names(lookup.hashes_of(self.stores[0]), 0))
        operation = self._client.lookup_prompt(
            [terrace.Part(inputs, keys)], deadline=self._options.common.find_deadline, counted=False
        )
        lookup.waits_for += 1
        yield [operation]
        if operation.result is not None and operation.result.packed_infos:
            lookup.inputs = operation.result
        self._guarded(lookup, self._answered, lookup)

    def _complete(self, operation: terrace.Operation) -> None:
        result = operation.result
        assert result is not None
        lookup, first, asked = operation.tag
        timed_out = result.status is terrace.Status.DEADLINE_EXCEEDED
        self._silent = timed_out and not has_several_nodes(self._client)
        if result.lease:
            lookup.leases.append(result.lease)
        if lookup.dropped:
            self.drop(lookup)
            return
        end = 0
        for missing, keys in asked:
            begin, end = end, end + len(keys) // KEY_BYTES
            codes = result.codes[begin:end]
            # A block without a code is not there.
            lacks = bytes(map(bool, codes)).ljust(len(missing), b"\1")
            either = int.from_bytes(missing, "big") | int.from_bytes(lacks, "big")
            missing[:] = either.to_bytes(len(missing), "big")
        if result.status not in (terrace.Status.OK, terrace.Status.NOT_FOUND):
            lookup.failed = True
            self._warnings.warn(result.message)
        if first:
            missing, keys = asked[0]
            lookup.place, lookup.runs = result.place, result.runs
            if missing is lookup.missing[0] and len(result.codes) == end:
                lookup.sample = keys, result.first(len(keys) // KEY_BYTES)
        self._answered(lookup)

    def _answered(self, lookup: Lookup) -> None:
        lookup.waits_for -= 1
        if lookup.waits_for == 0 and self._probes(lookup):
            self._continue_behind_exact(lookup)
        if lookup.waits_for == 0:
            self._resume(_Task(self._conclude(lookup), lookup))

    def _conclude(self, lookup: Lookup) -> Waits:
        has_tails = self.finds_tails and lookup.loads and not (lookup.failed or lookup.former)
        if has_tails and lookup.missing and (subject := lookup.subject()) is not None:
            yield from checkpoints.find_tail(self._client, self._options, lookup, subject)
        lookup.hit_tokens = lookup.hit(lookup.tokens_max)
        lookup.attended_tokens = lookup.attended(lookup.tokens_max)
        if lookup.dropped:
            self.drop(lookup)
        elif lookup.loads and lookup.compares and not self._options.always_load:
            self.choice.choose(lookup)
        lookup.sample = None
        lookup.done = True
