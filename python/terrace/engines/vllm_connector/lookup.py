"""Asks the nodes which blocks of a request they have, outside of the scheduler's thread."""

from __future__ import annotations

import contextlib
import os
import select
import threading
import time
from array import array
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

import terrace
from terrace._library import KEY_BYTES, KEYS_PER_REQUEST_MAX
from terrace.engines.vllm_connector.layout import GroupRule, key_names

_IN_FLIGHT_MAX = 256  # lookups; the others wait here, because a client has 1024 operations
_PROBE_SECONDS = 1.0
_TRIAL_BLOCKS = 4
_TRIAL_SECONDS, _TRIAL_SECONDS_MAX = 1.0, 60.0


@dataclass
class Store:
    """The objects of one KV cache group on some ranks."""

    rule: GroupRule
    ranks: tuple[int, ...]
    namespace: terrace.Namespace


@dataclass(eq=False)
class Lookup:
    """What the nodes have of a list of blocks, once `done`. The lookup thread writes, the scheduler
    reads `done` first."""

    hashes: Sequence[bytes]
    hash_tokens: int
    asked: float = field(default_factory=time.monotonic)
    done: bool = False
    failed: bool = False  # for some blocks there was no answer, so they count as missing
    dropped: bool = False  # the scheduler needs neither the answer nor the leases
    leases: list[int] = field(default_factory=list)
    # For each store: [i] is 0 if all its ranks have block i. Empty: nothing is there.
    codes: list[array[int]] = field(default_factory=list)
    waits_for: int = 0  # operations
    prompt_tokens: int = 0
    # Loading more tokens would take longer than computing them. None: load all.
    worth_tokens: int | None = None
    # Of the first store's first rank, in order: keys and what was found. All ranks load alike.
    sample: list[tuple[bytes, terrace.Result]] = field(default_factory=list)


def restorable_tokens(
    codes: Sequence[array[int]], rules: Sequence[GroupRule], tokens_max: int
) -> int:
    """The longest prefix of at most `tokens_max` tokens for which every group has the blocks that
    it needs."""
    length = tokens_max
    while length > 0:
        shorter = length
        for missing, rule in zip(codes, rules, strict=True):
            shorter = min(shorter, _restorable(missing, rule, shorter))
        if shorter == length:
            break
        length = shorter
    return length


def _restorable(missing: array[int], rule: GroupRule, tokens: int) -> int:
    """The same for one group."""
    blocks = min(tokens // rule.block_tokens, len(missing))
    if rule.trailing == 0:
        first = next((i for i in range(blocks) if missing[i]), blocks)
        return first * rule.block_tokens
    while blocks > 0:
        needed = range(max(0, blocks - rule.trailing), blocks)
        gap = next((i for i in reversed(needed) if missing[i]), None)
        if gap is None:
            break
        blocks = gap  # every longer prefix needs the missing block, or ends before this one
    return blocks * rule.block_tokens


def _blocks(lookup: Lookup, store: Store) -> Sequence[bytes]:
    """The hashes of the store's blocks."""
    step = store.rule.block_tokens // lookup.hash_tokens
    return lookup.hashes[step - 1 :: step]  # a block's last hash covers all of it


class LookupThread:
    """Works through lookups in order. Never raises: a lookup without an answer says that nothing is
    stored."""

    def __init__(
        self, client: terrace.Client, timeout: float, load_deadline: float, lease: float
    ) -> None:
        self._client = client
        self._timeout = timeout
        self._load_deadline = load_deadline
        self._lease = lease
        self.stores: list[Store] = []
        self._queue: deque[Lookup] = deque()
        self._in_flight = 0
        # After a lookup that timed out, one lookup a second tries the nodes. The others fail at
        # once, so that a frozen node delays only the first requests.
        self._probe_at = 0.0
        self._silent = False
        self._trial_at = 0.0
        self._trial_seconds = _TRIAL_SECONDS
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._ends = False
        self._thread = threading.Thread(target=self._run, name="terrace-lookup", daemon=True)

    def start(self, stores: Sequence[Store]) -> None:
        self.stores = list(stores)
        self._thread.start()

    def ask(self, hashes: Sequence[bytes], hash_tokens: int, prompt_tokens: int) -> Lookup:
        """Returns at once."""
        lookup = Lookup(hashes, hash_tokens, prompt_tokens=prompt_tokens)
        self._queue.append(lookup)
        os.eventfd_write(self._wake, 1)
        return lookup

    def drop(self, lookup: Lookup) -> None:
        """Releases the leases of the lookup, also those that arrive later. Any thread."""
        lookup.dropped = True
        with contextlib.suppress(IndexError):  # the other thread took the last one
            while lookup.leases:
                self._client.release(lookup.leases.pop())

    def close(self) -> None:
        self._ends = True
        os.eventfd_write(self._wake, 1)
        if self._thread.is_alive():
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
                self._complete(operation)
            while self._queue and self._in_flight < _IN_FLIGHT_MAX:
                self._begin(self._queue.popleft())

    def _begin(self, lookup: Lookup) -> None:
        if lookup.dropped:
            return
        now = time.monotonic()
        if self._silent and now < self._probe_at:
            lookup.failed = lookup.done = True
            return
        self._probe_at = now + _PROBE_SECONDS
        # For all stores, because a client without a node refuses the first lookup.
        lookup.codes = [array("i", bytes(4 * len(_blocks(lookup, store)))) for store in self.stores]
        try:
            for index, store in enumerate(self.stores):
                self._submit(lookup, index, store)
        except terrace.Error:
            lookup.failed = True
            for codes in lookup.codes:
                codes[:] = array("i", [terrace.Status.UNAVAILABLE] * len(codes))
        lookup.done = lookup.waits_for == 0

    def _submit(self, lookup: Lookup, index: int, store: Store) -> None:
        hashes = _blocks(lookup, store)
        for rank in store.ranks:
            for first in range(0, len(hashes), KEYS_PER_REQUEST_MAX):
                part = hashes[first : first + KEYS_PER_REQUEST_MAX]
                keys = store.namespace.raw_keys(key_names(part, rank))
                operation = store.namespace.lookup(keys, lease=self._lease, deadline=self._timeout)
                sample = keys if index == 0 and rank == store.ranks[0] else None
                operation.tag = (lookup, index, first, len(part), sample)
                lookup.waits_for += 1
                self._in_flight += 1

    def _complete(self, operation: terrace.Operation) -> None:
        result = operation.result
        assert result is not None
        lookup, index, first, count, sample = operation.tag
        self._in_flight -= 1
        if result.lease:
            lookup.leases.append(result.lease)
        if lookup.dropped:
            self.drop(lookup)
        codes = lookup.codes[index]
        for i in range(count):  # without a code for each key, none of them is there
            codes[first + i] |= result.codes[i] if i < len(result.codes) else result.status
        if result.status not in (terrace.Status.OK, terrace.Status.NOT_FOUND):
            lookup.failed = True
        self._silent = result.status is terrace.Status.DEADLINE_EXCEEDED
        if sample is not None and len(result.codes) == count:
            lookup.sample.append((sample, result))
        lookup.waits_for -= 1
        if lookup.waits_for == 0:
            self._compare(lookup)
            lookup.done = True

    def _compare(self, lookup: Lookup) -> None:
        """Compares loading with computing, by what the workers and the engine measured."""
        store = self.stores[0]
        keys = b"".join(part for part, _ in lookup.sample)
        lookup.sample, found = [], [result for _, result in lookup.sample]
        if len(keys) != KEY_BYTES * (len(lookup.codes[0])):
            return  # a part failed
        with contextlib.suppress(terrace.Error):
            estimate = store.namespace.estimate(
                keys, found, prompt_tokens=lookup.prompt_tokens, deadline=self._load_deadline
            )
            codes = lookup.codes[0]
            stored = next((i for i, code in enumerate(codes) if code), len(codes))
            if not estimate.compute_seconds or estimate.load >= stored:
                self._trial_seconds = _TRIAL_SECONDS
                return
            blocks = max(estimate.load, self._trial())
            lookup.worth_tokens = blocks * store.rule.block_tokens

    def _trial(self) -> int:
        """The blocks to load although it seems slow: a few now and then, less and less often. So
        the connector notices when the nodes are fast again."""
        now = time.monotonic()
        if now < self._trial_at:
            return 0
        self._trial_at = now + self._trial_seconds
        self._trial_seconds = min(2 * self._trial_seconds, _TRIAL_SECONDS_MAX)
        return _TRIAL_BLOCKS
