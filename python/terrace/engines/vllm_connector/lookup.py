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
from dataclasses import dataclass, field

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.documents.search import Waits
from terrace.engines.prompts import has_several_nodes, split_prompt
from terrace.engines.vllm_connector.messages import Hello, StoredGroup, Subject, approximate_hashes
from terrace.engines.vllm_connector.options import Options
from terrace.engines.vllm_connector.rules import restorable_tokens
from terrace.engines.vllm_connector.run_rule import RunRule
from terrace.engines.vllm_internals.groups import GroupRule
from terrace.engines.warnings import Warnings

log = logging.getLogger(f"vllm.{__name__}")

# An answer of the nodes is used for this long, and the found objects are kept from eviction twice
# as long. Afterwards the scheduler asks again.
FRESH_SECONDS = 5.0
_IN_FLIGHT_MAX = 256  # lookups; the others wait here, because a client has 1024 operations
_PROBE_SECONDS = 1.0
_TRIAL_BLOCKS = 4
_TRIAL_SECONDS, _TRIAL_SECONDS_MAX = 1.0, 60.0


@dataclass
class Store:
    """The objects of one KV cache group on some ranks."""

    rule: GroupRule
    shards: tuple[int, ...]
    namespace: terrace.Namespace
    run_blocks: int = 1


@dataclass(frozen=True)
class SplitPlan:
    """The workers load some of the first `estimate.load` blocks, and compute the others."""

    estimate: terrace.Estimate
    found: terrace.Result  # on all shards


@dataclass(eq=False)
class Lookup:
    """What the nodes have of a list of blocks, once `done`. The lookup thread writes, the scheduler
    reads `done` first."""

    hashes: Sequence[bytes]
    prompt_tokens: int
    subject: Callable[[], Subject | None]  # called on the lookup thread; None: nothing is stored
    tags: terrace.Retention | None = None
    counted: bool = True  # False: the nodes have counted its request already
    loads: bool = True  # False: only the place is needed
    may_split: bool = True  # False: no side pass can compute beside its load
    former: bool = False  # it looks under the former identity
    compares: bool = True  # False: load all, also if computing seems faster
    asked: float = field(default_factory=time.monotonic)
    begun: bool = False
    done: bool = False
    place: terrace.Place | None = None
    failed: bool = False  # for some blocks there was no answer, so they count as missing
    dropped: bool = False  # the scheduler needs neither the answer nor the leases
    leases: list[int] = field(default_factory=list)
    # For each store: [i] is 0 if all its shards have block i, else 1. Empty: nothing is there.
    missing: list[bytearray] = field(default_factory=list)
    runs: bytes = b""  # as terrace.Result.runs
    waits_for: int = 0  # operations
    # Loading more tokens would take longer than computing them. None: load all.
    worth_tokens: int | None = None
    # Of the first store's first shard: keys and what was found. All load alike.
    sample: tuple[bytes, terrace.Result] | None = None
    split: SplitPlan | None = None  # None: the workers only load
    inputs: terrace.Result | None = None  # what was found of the blocks' layer inputs
    # Of an engine in `hot`: so many first hashes are stored as exact. None: not known yet.
    exact_hashes: int | None = None

    def split_end(self, tokens_max: int, block_tokens: int) -> int:
        """The tokens up to the last block that the split loads."""
        assert self.split is not None
        blocks = min(self.split.estimate.load, tokens_max // block_tokens)
        return (self.missing[0].rfind(0, 0, blocks) + 1) * block_tokens


@dataclass(eq=False)
class _Task:
    """A generator that yields the operations it waits for."""

    steps: Waits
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
        self.splits = False  # the workers can compute while they load
        self.by_layer = False  # loads without a split go by layer
        self.uses_inputs = False
        self._inputs: terrace.Namespace | None = None
        self._queue: deque[Lookup | Callable[[], None]] = deque()
        self._in_flight = 0
        # After the only node has let a lookup time out, one lookup a second tries it. The others
        # fail at once, so that it delays only the first requests. Among several nodes, the client
        # itself goes on without a silent one.
        self._probe_at = 0.0
        self._silent = False
        self._trial_at = 0.0
        self._trial_seconds = _TRIAL_SECONDS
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
        self.stores = self._open([each for hello in workers for each in hello.groups], rules)
        for store in self.stores:
            if (blocks := runs.blocks_of(store.rule)) > 1:
                store.namespace.open_runs(blocks)
                store.run_blocks = blocks
        former = [each for hello in workers for each in hello.former_groups]
        self.former_stores = self._open(former, rules)
        if (inputs := workers[0].abilities.inputs) is not None:
            self._inputs = inputs.open(self._client)
        workers[0].label.open(self._client)

    def _open(self, groups: Sequence[StoredGroup], rules: Sequence[GroupRule]) -> list[Store]:
        stores = []
        # The first store should have every block: _compare() and the nodes go by it.
        for rule in sorted(rules, key=lambda rule: (not rule.full, rule.trailing > 0)):
            own = {each.namespace: each for each in groups if each.group == rule.group}
            for name, one in own.items():
                shards = tuple(sorted({each.shard for each in groups if each.namespace == name}))
                stores.append(Store(rule, shards, one.open(self._client)))
        return stores

    def _stores_of(self, lookup: Lookup) -> list[Store]:
        return self.former_stores if lookup.former else self.stores

    def report_output(self, hashes: Sequence[bytes], subject: Subject, tokens: int) -> None:
        """A job: tells the nodes how long the answer was that ended in these stored blocks."""
        for store in self.stores:
            blocks, holder = self._blocks(hashes, store), store.namespace
            if holder.runs is not None and len(blocks) >= store.run_blocks:
                # The next turn asks for the last run again, but not for the blocks behind it.
                blocks, holder = blocks[store.run_blocks - 1 :: store.run_blocks], holder.runs
            for shard in store.shards:
                if last := subject.names(blocks[-1:], shard):
                    holder.report_output(store.namespace.raw_keys(last), tokens)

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
            self._guarded(None, self._resume, tag)

    def _guarded(self, lookup: Lookup | None, call: Callable[..., None], *given: object) -> None:
        try:
            call(*given)
        except Exception as error:
            self._warnings.warn(str(error) if isinstance(error, terrace.Error) else repr(error))
            if lookup is not None:
                self.drop(lookup)
                lookup.missing = []
                lookup.failed = lookup.done = True

    def _blocks(self, hashes: Sequence[bytes], store: Store) -> list[bytes]:
        """The hashes of the store's blocks."""
        step = store.rule.block_tokens // self._hash_tokens
        return list(hashes[step - 1 :: step])  # a block's last hash covers all of it

    def _begin(self, lookup: Lookup) -> None:
        if lookup.dropped:
            return
        now = time.monotonic()
        if self._silent and now < self._probe_at:
            lookup.failed = lookup.done = True
            return
        self._probe_at = now + _PROBE_SECONDS
        lookup.begun = True
        if (subject := lookup.subject()) is None:
            lookup.done = True
        elif lookup.former:
            self._resume(_Task(self._find_former(lookup, subject)))
        else:
            self._start(lookup, subject)

    def _start(self, lookup: Lookup, subject: Subject) -> None:
        self._submit(lookup, subject)
        lookup.done = lookup.waits_for == 0

    def _find_former(self, lookup: Lookup, subject: Subject) -> Waits:
        """Asks for the first block first. So former namespaces cost little once they are empty."""
        store = self.former_stores[0]
        if (first := self._blocks(lookup.hashes, store)[:1]) and not store.rule.trailing:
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
        rules, size = [store.rule for store in self.stores], self._hash_tokens
        tokens = restorable_tokens(lookup.missing, rules, len(lookup.hashes) * size)
        lookup.exact_hashes = tokens // size
        lookup.hashes = approximate_hashes(lookup.hashes, lookup.exact_hashes)
        lookup.missing, lookup.sample = [], None
        if not lookup.failed and (subject := lookup.subject()) is not None:
            self._submit(lookup, subject)

    def _submit(self, lookup: Lookup, subject: Subject) -> None:
        parts, missing_of_parts, probes = [], [], self._probes(lookup)
        for store in self._stores_of(lookup):
            hashes = self._blocks(lookup.hashes, store)
            lookup.missing.append(bytearray(len(hashes)))
            for shard in store.shards:
                keys = store.namespace.raw_keys(subject.names(hashes, shard))
                parts.append(terrace.Part(store.namespace, keys, store.rule.trailing))
                missing_of_parts.append(lookup.missing[-1])
        for number, some in enumerate(split_prompt(parts)):
            operation = self._client.lookup_prompt(
                list(some.values()),
                prompt_tokens=lookup.prompt_tokens,
                tags=lookup.tags,
                lease=2 * FRESH_SECONDS if lookup.loads and not probes else 0,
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
        keys = inputs.raw_keys(subject.names(self._blocks(lookup.hashes, self.stores[0]), 0))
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
            if lookup.loads and lookup.compares and not self._options.always_load:
                self._compare(lookup)
            lookup.sample = None
            lookup.done = True

    def _compare(self, lookup: Lookup) -> None:
        """Compares loading with computing, by what the workers and the engine measured."""
        if lookup.sample is None:
            return
        store, missing = self._stores_of(lookup)[0], lookup.missing[0]
        keys, found = lookup.sample
        if self.splits and lookup.may_split and len(found.codes) == len(missing) and 0 in missing:
            found = found.without(missing)
            tokens = max(lookup.prompt_tokens, len(missing) * store.rule.block_tokens)
            planned = terrace.PlannedLoad.estimate(
                store.namespace, keys, found, prompt_tokens=tokens
            )
            pays = not (self.by_layer and _loads_fast(store.namespace, keys, found, planned.load))
            # Until the engine has shown its speed, only a gap is a reason to compute.
            if (planned.compute_seconds and pays) or 1 in missing[: planned.load]:
                lookup.split = SplitPlan(planned, found)
                return
        size = len(missing) * found.first(1).infos[0].bytes
        estimate = store.namespace.estimate(
            keys,
            [found],
            prompt_tokens=lookup.prompt_tokens,
            deadline=self._options.common.load_seconds(size),
        )
        stored = len(missing) if 1 not in missing else missing.index(1)
        if not estimate.compute_seconds or estimate.load >= stored:
            self._trial_seconds = _TRIAL_SECONDS
            return
        lookup.worth_tokens = max(estimate.load, self._trial()) * store.rule.block_tokens

    def _trial(self) -> int:
        """The blocks to load although it seems slow: a few now and then, less and less often. So
        the connector notices when the nodes are fast again."""
        now = time.monotonic()
        if now < self._trial_at:
            return 0
        self._trial_at = now + self._trial_seconds
        self._trial_seconds = min(2 * self._trial_seconds, _TRIAL_SECONDS_MAX)
        return _TRIAL_BLOCKS


def _loads_fast(
    namespace: terrace.Namespace, keys: bytes, found: terrace.Result, blocks: int
) -> bool:
    """Whether the first blocks load four times as fast as they are computed. A split then saves
    less than a fifth of the time."""
    if not blocks:
        return False
    estimate = namespace.estimate(keys[: blocks * KEY_BYTES], [found.first(blocks)])
    return estimate.seconds < estimate.compute_seconds / 4
