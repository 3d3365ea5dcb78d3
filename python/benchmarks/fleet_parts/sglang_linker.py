"""Puts the simulated links and the simulated time between SGLang's linker and the nodes."""

from __future__ import annotations

import functools
import math
import threading
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import terrace
from sglang_scheduler import Scheduler
from terrace.engines.core import options as adapter_options
from terrace.engines.sglang.linker.metrics import counters

from fleet_parts.caches import Hardware
from fleet_parts.hosts import BLOCK_TOKENS, LOOKUP_SECONDS
from fleet_parts.save_in_parts import SaveInParts, stages_of
from fleet_parts.sglang_replica import SglangHooks, Timeline
from fleet_parts.shared_clock import SharedClock
from fleet_parts.terrace_cluster import reach_nodes
from fleet_parts.terrace_loads import SimulatedLoads
from fleet_parts.terrace_rates import Rates

_RETRY_SECONDS = 0.01  # between two looks at an operation that waits for a silent node


class _AwaitedLoad:
    """The linker takes it for a terrace.Operation."""

    def __init__(self, load: Any, loads: SimulatedLoads, timeline: Timeline) -> None:
        self._load = load
        self._loads = loads
        self._timeline = timeline
        self._began = timeline.events.now
        self._result: terrace.Result | None = None
        self.cancel = load.cancel

    @property
    def done(self) -> bool:
        return self._load.result is not None

    def wait(self) -> terrace.Result:
        if self._result is None:
            with self._timeline.uncounted():
                self._loads.end_poll()
                self._timeline.wait(math.inf, lambda: self.done)
            self._result = self._load.result
            self._result.elapsed = self._timeline.events.now - self._began
        return self._result


class _AwaitedSave:
    """The linker takes it for the terrace.Operation of a second save."""

    def __init__(self, save: SaveInParts, timeline: Timeline) -> None:
        self._save = save
        self._timeline = timeline
        self.cancel = save.cancel

    @property
    def done(self) -> bool:
        return self._save.result is not None

    def wait(self, timeout: float | None = None) -> terrace.Result:
        save = self._save
        events = self._timeline.events
        end = math.inf if timeout is None else events.now + timeout
        with self._timeline.uncounted():
            self._timeline.wait(end, lambda: bool(save.real or save.cancelled))
        if save.real is not None:
            return save.real.wait(None if timeout is None else max(0, end - events.now))
        if save.cancelled is None:
            raise TimeoutError
        return save.cancelled


class SimulatedLinker(SglangHooks):
    """In a replica's process."""

    def __init__(  # noqa: PLR0917 (the last two are those of Attach)
        self,
        hardware: Hardware,
        clock: SharedClock,
        host: int,
        endpoints: Sequence[str],
        engine: Scheduler,
        timeline: Timeline,
    ) -> None:
        self._hardware = replace(hardware, events=timeline.events)
        self._clock = clock
        self._engine = engine
        self._timeline = timeline
        self._own = hardware.links[host]
        self._client = client = engine.linker._caches.client
        clock.watch_from_child()
        hosts = reach_nodes(client, endpoints, host)
        self._links = {node: hardware.links[number] for node, number in hosts.items()}
        adapter_options._BYTES_PER_SECOND /= hardware.host.scale
        self._rates = Rates(endpoints)
        self._loads = SimulatedLoads(
            self._hardware, clock, client, host=host, hosts=hosts, rates=self._rates,
            on_end=self._note_news,
        )  # fmt: skip
        self._real = {
            name: getattr(client, name) for name in ("load_named", "lookup_named", "save_named")
        }
        client.load_named = self._load_named
        client.lookup_named = self._lookup_named
        client.save_named = self._save_named
        self._real_wait = client._wait
        client._wait = self._wait
        self._real_sleep = time.sleep
        time.sleep = self._sleep
        self._leave_out_tails(engine.linker._saves)

    def _note_news(self) -> None:
        self._timeline.has_news = True

    def _settle(self) -> None:
        self._clock.publish()
        self._clock.settle()

    def _load_named(self, batches: Sequence[terrace.NamedBlocks], **options: Any) -> Any:
        if options["by_layer"]:
            with self._timeline.uncounted():
                self._clock.publish()
                operation = self._real["load_named"](batches, behind=None, **options)
                self._clock.settle()
                return operation
        load = self._real["load_named"](batches, behind=None, **options)
        return _AwaitedLoad(load, self._loads, self._timeline)

    def _lookup_named(self, *given: Any, **options: Any) -> terrace.Operation:
        self._clock.publish()
        operation = self._real["lookup_named"](*given, **options)
        operation.tag = self._timeline.events.now + LOOKUP_SECONDS  # when its answer comes
        with self._timeline.uncounted():
            self._settle()
        return operation

    def _save_named(self, batches: Sequence[terrace.NamedBlocks], **options: Any) -> Any:
        """Only a second save keeps its pages for the simulated time."""
        page_bytes = self._engine.cache.page_size * self._hardware.host.token_bytes
        stages = functools.partial(stages_of, own=self._own, links=self._links)
        if batches[0].claim_stamp is not None:
            save = SaveInParts(functools.partial(self._submit, batches, options), self._note_news)
            with self._timeline.uncounted():
                save.start(*stages(batches, page_bytes))
            return _AwaitedSave(save, self._timeline)
        operation = self._submit(batches, options)
        with self._timeline.uncounted():
            for batch in batches:
                is_window = batch.shards is not self._engine.linker._caches.groups[0].own
                groups = len(self._hardware.host.windows) if is_window else 1
                for link, size in sum(stages([batch], groups * page_bytes), Counter()).items():
                    link.add(None, size)
        return operation

    def _submit(self, batches: Sequence[terrace.NamedBlocks], options: Mapping[str, Any]) -> Any:
        self._clock.publish()
        operation = self._real["save_named"](batches, **options)
        with self._timeline.uncounted():
            self._settle()
        return operation

    def _wait(self, operation: terrace.Operation, timeout: float | None) -> terrace.Result:
        """The client's own waits would never end while the simulated clock stands still."""
        if threading.current_thread() is not threading.main_thread():
            return self._real_wait(operation, timeout)
        if operation.done:
            return operation.result
        events = self._timeline.events
        with self._timeline.uncounted():
            end = math.inf if timeout is None else events.now + timeout
            if isinstance(operation.tag, float):
                self._timeline.wait(min(end, operation.tag))
            while True:
                self._settle()
                self._client.poll()
                if operation.done:
                    return operation.result
                if events.now >= end:
                    raise TimeoutError
                self._timeline.wait(min(end, events.now + _RETRY_SECONDS))

    def _sleep(self, seconds: float) -> None:
        if threading.current_thread() is not threading.main_thread():
            self._real_sleep(seconds)
        elif seconds:
            with self._timeline.uncounted():
                self._timeline.wait(self._timeline.events.now + seconds)
                self._settle()

    def _leave_out_tails(self, saves: Any) -> None:
        """So tiny a page would take as much of a node as a whole run. No trace continues a tail."""
        of_runs = saves._runs

        def whole_runs(save: Any, group: Any, ids: Sequence[int], missing: Any) -> Any:
            missing[len(ids) // group.run_pages * group.run_pages :] = False
            return of_runs(save, group, ids, missing)

        saves._runs = whole_runs

    def before_step(self) -> None:
        self._clock.publish()
        if self._engine.open.keys() - {each.rid for each in self._engine.sglang.running_batch.reqs}:
            scale = self._hardware.host.scale
            self._client.add_rates(self._rates.text(scale, self._timeline.events.now))
        if self.is_busy():
            self._clock.settle()

    def step_seconds(self, begins: float, seconds: float) -> float:
        self._loads.end_poll()  # they wait only for the step before
        return self._loads.begin_step(begins, seconds)

    def after_step(self) -> None:
        self._loads.end_poll()

    def is_busy(self) -> bool:
        admission = getattr(self._engine.linker, "_admission", None)
        is_searching = admission and any(each.is_searching for each in admission._under_way)
        claims = self._engine.linker._claims
        saves_again = claims is not None and claims.locks_pages
        return bool(is_searching or saves_again or self._engine.cache.linker.pending_publications)

    def counters(self) -> Mapping[str, float]:
        """A block of the figures has BLOCK_TOKENS."""
        totals = dict(counters().totals)
        share = self._engine.cache.page_size / BLOCK_TOKENS
        return totals | {name: totals[name] * share for name in totals if name.startswith("blocks")}
