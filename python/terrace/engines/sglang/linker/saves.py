"""Saves the edges of SGLang's tree.

SGLang offers an edge once, also if it has loaded it, and never learns that a node has lost it. So
each save first looks up its whole prompt, and then stores what is missing. It reads no page before
SGLang has accepted the step that computed the edge.
"""

from __future__ import annotations

import itertools
import sys
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch

import terrace
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.options import Options
from terrace.engines.core.prompts import seed_of
from terrace.engines.core.runs import PageNames
from terrace.engines.sglang.internals.linker import Edge
from terrace.engines.sglang.internals.scheduler import SchedulerView
from terrace.engines.sglang.linker.groups import Group, RequestState, handle_of
from terrace.engines.sglang.linker.metrics import count_save, counters

_CHECKPOINT = terrace.Retention(type="checkpoint")
# A run before the edge may still be in flight, or a full node has just dropped it. Without a pause,
# each chunk of a long prompt would send all earlier chunks again.
_REPEAT_SECONDS = 10.0
_SAVES_MAX = 512  # half of what a client can have in flight; lookups and loads need the rest
_POLL_SECONDS = 0.0005  # the client cannot wait for the end of a gather
# An idle SGLang may sleep for a second. It first waits this long for the lookups of its saves.
_IDLE_WAIT_SECONDS = 0.05


@dataclass(eq=False)
class Save:
    names: PageNames
    first: int  # the edge's first page
    claimed: int  # the first pages, which the node may lack
    state: RequestState
    slots: list[torch.Tensor]  # by group, in host memory after `events`
    events: list[Any]
    lookup: terrace.Operation | None  # None: it has been used
    step: int  # of SGLang, which has computed the edge
    waits_since: float  # the start of the lookup, and later of the operation
    operation: terrace.Operation | None = None
    size: int = 0  # the bytes of the operation

    @property
    def reads_pages(self) -> bool:
        return self.operation is not None and not self.operation.gathered

    @property
    def needs_pages(self) -> bool:
        return self.lookup is not None or self.reads_pages

    @property
    def has_ended(self) -> bool:
        return self.lookup is None and (self.operation is None or self.operation.done)

    def cancel(self) -> None:
        """The device may go on reading until `reads_pages` is false."""
        if operation := self.lookup or self.operation:
            operation.cancel()
        self.lookup = None


class Saves:
    def __init__(
        self, client: EngineClient, groups: Sequence[Group], options: Options, forward_stream: Any,
        scheduler: SchedulerView, *, several_ranks: bool,
    ) -> None:  # fmt: skip
        self._client, self._groups, self._options = client, groups, options
        self._several_ranks, self._forward_stream = several_ranks, forward_stream
        self._scheduler = scheduler
        self._has_saves = any(group.saves for group in groups)
        self._device = torch.get_device_module(groups[0].device)
        self._idle_stream = self._device.Stream()  # so that a gather waits for no later batch
        self._open: list[Save] = []
        self._sent_at: OrderedDict[bytes, float] = OrderedDict()  # by the name of a run

    def add(self, edge: Edge, state: RequestState, salt: bytes, claimed: int) -> Save | None:
        """It leaves out the first `claimed` pages of the first group. None: this rank saves
        nothing."""
        if not self._has_saves:
            return None
        if len(self._open) >= _SAVES_MAX:
            self._client.warn(f"{_SAVES_MAX} saves are in flight")
            return None
        step = self._scheduler.step_of_insert()
        names, none = PageNames.of(edge.hashes, salt), torch.empty(0, device="cpu")
        slots = [
            group.first_slots(edge.slots.get(group.name, none)).to("cpu", non_blocking=True)
            for group in self._groups
        ]
        events = [self._device.Event(), self._device.Event()]
        events[0].record()
        events[1].record(self._forward_stream)
        parts = [
            names.part(group.own, range(len(names) - len(own), len(names)), trailing=min(i, 1))
            for i, (group, own) in enumerate(zip(self._groups, slots, strict=True))
            if len(own)
        ]
        lookup = self._client.start(
            self._client.lookup_named, parts, self._options.load_deadline, counted=False,
            place=state.place, seed=seed_of(edge.hashes[-1]) if self._several_ranks else 0,
        )  # fmt: skip
        save = Save(
            names, edge.first, claimed, state, slots, events, lookup, step, time.monotonic()
        )
        self._open.append(save)
        return save

    def accepted_pages(self, state: RequestState) -> int:
        """The first ones of a request, whose steps SGLang has accepted and whose saves have begun.
        A rank that saves nothing sets no limit."""
        return state.accepted_pages if self._has_saves else sys.maxsize

    def have_ended(self, state: RequestState) -> bool:
        """Those of this request."""
        self._client.poll()
        return all(save.has_ended for save in self._open if save.state is state)

    def advance(self) -> None:
        """Call it before SGLang plans a step. It blocks only if that step lacks the room for its
        running requests, or if SGLang has no requests."""
        if self._scheduler.decode_lacks_room():
            self._release_pages(urgent=True)
        elif self._scheduler.has_requests():
            self._poll(urgent=self._scheduler.admission_lacks_room())
        else:
            self._poll_while(_has_recent_lookup, urgent=False)

    def wait_for_reads(self) -> None:
        """Afterwards the device reads no page until the next call of this object."""
        self._poll_while(lambda save: save.reads_pages, urgent=True)

    def finish(self) -> None:
        """Blocks until the saves of accepted steps have ended, and drops the others."""
        self._release_pages(urgent=False)
        self._wait_for_operations()

    def cancel(self) -> None:
        """Drops the saves that still need their pages, and blocks until the others have ended."""
        for save in self._open:
            if save.needs_pages:
                self._drop(save, "the linker has cancelled a save that still needed its pages")
        self._wait_for_operations()

    def _wait_for_operations(self) -> None:
        for save in self._open:
            self._take_result(save)
        self._open.clear()
        self._sent_at.clear()

    def _release_pages(self, *, urgent: bool) -> None:
        accepted = self._scheduler.last_accepted_step()
        for save in self._open:
            if save.step > accepted:
                self._drop(save, "SGLang needs the pages of a save whose step is still running")
        self._poll_while(lambda save: save.needs_pages, urgent=urgent)

    def _poll_while(self, is_pending: Callable[[Save], bool], *, urgent: bool) -> None:
        self._poll(urgent=urgent)
        while any(map(is_pending, self._open)):
            time.sleep(_POLL_SECONDS)
            self._poll(urgent=urgent)

    def _poll(self, *, urgent: bool) -> None:
        self._client.poll()
        now = time.monotonic()
        while self._sent_at and next(iter(self._sent_at.values())) < now - _REPEAT_SECONDS:
            self._sent_at.popitem(last=False)
        self._drop_late(now, urgent=urgent)
        accepted = self._scheduler.last_accepted_step()
        for save in self._open:
            if save.lookup is not None:
                is_ready = save.step <= accepted and save.lookup.done
                if not (is_ready and all(event.query() for event in save.events)):
                    break  # a later edge must not overtake the one before it
                found, save.lookup = self._client.result(save.lookup), None
                if found.ok:
                    self._start(save, found, now)
            elif save.operation is not None and save.operation.done:
                self._take_result(save)
        self._open = [save for save in self._open if save.lookup or save.operation]

    def _take_result(self, save: Save) -> None:
        """Blocks until its operation has ended, if it has one."""
        if save.operation is None:
            return
        count_save(self._client.result(save.operation), save.size)
        save.operation = None

    def _drop_late(self, now: float, *, urgent: bool) -> None:
        """A slow node must not keep SGLang from using its pages again."""
        limit = "find_deadline while SGLang lacked room" if urgent else "load_deadline"
        for save in self._open:
            if now <= save.waits_since + self._options.hold_seconds(save.size, is_urgent=urgent):
                continue
            if save.reads_pages:
                self._drop(save, f"a save has waited for room beyond {limit}; see staging_mib")
            elif save.lookup is not None and not save.lookup.done:
                self._drop(save, f"a save has waited for a node beyond {limit}")

    def _drop(self, save: Save, why: str) -> None:
        self._client.warn(why)
        if save.lookup is not None:
            counters().add("blocks_save_dropped", len(save.names) - save.first)
        save.cancel()

    def _start(self, save: Save, found: terrace.Result, now: float) -> None:
        missing, batches, size = np.asarray(found.codes) != 0, [], 0
        missing[: save.claimed] = False
        save.state.accepted_pages = max(save.state.accepted_pages, len(save.names))
        # The node that the request's lookup has chosen expects its runs.
        place = save.state.place = save.state.place or found.place
        for group, slots in zip(self._groups, save.slots, strict=True):
            own, missing = missing[: len(slots)], missing[len(slots) :]
            if group.saves and own.any():
                ids = group.page_numbers(slots)
                is_first = group is self._groups[0]
                for each in (self._runs if is_first else _checkpoint)(save, group, ids, own):
                    batches.append(replace(each, place=place))
                    size += len(each.ids) * group.page_bytes
        if batches:
            save.waits_since = now
            save.size = size
            save.operation = self._client.start(
                self._client.save_named, batches, self._options.store_seconds(size),
                stream=handle_of(self._idle_stream), in_parts=True,
            )  # fmt: skip

    def _runs(
        self, save: Save, group: Group, ids: Sequence[int], missing: np.ndarray
    ) -> Iterator[terrace.NamedBlocks]:
        """The runs that lack a page, and the missing pages behind the last whole run."""
        names, size = save.names, group.run_pages
        runs = missing[: len(ids) // size * size].reshape(-1, size)
        for run in np.flatnonzero(runs.any(axis=1)).tolist():
            last = (run + 1) * size - 1
            runs[run] = last >= save.first or names[last] not in self._sent_at
            self._sent_at.setdefault(names[last], time.monotonic())
        for begin, end in _stretches(missing):
            blocks = names.blocks(group.own, begin, ids[begin:end], size, b"\1" * len(runs))
            yield replace(blocks, parent=names[begin - 1] if begin else None)


def _has_recent_lookup(save: Save) -> bool:
    return save.lookup is not None and time.monotonic() < save.waits_since + _IDLE_WAIT_SECONDS


def _checkpoint(
    save: Save, group: Group, ids: Sequence[int], missing: np.ndarray
) -> Iterator[terrace.NamedBlocks]:
    """The missing pages of a window or a state. No lookup has named those of an answer, so they
    take their value from the checkpoint before them."""
    names, parent = save.names, save.state.checkpoints.get(group.name)
    save.state.checkpoints[group.name] = names[len(names) - 1]
    for begin, end in _stretches(missing):
        blocks = names.blocks(group.own, len(names) - len(ids) + begin, ids[begin:end])
        yield replace(blocks, parent=parent, retention=_CHECKPOINT)


def _stretches(chosen: np.ndarray) -> Iterator[tuple[int, int]]:
    """The begin and the end of each stretch of true values."""
    edges = np.flatnonzero(np.diff(chosen, prepend=False, append=False)).tolist()
    return itertools.islice(itertools.pairwise(edges), 0, None, 2)
