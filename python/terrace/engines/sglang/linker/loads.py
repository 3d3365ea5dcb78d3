"""Loads that end together: those of one batch of SGLang, or that of one waiting request."""

from __future__ import annotations

import bisect
import logging
import math
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch

import terrace
from terrace import Status
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.late_nodes import LateNodes
from terrace.engines.core.options import Options, transfer_seconds
from terrace.engines.sglang.linker.groups import Group, Hit, RequestState, handle_of
from terrace.engines.sglang.linker.load_choice import LoadTimes
from terrace.engines.sglang.linker.metrics import counters

log = logging.getLogger("terrace")

_WAIT_SECONDS_MAX = 3600.0  # the deadline of the load ends a wait much sooner


@dataclass(frozen=True)
class Load:
    """Of one request."""

    state: RequestState
    hit: Hit
    end: int  # the pages of the prefix
    slots: Mapping[str, torch.Tensor]  # by group, for the last pages of the prefix

    @staticmethod
    def of(state: RequestState, hashes: Sequence[str], slots: Mapping[str, torch.Tensor]) -> Load:
        """Takes the request's hit. ValueError: that has not the pages with these hashes."""
        hit, state.hit, state.may_load = state.hit, None, False
        if hit is None or hit.names[hit.first + len(hashes) - 1] != hashes[-1].encode():
            raise ValueError("SGLang loads other pages than it has looked up")
        return Load(state, hit, hit.first + len(hashes), slots)

    def blocks(self, group: Group) -> terrace.NamedBlocks:
        ids = group.page_numbers(group.first_slots(self.slots[group.name]))
        first = self.end - len(ids)
        blocks = self.hit.names.blocks(group.own, first, ids, group.run_pages, self.hit.stored.runs)
        return replace(blocks, place=self.hit.stored.place)


@dataclass
class _Transfer:
    """One group of the requests that one node holds."""

    node: int
    group: Group
    loads: list[Load]
    batches: list[terrace.NamedBlocks]
    operation: terrace.Operation | None = None
    planes_ready: int = 0


class Loads:
    """SGLang's pools take this object as their counter of layers."""

    def __init__(
        self, client: EngineClient, groups: Sequence[Group], options: Options, forward_stream: Any,
        late: LateNodes,
    ) -> None:  # fmt: skip
        self._client = client
        self._options = options
        self._late = late
        self._stream = handle_of(forward_stream)  # its last batch may still use the slots
        self._transfers: list[_Transfer] = []
        self._skipped_a_wait = False
        self._is_cancelled = False
        self._has_estimate = False
        self.num_layers = 1 + max(group.layers[-1] for group in groups)
        self.consumer_index = -1  # 0 while a batch has loads

    def start(
        self, loads: Sequence[Load], *, by_layer: bool, times: LoadTimes | None = None
    ) -> None:
        """Call finish() afterwards, also if this raises. `times`: of a load beside the batch. It
        may outlast its deadline while the nodes deliver."""
        by_source: dict[tuple[int, int], list[Load]] = {}
        for load in loads:
            source = (load.hit.stored.holder, id(load.hit.groups))
            by_source.setdefault(source, []).append(load)
        self._transfers = [
            _Transfer(node, group, own, [load.blocks(group) for load in own])
            for (node, _), own in by_source.items()
            for group in own[0].hit.groups
        ]
        self.consumer_index = 0
        size = sum(
            t.group.page_bytes * len(each.ids) for t in self._transfers for each in t.batches
        )
        deadline = self._options.load_seconds(size)
        seconds_max = 0 if times is None else transfer_seconds(size)
        if times is not None and times.seconds_max:
            deadline = self._options.load_deadline + times.step_seconds
            seconds_max = times.seconds_max
            self._has_estimate = True
        counters().add("loads_by_layer" if by_layer else "loads_plain", len(loads))
        for transfer in self._transfers:
            transfer.operation = self._client.start(
                self._client.load_named, transfer.batches, deadline, stream=self._stream,
                by_layer=by_layer,
                bytes_per_second_min=math.ceil(size / seconds_max) if seconds_max else 0,
            )  # fmt: skip

    def have_ended(self) -> bool:
        """Whether finish() would return at once."""
        self._client.poll()
        return all(each.operation is None or each.operation.done for each in self._transfers)

    def cancel(self) -> None:
        """Requests an early end. That counts as no failure of a node."""
        self._is_cancelled = True
        for transfer in self._transfers:
            if transfer.operation is not None:
                transfer.operation.cancel()

    def set_consumer(self, _index: int) -> None:
        """Not every forward pass calls this, so start() and finish() set the index."""

    def wait_until(self, layer: int) -> None:
        """Returns when the device has all layers up to this one, or when a load has failed."""
        for transfer in self._transfers:
            planes, operation = bisect.bisect(transfer.group.layers, layer), transfer.operation
            if planes <= transfer.planes_ready or operation is None or operation.done:
                continue
            try:
                operation.wait_layer(planes - 1, _WAIT_SECONDS_MAX)
                transfer.planes_ready = operation.layers_ready  # several layers arrive together
            except terrace.Error:
                transfer.planes_ready, self._skipped_a_wait = len(transfer.group.layers), True

    def finish(self) -> bool:
        """Waits until the device has stopped writing. False: some request lacked KV. Those whose
        own load has succeeded may load again."""
        transfers, self._transfers, self.consumer_index = self._transfers, [], -1
        skipped, self._skipped_a_wait = self._skipped_a_wait, False
        if self._is_cancelled:
            _wait_without_verdict(transfers)
            return False
        failed = {load.state for transfer in transfers for load in self._failed_of(transfer)}
        if failed or not skipped:
            for load in (load for transfer in transfers for load in transfer.loads):
                load.state.may_load = load.state not in failed
        if failed:
            log.warning("Terrace: SGLang computes %d requests whose load has failed", len(failed))
        return not failed and not skipped

    def _failed_of(self, transfer: _Transfer) -> list[Load]:
        if transfer.operation is None:
            return transfer.loads
        result = self._client.result(transfer.operation)
        loaded = result.codes.count(Status.OK)
        counters().add("blocks_loaded", loaded)
        counters().add("blocks_load_failed", len(result.codes) - loaded)
        counters().add("bytes_loaded", loaded * transfer.group.page_bytes)
        if transfer.group is transfer.loads[0].hit.groups[0]:
            counters().add("load_seconds", len(transfer.loads) * result.elapsed)
            counters().add(
                "loads_late", len(transfer.loads) * (Status.DEADLINE_EXCEEDED in result.codes)
            )
        if result.ok:
            self._late.in_time(transfer.node, time.monotonic())
            return []
        # Beside the batch, the estimates take care of a node that is only slow.
        is_only_slow = self._has_estimate and loaded > 0
        if Status.DEADLINE_EXCEEDED in result.codes and not is_only_slow:
            pause = self._late.late(transfer.node, result.elapsed, time.monotonic())
            log.warning("Terrace: a load was late, so its node gives no hits for %.0f s", pause)
        failed, end = [], 0
        for load, batch in zip(transfer.loads, transfer.batches, strict=True):
            begin, end = end, end + len(batch.ids)
            if any(result.codes[begin:end]):
                failed.append(load)
        return failed or transfer.loads


def _wait_without_verdict(transfers: Sequence[_Transfer]) -> None:
    for transfer in transfers:
        if transfer.operation is not None:
            transfer.operation.wait()
        for load in transfer.loads:
            load.state.may_load = True
