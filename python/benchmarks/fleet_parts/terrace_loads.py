"""Gives the loads of a Terrace worker their simulated time.

The real load runs first, and shows which tiers have its bytes. Its result reaches the worker when
the simulated links have moved them in parts. Deadlines follow BlockOptions of client/pool_types.h.
"""

from __future__ import annotations

import collections
import functools
from array import array
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import terrace
from terrace.engines.core.late_nodes import holder_of

from fleet_parts.caches import Hardware
from fleet_parts.events import Callback
from fleet_parts.hosts import BUCKET_RATE, BUCKET_SECONDS, DRIVE_RATE, NETWORK_RATE
from fleet_parts.links import Transfer
from fleet_parts.shared_clock import SharedClock
from fleet_parts.terrace_rates import SIMULATED_TIERS, Rates

_PART_BYTES_PER_GPU = 64 << 20


@dataclass(eq=False)
class _Load:
    """The worker takes it for a terrace.Operation."""

    submit: Callable[[], terrace.Operation]
    stop: Callable[[_Load, terrace.Status], None]
    blocks: int
    node: int
    deadline: float
    rate_min: float  # simulated bytes a second
    tag: Any = None
    follower: _Load | None = None
    real: terrace.Operation | None = None
    result: terrace.Result | None = None
    left: dict[str, int] = field(default_factory=dict)  # simulated bytes, by tier
    part: Transfer | None = None
    late_at: float = 0

    @property
    def source(self) -> tuple[int, str]:
        return self.node, next(iter(self.left))

    def cancel(self) -> None:
        self.stop(self, terrace.Status.CANCELLED)

    def wait(self) -> terrace.Result | None:
        return self.result


class SimulatedLoads:
    """Replaces load_named() and poll() of a worker's client."""

    def __init__(
        self,
        hardware: Hardware,
        clock: SharedClock,
        client: terrace.Client,
        *,
        host: int,
        hosts: dict[int, int],
        rates: Rates,
        on_end: Callback,
    ) -> None:
        """`hosts`: by the id of their nodes."""
        self._hardware = hardware
        self._events = hardware.events
        self._clock = clock
        self._host = host
        self._hosts = hosts
        self._rates = rates
        self._on_end = on_end
        self._planned: list[_Load] = []  # in this step, or in a poll
        self._steps_end = 0.0
        self._by_layer: list[tuple[terrace.Operation, int]] = []  # in this step, with their nodes
        self._moving: list[_Load] = []
        self._ended: list[_Load] = []
        self._delivered: collections.Counter[tuple[int, str]] = collections.Counter()  # by source
        self._real_load = client.load_named
        self._real_poll = client.poll
        client.load_named = self._load_named
        client.poll = self._poll

    def begin_step(self, begins: float, seconds: float) -> float:
        """As CacheHooks.after_planning(). Only the pieces of jumps do not wait for the step."""
        layers = sum(self._seconds_alone(each.wait(), node) for each, node in self._by_layer)
        seconds = max(seconds, layers)
        self._steps_end = begins + seconds
        self._start_planned(begins, self._steps_end)
        self._by_layer.clear()
        return seconds

    def end_poll(self) -> None:
        """The loads that the worker has begun since its last step wait for that step."""
        begins = max(self._events.now, self._steps_end)
        self._start_planned(begins, begins)

    def _start_planned(self, of_pieces: float, of_others: float) -> None:
        for load in self._planned:
            start = of_pieces if load.tag and load.tag.load.jump else of_others
            self._events.at(start, functools.partial(self._start, load))
        self._planned.clear()

    def bytes_from(self, tier: str) -> int:
        """Simulated ones, so far. Loads by layer do not count."""
        return sum(size for (_, its), size in self._delivered.items() if its == tier)

    def _seconds_alone(self, result: terrace.Result, node: int) -> float:
        host = self._hardware.host
        rate = host.pcie_rate if node == self._host else NETWORK_RATE
        rates = {"dram": rate, "nvme": DRIVE_RATE, "shared": BUCKET_RATE}
        moving = host.scale * sum(result.tier_bytes[tier] / rates[tier] for tier in SIMULATED_TIERS)
        return moving + (BUCKET_SECONDS if result.tier_bytes["shared"] else 0)

    def _load_named(
        self, batches: Sequence[terrace.NamedBlocks], *, behind: _Load | None, **options: Any
    ) -> _Load | terrace.Operation:
        node = self._hosts.get(holder_of(batches[0].place), self._host)
        submit = functools.partial(self._real_load, batches, **options)
        if options["by_layer"]:
            self._by_layer.append((operation := submit(), node))
            return operation
        blocks = sum(len(batch.ids) for batch in batches)
        rate_min = options["bytes_per_second_min"] * self._hardware.host.scale
        load = _Load(submit, self._end, blocks, node, options["deadline"], rate_min)
        if behind is None or behind.result is not None:
            self._planned.append(load)
        else:
            behind.follower = load
        return load

    def _poll(self) -> list[_Load]:
        self._take_real_results()
        ended = self._ended
        self._ended = []
        return ended

    def _start(self, load: _Load) -> None:
        if load.result is not None:
            return
        self._clock.publish()
        load.late_at = self._events.now + load.deadline
        try:
            load.real = load.submit()
        except terrace.Error as refusal:  # its node has failed since the worker planned it
            self._end(load, refusal.status)
            return
        load.real.tag = load
        self._clock.settle()
        self._take_real_results()
        self._watch_deadline(load)

    def _take_real_results(self) -> None:
        for operation in self._real_poll():
            load = operation.tag
            if isinstance(load, _Load) and load.result is None:
                sizes = operation.wait().tier_bytes
                scale = self._hardware.host.scale
                load.left = {tier: sizes[tier] * scale for tier in SIMULATED_TIERS if sizes[tier]}
                self._moving.append(load)
                self._move_part(load)

    def _watch_deadline(self, load: _Load) -> None:
        if self._events.now >= load.late_at:
            self._end(load, terrace.Status.DEADLINE_EXCEEDED)
        elif load.result is None:
            self._events.at(load.late_at, functools.partial(self._watch_deadline, load))

    def _move_part(self, load: _Load, *, is_requested: bool = False) -> None:
        if not load.left:
            self._end(load, terrace.Status.OK)
            return
        node, tier = load.source
        own = self._hardware.links[self._host]
        holder = self._hardware.links[node]
        to_dram = {"dram": [], "nvme": [holder.drive], "shared": [holder.bucket, holder.receiving]}
        links = [*to_dram[tier], *holder.route_to(own), own.pcie]
        size = min(load.left[tier], self._hardware.host.gpus * _PART_BYTES_PER_GPU)
        before = self._delivered[load.source]
        arrive = functools.partial(self._take_part, load, size, self._events.now, before)
        load.part = Transfer(dict.fromkeys(links, size), arrive, is_requested=is_requested)

    def _take_part(self, load: _Load, size: int, began: float, delivered_before: int) -> None:
        now = self._events.now
        node, tier = source = load.source
        self._delivered[source] += size
        self._rates.add(node, tier, self._delivered[source] - delivered_before, now - began, now)
        for each in self._moving:
            if each.rate_min and each.source == source:
                each.late_at = min(each.late_at + size / each.rate_min, now + each.deadline)
        load.left[tier] -= size
        if not load.left[tier]:
            del load.left[tier]
        # A node keeps several reads in flight, so only a tier's first part waits for the latency.
        self._move_part(load, is_requested=tier in load.left)

    def _end(self, load: _Load, status: terrace.Status) -> None:
        if load.result is not None:
            return
        load.result = self._result_of(load, status)
        if load.part is not None:
            load.part.cancel()
        if load in self._moving:
            self._moving.remove(load)
        self._ended.append(load)
        self._on_end()
        if load.follower is not None:
            self._events.at(self._events.now, functools.partial(self._start, load.follower))

    def _result_of(self, load: _Load, status: terrace.Status) -> terrace.Result:
        """After a failure, the last blocks are those that have not arrived."""
        real = load.real and load.real.result
        if status is terrace.Status.OK:
            return real
        failure = terrace._abi.Result(code=status, message=status.name.encode(), cursor=b"")
        result = terrace.Result(failure)
        if real is not None:
            missing = -(-sum(load.left.values()) // self._hardware.host.block_bytes)
            result.codes = real.codes[: load.blocks - missing]
        result.codes += array("i", [status]) * (load.blocks - len(result.codes))
        return result
