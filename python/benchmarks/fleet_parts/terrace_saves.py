"""Gives the saves of a Terrace worker their simulated time.

All saves take their share of the links. Only those of evicted blocks make something wait: the
worker's thread for the gather, or the step's loads for the whole save.
"""

from __future__ import annotations

import collections
import functools
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any

import terrace
from terrace.engines.vllm.connector.metadata import SaveOrder

from fleet_parts.caches import Hardware
from fleet_parts.events import Callback
from fleet_parts.links import HostLinks, Link
from fleet_parts.save_in_parts import SaveInParts, stages_of
from fleet_parts.shared_clock import SharedClock


class SimulatedSaves:
    """Replaces the call with which a worker passes its saves to the client."""

    def __init__(
        self,
        hardware: Hardware,
        clock: SharedClock,
        worker: Any,
        costs: collections.Counter[str],
        *,
        own: HostLinks,
        links: Mapping[int, HostLinks],
        poll: Callback,
    ) -> None:
        """`costs`: the engine's. `links`: by the id of their nodes."""
        self._host = hardware.host
        self._clock = clock
        self._costs = costs
        self._own = own
        self._links = links
        self._poll = poll
        self._real_submit = worker._saves._submit
        worker._saves._submit = self._submit

    def _submit(self, batches: Sequence[terrace.NamedBlocks], order: SaveOrder, size: int) -> Any:
        gather, put = stages_of(batches, self._host.block_bytes, self._own, self._links)
        submit = functools.partial(self._real_submit, batches, order, size)
        if order is SaveOrder.BEFORE_LOADS:
            return self._in_parts(submit, gather, put)
        if order is SaveOrder.BEFORE_STEP:
            self._costs["worker"] += gather.total() / self._host.pcie_rate
        for link, link_bytes in (gather + put).items():
            link.add(None, link_bytes)
        return submit()

    def _in_parts(
        self, submit: Callable[[], Any], gather: Mapping[Link, float], put: Mapping[Link, float]
    ) -> Any:
        def submit_real() -> terrace.Operation:
            self._clock.publish()
            operation = submit().result()
            self._clock.settle()
            return operation

        save = SaveInParts(submit_real, self._poll)
        save.start(gather, put)
        start: Future[SaveInParts] = Future()
        start.set_result(save)
        return start
