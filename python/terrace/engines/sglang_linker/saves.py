"""Saves the edges of SGLang's tree. No call but finish() waits for a node or for the device.

SGLang offers an edge once, also if it has loaded it, and never learns that a node has lost it. So
each save first looks up its whole prompt, and then stores what is missing.
"""

from __future__ import annotations

import itertools
import time
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch

import terrace
from terrace.engines.engine_client import EngineClient
from terrace.engines.options import Options
from terrace.engines.prompts import seed_of
from terrace.engines.runs import PageNames
from terrace.engines.sglang_internals.linker import Edge
from terrace.engines.sglang_linker.groups import Group, RequestState, handle_of

_CHECKPOINT = terrace.Retention(type="checkpoint")
# A run before the edge may still be in flight, or a full node has just dropped it. Without a pause,
# each chunk of a long prompt would send all earlier chunks again.
_REPEAT_SECONDS = 10.0
_SAVES_MAX = 512  # half of what a client can have in flight; lookups and loads need the rest


@dataclass(eq=False)
class Save:
    names: PageNames
    first: int  # the edge's first page
    state: RequestState
    slots: list[torch.Tensor]  # by group, in host memory after `events`
    events: list[Any]
    lookup: terrace.Operation | None  # None: it has been used
    operation: terrace.Operation | None = None
    holds_until: float = 0.0

    @property
    def needs_pages(self) -> bool:
        return self.lookup is not None or not (self.operation is None or self.operation.gathered)


class Saves:
    def __init__(
        self, client: EngineClient, groups: Sequence[Group], options: Options, forward_stream: Any,
        *, several_ranks: bool,
    ) -> None:  # fmt: skip
        self._client, self._groups, self._options = client, groups, options
        self._several_ranks, self._forward_stream = several_ranks, forward_stream
        self._device = torch.get_device_module(groups[0].device)
        self._idle_stream = self._device.Stream()  # so that a gather waits for no later batch
        self._open: list[Save] = []
        self._sent_at: OrderedDict[bytes, float] = OrderedDict()  # by the name of a run

    def add(self, edge: Edge, state: RequestState, salt: bytes) -> Save | None:
        """None: this rank saves nothing."""
        if not any(group.saves for group in self._groups):
            return None
        if len(self._open) >= _SAVES_MAX:
            self._client.warn(f"{_SAVES_MAX} saves are in flight")
            return None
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
        self._open.append(Save(names, edge.first, state, slots, events, lookup))
        return self._open[-1]

    def advance(self) -> None:
        self._client.poll()
        now = time.monotonic()
        while self._sent_at and next(iter(self._sent_at.values())) < now - _REPEAT_SECONDS:
            self._sent_at.popitem(last=False)
        for save in self._open:
            if save.lookup is not None:
                if not (save.lookup.done and all(event.query() for event in save.events)):
                    break  # a later edge must not overtake the one before it
                found, save.lookup = self._client.result(save.lookup), None
                if found.ok:
                    self._start(save, found, now)
            elif save.operation is not None and save.operation.done:
                self._client.result(save.operation)
                save.operation = None
            elif save.operation is not None and now > save.holds_until and save.needs_pages:
                self._client.warn("a save has waited too long for room; see staging_mib")
                save.operation.cancel()
        self._open = [save for save in self._open if save.lookup or save.operation]

    def finish(self) -> None:
        """Waits for the saves that have started, and drops the others."""
        saves, self._open = self._open, []
        for operation in filter(None, (save.lookup or save.operation for save in saves)):
            self._client.result(operation)
        self._sent_at.clear()

    def _start(self, save: Save, found: terrace.Result, now: float) -> None:
        missing, batches, size = np.asarray(found.codes) != 0, [], 0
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
            # A slow node must not keep SGLang from using its pages again.
            save.holds_until = now + self._options.load_seconds(size)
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
