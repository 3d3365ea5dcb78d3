"""Passes saves to the workers at the pace of their save rings, and each object only once.

A save holds its blocks from vLLM's allocator until every worker's device has read them. Otherwise
vLLM could give a freed block to another request, and zero or overwrite it during the gather. The
store would then hold wrong KV with valid checksums.

Saves that can wait hold nothing: those of blocks that vLLM had before the request, dropped ones,
and second saves. They form the backlog, and are sent only if vLLM's own cache still has their
blocks then.

The second save of blocks that vLLM has just evicted holds nothing either. It goes with the step
that overwrites them, and the workers read them first.

A held block makes a reset of vLLM's cache fail, unless the connector wraps that call. Where it does
not, all cached blocks go through the backlog, and the workers read them before their step ends.
"""

from __future__ import annotations

import itertools
import time
from array import array
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import terrace
from terrace.engines.vllm.connector.metadata import (
    GroupBlocks,
    KeySalt,
    Save,
    SaveOrder,
    SaveResult,
)
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.scheduler.acceptance import AwaitedStep, Verdict
from terrace.engines.vllm.connector.scheduler.lookup import LEASE_SECONDS, Answer, Question
from terrace.engines.vllm.connector.scheduler.request_state import RequestState
from terrace.engines.vllm.connector.scheduler.save_rules import NewSave
from terrace.engines.vllm.internals.blocks import BlockPool, are_unchanged, ids_of, marks_of

# Shares of the fullest worker's save ring. New blocks go at once, because the scheduler learns late
# that the ring has room again. The backlog leaves the room of a step to them.
_STEP_SHARE = _BACKLOG_SHARE = 2 / 3
_SAVE_SHARE = 1 / 8  # a full ring drops the end of a save, and all shards of a prefix are of use
_LAZY_STEPS = 16  # the runs of answers wait so long for others, because each step's save costs time
_ATTEMPTS = 3
_BACKLOG_MAX = 4096  # saves
_RESULT_SECONDS = 0.5  # an idle engine steps on for so long, to repeat what was dropped

_Key = tuple[bytes, int, int, bytes]  # of an object: salt, group, its blocks, and hash


@dataclass(eq=False)
class _Entry:
    save: NewSave
    state: RequestState
    salt: KeySalt
    awaited: AwaitedStep
    marks: list[object] | None = None  # in the backlog: vLLM's cache entries of the blocks
    attempts: int = 0
    is_checked: bool = False  # against the answer of the request's lookup
    order: SaveOrder = SaveOrder.HELD

    @property
    def is_second(self) -> bool:
        return self.state.saves.claim_stamp is not None

    def keys(self) -> list[_Key]:
        digest, group, blocks = self.salt.digest, self.save.rule.group, self.save.run_blocks
        return [(digest, group, blocks, hash_) for hash_ in self.save.hashes]

    def part(self, save: NewSave) -> _Entry:
        skipped = save.first - self.save.first
        return replace(
            self, save=save, marks=self.marks and self.marks[skipped:][: len(save.blocks)]
        )


@dataclass(eq=False)
class _Batch:
    """The saves of one step."""

    sent: float = field(default_factory=time.monotonic)
    entries: list[_Entry] = field(default_factory=list)
    keys: list[_Key] = field(default_factory=list)
    share: float = 0
    results: list[SaveResult] = field(default_factory=list)
    is_held: bool = True
    ended: float | None = None  # when the nodes had it

    def held_entries(self) -> list[_Entry]:
        return [each for each in self.entries if self.is_held and each.order is SaveOrder.HELD]


class SaveQueue:
    def __init__(
        self,
        pool: BlockPool,
        answer_of: Callable[[RequestState], tuple[Answer, Question] | None],
        statistics: Statistics,
        *,
        holds: bool,
    ) -> None:
        """`answer_of`: as RequestLookups.answer_for_saves(). Without `holds`, only blocks that
        vLLM's cache lacks are held, and only until they are sent."""
        self._holds = holds
        self._pool, self._answer_of, self._statistics = pool, answer_of, statistics
        self.ring_shares: Mapping[int, float] = {}  # of a block, by group
        self.names_each_block = False  # for layer inputs
        self.waits_for_answer = False  # in the last step
        self.spare_blocks = 0  # free ones that second saves may still take in this step
        self._held: list[_Entry] = []
        self._backlog: deque[_Entry] = deque()
        self._evicted: list[_Entry] = []  # for the step that is being planned
        self._due_step = 0
        self._in_flight: dict[int, _Batch] = {}  # by step
        self._ended: deque[_Batch] = deque()
        self._batch_of: dict[_Key, _Batch] = {}  # of objects that were sent lately

    @property
    def has_saves_in_flight(self) -> bool:
        return bool(self._in_flight)

    @property
    def has_unsent_saves(self) -> bool:
        return bool(self._held or self._backlog)

    @property
    def has_backlog(self) -> bool:
        return bool(self._backlog)

    def needs_steps(self, is_paused: Callable[[], bool]) -> bool:
        """A pause waits only for the blocks that saves hold."""
        if self._held or any(batch.is_held for batch in self._in_flight.values()):
            return True
        if not (self._in_flight or self._backlog) or is_paused():
            return False
        if self._backlog:
            return True
        return time.monotonic() - next(reversed(self._in_flight.values())).sent < _RESULT_SECONDS

    def add(
        self,
        saves: Sequence[NewSave],
        state: RequestState,
        salt: KeySalt,
        awaited: AwaitedStep,
        due_step: int,
    ) -> None:
        """The saves go in `due_step` at the latest, but not before vLLM has accepted `awaited`."""
        if not (self._held or self._backlog) or due_step < self._due_step:
            self._due_step = due_step
        start = state.saves.start or 0
        for save in saves:
            tokens = save.run_blocks * save.rule.block_tokens
            count = min(len(save.hashes), (start - save.first * save.rule.block_tokens) // tokens)
            if not self._holds:
                count = len(save.hashes)
            elif not save.rule.full:
                count = 0
            old = save.part(0, count) if count > 0 else None
            if old is not None and (marks := marks_of(old.blocks)) is not None:
                self._backlog.append(_Entry(old, state, salt, awaited, marks))
                save = save.part(count, len(save.hashes))  # noqa: PLW2901
            if save.blocks:
                self._pool.hold(save.blocks)
                self._held.append(_Entry(save, state, salt, awaited))
        while len(self._backlog) > _BACKLOG_MAX:
            self._abandon(self._backlog.popleft())

    def add_cached(
        self,
        save: NewSave,
        marks: list[object],
        state: RequestState,
        salt: KeySalt,
        awaited: AwaitedStep,
    ) -> None:
        """For a second save. `marks`: of its blocks, when vLLM accepted `awaited`."""
        self._backlog.append(_Entry(save, state, salt, awaited, marks))
        self.hurry()

    def add_evicted(
        self,
        save: NewSave,
        order: SaveOrder,
        state: RequestState,
        salt: KeySalt,
        awaited: AwaitedStep,
    ) -> None:
        """For a second save that must go with the next send(), and is never repeated."""
        for piece in self._pieces_of(save):  # the workers say only whether a whole save has arrived
            self._evicted.append(_Entry(piece, state, salt, awaited, is_checked=True, order=order))

    def states(self) -> set[RequestState]:
        """Those with saves that have not ended."""
        sent = (batch.entries for batch in self._in_flight.values())
        entries = itertools.chain(self._held, self._backlog, self._evicted, *sent)
        return {entry.state for entry in entries}

    @staticmethod
    def lazy_step(step: int) -> int:
        """For add(): the step for saves that nothing waits for."""
        return step + _LAZY_STEPS

    def hurry(self) -> None:
        """The next step takes all saves."""
        self._due_step = 0

    def send(self, step: int) -> list[Save]:
        """The saves for the step that is being planned."""
        self.waits_for_answer = False
        if not (self._evicted or (step >= self._due_step and (self._held or self._backlog))):
            return []
        batch = _Batch()
        evicted, self._evicted = self._evicted, []
        for entry in evicted:
            self._add_to(batch, entry)
        held, self._held = self._held, []
        for entry in held:
            if (parts := self._missing_parts(entry)) is None:
                self._held.append(entry)
                continue
            for part in parts:
                self._send_or_put_off(part, batch)
            self._pool.free(entry.save.blocks)
        self._send_backlog(batch)
        if batch.entries:
            self._in_flight[step] = batch
        messages = list(map(self._message, batch.entries))
        if not self._holds:
            self._let_go(batch)
        return messages

    def _send_or_put_off(self, entry: _Entry, batch: _Batch) -> None:
        if not batch.share or batch.share + self._share_of(entry) <= _STEP_SHARE:
            self._add_to(batch, entry)
        elif (marks := marks_of(entry.save.blocks)) is not None:
            self._backlog.append(replace(entry, marks=marks))
        else:
            self._pool.hold(entry.save.blocks)
            self._held.append(entry)

    def _send_backlog(self, batch: _Batch) -> None:
        in_flight = sum(each.share for each in self._in_flight.values())
        passed: list[_Entry] = []  # second saves that wait for spare blocks
        while self._backlog:
            entry, used = self._backlog[0], in_flight + batch.share
            if entry.is_checked and not self._objects_to_hold(entry):
                passed.append(self._backlog.popleft())
                continue
            if (parts := self._missing_parts(entry)) is None:
                break
            self._backlog.popleft()
            if len(parts) != 1 or parts[0].save is not entry.save:
                self._backlog.extendleft(reversed(parts))
            elif used and used + self._share_of(entry) > _BACKLOG_SHARE:
                self._backlog.appendleft(parts[0])
                break
            elif are_unchanged(entry.save.blocks, entry.marks or ()):
                self._send_from_cache(parts[0], batch)
            else:
                self._abandon(parts[0])
        self._backlog.extendleft(reversed(passed))

    def _objects_to_hold(self, entry: _Entry) -> int:
        """Its first objects that may go now. vLLM may need the free blocks of the others."""
        save = entry.save
        if not entry.is_second:
            return len(save.hashes)
        free = itertools.compress(itertools.count(), map(self._pool.is_free, save.blocks))
        first_needed = next(itertools.islice(free, self.spare_blocks, None), len(save.blocks))
        return first_needed // save.run_blocks

    def _send_from_cache(self, entry: _Entry, batch: _Batch) -> None:
        count, save = self._objects_to_hold(entry), entry.save
        if count < len(save.hashes):
            self._backlog.appendleft(entry.part(save.part(count, len(save.hashes))))
        if count:
            part = entry.part(save.part(0, count))
            free = sum(map(self._pool.is_free, part.save.blocks))
            self.spare_blocks = max(0, self.spare_blocks - free)
            self._add_to(batch, part)

    def _missing_parts(self, entry: _Entry) -> list[_Entry] | None:
        """Those that the nodes lack and that no other save brings, each small enough for one save.
        None: that is not known yet."""
        if entry.awaited.verdict is not Verdict.ACCEPTED:
            return None
        if (answered := self._answer_of(entry.state)) is None:
            self.waits_for_answer = True
            return None
        asked, save = answered[1].asked, entry.save
        wanted = [True] * len(save.hashes) if entry.is_checked else _lacking(entry, *answered)
        if True not in wanted:
            return []
        for index, key in itertools.compress(enumerate(entry.keys()), wanted):
            if (other := self._batch_of.get(key)) is None:
                continue
            if other.ended is None and entry.marks is not None and other.sent < asked:
                return None  # the lookup may have missed it because it was lost since
            wanted[index] = other.ended is not None and other.ended < asked
        checked = replace(entry, is_checked=True)
        return [checked.part(each) for part in save.parts(wanted) for each in self._pieces_of(part)]

    def _pieces_of(self, save: NewSave) -> list[NewSave]:
        """Each is small enough for one save."""
        count = len(save.hashes)
        share = self.ring_shares.get(save.rule.group, 0) * save.run_blocks
        most = max(1, int(_SAVE_SHARE / share) if share else count)
        return [save.part(first, first + most) for first in range(0, count, most)]

    def _share_of(self, entry: _Entry) -> float:
        return self.ring_shares.get(entry.save.rule.group, 0) * len(entry.save.blocks)

    def _add_to(self, batch: _Batch, entry: _Entry) -> None:
        if entry.order is SaveOrder.HELD:
            self._pool.hold(entry.save.blocks)
            batch.share += self._share_of(entry)
        batch.entries.append(entry)
        batch.keys += (keys := entry.keys())
        self._batch_of.update(dict.fromkeys(keys, batch))
        if entry.attempts:
            self._statistics.add("blocks_save_repeated", len(entry.save.blocks))
        elif entry.is_second:
            self._statistics.add("blocks_second_save", len(entry.save.blocks))

    def _message(self, entry: _Entry) -> Save:
        save, state, size = entry.save, entry.state, entry.save.rule.block_tokens
        places = range(save.first, save.first + len(save.blocks))
        is_attention = not (save.rule.state or save.is_partial)
        scores = state.options.scores if is_attention else None
        blocks = GroupBlocks(
            save.rule.group, terrace.Names.of(save.hashes),
            array("I", [save.run_blocks if save.run_blocks > 1 else 0]) * len(save.hashes),
            array("I", ids_of(save.blocks)), parent=save.parent,
            exact_ends=(int(is_attention and save.first == 0), 0),
            scores=scores and scores.of_blocks(places, size),
        )  # fmt: skip
        each: Sequence[bytes] = ()
        if self.names_each_block and is_attention and entry.marks is None and not entry.is_second:
            each = state.hashes.between(places.start * size, places.stop * size, size, saves=True)
        answered = self._answer_of(state) if entry.order is SaveOrder.HELD else None
        place = (answered and answered[0].place) or state.lookups.place
        stamp = state.saves.claim_stamp
        return Save(
            entry.salt, blocks, save.retention, place, each, entry.awaited.number, stamp,
            entry.order,
        )  # fmt: skip

    def gathered(self, step: int) -> None:
        """All devices have read the saves up to this step."""
        for sent_step, batch in self._in_flight.items():
            if sent_step <= step:
                self._let_go(batch)

    def _let_go(self, batch: _Batch) -> None:
        for entry in reversed(batch.held_entries()):  # vLLM reuses the end of a prefix first
            entry.marks = marks_of(entry.save.blocks)
            self._pool.free(entry.save.blocks)
        batch.is_held = False

    def take_result(self, result: SaveResult, workers: int) -> None:
        """Of one of so many workers."""
        if (batch := self._in_flight.get(result.step)) is None:
            return
        batch.results.append(result)
        if len(batch.results) < workers:
            return
        self._let_go(self._in_flight.pop(result.step))
        batch.ended = batch.sent + max(each.seconds for each in batch.results)
        failed = frozenset().union(*(each.failed for each in batch.results))
        dropped = frozenset().union(*(each.dropped for each in batch.results))
        for index in sorted(failed | dropped, reverse=True):
            entry = batch.entries[index]
            self._forget(batch, entry.keys())
            if index in failed and entry.order is SaveOrder.HELD:
                if entry.is_second:
                    self._abandon(entry)
                continue
            entry.attempts += 1
            if entry.marks is None or entry.attempts >= _ATTEMPTS:
                self._abandon(entry)
            else:
                self._backlog.appendleft(entry)
                self.hurry()
        batch.entries = []
        self._ended.append(batch)
        while self._ended[0].sent < batch.sent - LEASE_SECONDS:  # no answer in use is older
            self._forget(self._ended[0], self._ended.popleft().keys)

    def _forget(self, batch: _Batch, keys: Sequence[_Key]) -> None:
        for key in keys:
            if self._batch_of.get(key) is batch:
                del self._batch_of[key]

    def _abandon(self, entry: _Entry) -> None:
        """Unchecked blocks are nearly always stored already, unless they were claimed."""
        blocks = len(entry.save.blocks)
        if entry.is_second:
            self._statistics.add("blocks_second_save_late", blocks)
        else:
            self._statistics.add("blocks_save_abandoned", blocks * entry.is_checked)

    def drop_rejected(self) -> None:
        """Drops the saves of steps that vLLM has not accepted."""
        self._drop(lambda entry: entry.awaited.verdict is Verdict.REJECTED)

    def drop_held(self, state: RequestState) -> None:
        """Drops the request's unsent saves that hold blocks."""
        own = {entry for entry in self._held if entry.state is state}
        for entry in own:
            entry.is_checked = True  # so that they count as abandoned
        if own:
            self._drop(own.__contains__)

    def drop_backlog(self, state: RequestState) -> None:
        """Drops the saves of this state that hold no blocks."""
        self._drop(lambda entry: entry.state is state and entry.marks is not None)

    def drop_unsent(self) -> None:
        """Drops the saves that wait, and repeats none that was sent."""
        self._drop(lambda _: True)
        for entry in (entry for batch in self._in_flight.values() for entry in batch.entries):
            entry.attempts = _ATTEMPTS

    def _drop(self, is_dropped: Callable[[_Entry], bool]) -> None:
        """Requests that still run plan these saves again."""
        for entry in filter(is_dropped, (*self._held, *self._backlog)):
            entry.state.saves.rewind(entry.save.first * entry.save.rule.block_tokens)
            if entry.state.saves.start is None:  # it has ended
                self._abandon(entry)
        for entry in filter(is_dropped, reversed(self._held)):
            self._pool.free(entry.save.blocks)
        self._held = list(itertools.filterfalse(is_dropped, self._held))
        self._backlog = deque(itertools.filterfalse(is_dropped, self._backlog))

    def _holding(self) -> list[_Entry]:
        sent = map(_Batch.held_entries, self._in_flight.values())
        return [*self._held, *itertools.chain.from_iterable(sent)]

    def would_free_blocks(self) -> bool:
        """Whether some block is in use only because of a save."""
        self.hurry()  # vLLM asks when it lacks blocks
        blocks = (block for entry in self._holding() for block in entry.save.blocks)
        return any(map(self._pool.has_one_user, blocks))

    def without_holds(self, call: Callable[[], bool]) -> bool:
        """Makes a call that needs all blocks to be free, and that writes to none."""
        self.drop_unsent()
        self._batch_of.clear()
        return self._pool.while_free([entry.save.blocks for entry in self._holding()], call)


def _lacking(entry: _Entry, answer: Answer, question: Question) -> list[bool]:
    """For each object, whether the lookup has missed one of its blocks."""
    save, count = entry.save, len(entry.save.hashes)
    if save.is_partial or not entry.state.saves.trusts_lookup:
        return [True] * count
    size = save.run_blocks
    missing = answer.missing.get(save.rule, b"")[save.first : question.partial_index][
        : count * size
    ]
    if 1 not in (missing := missing.ljust(count * size, b"\1")):
        return [False] * count
    return [1 in missing[at : at + size] for at in range(0, count * size, size)]
