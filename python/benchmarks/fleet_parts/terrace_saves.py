"""Gives the saves of a Terrace worker their simulated time.

All saves take their share of the links. Only those of evicted blocks make something wait: the
worker's thread for the gather, or the step's loads for the whole save.
"""

from __future__ import annotations

import collections
import functools
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any

import terrace
from terrace.engines.vllm.connector.metadata import SaveOrder

from fleet_parts.caches import Hardware
from fleet_parts.events import Callback
from fleet_parts.links import HostLinks, Link, Transfer
from fleet_parts.shared_clock import SharedClock


@dataclass(eq=False)
class _SaveInParts:
    """The worker takes it for a terrace.Operation. The real save runs at the simulated end."""

    submit: Callable[[], terrace.Operation]
    on_end: Callback
    real: terrace.Operation | None = None
    transfer: Transfer | None = None
    cancelled: terrace.Result | None = None

    @property
    def gathered(self) -> bool:
        return self.real.gathered if self.real else self.cancelled is not None

    @property
    def result(self) -> terrace.Result | None:
        return self.real.result if self.real else self.cancelled

    def move(self, stages: Sequence[Mapping[Link, float]]) -> None:
        if stages:
            self.transfer = Transfer(stages[0], functools.partial(self.move, stages[1:]))
        else:
            self.real = self.submit()
            self.on_end()

    def cancel(self) -> None:
        if self.real is None and self.transfer.cancel():
            failure = terrace._abi.Result(code=terrace.Status.CANCELLED, message=b"", cursor=b"")
            self.cancelled = terrace.Result(failure)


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
        gather: collections.Counter[Link] = collections.Counter()
        put: collections.Counter[Link] = collections.Counter()
        for batch in batches:
            batch_bytes = len(batch.ids) * self._host.block_bytes
            gather[self._own.pcie_out] += batch_bytes
            home = self._links.get(int.from_bytes((batch.place or b"")[:8], "little"), self._own)
            for link in self._own.route_to(home):
                put[link] += batch_bytes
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
        """The library gathers a part only after the put of the part before. A put to the host's own
        node is assumed to take as long as a gather."""

        def submit_real() -> terrace.Operation:
            self._clock.publish()
            operation = submit().result()
            self._clock.settle()
            return operation

        save = _SaveInParts(submit_real, self._poll)
        save.move([gather, put or gather])
        start: Future[_SaveInParts] = Future()
        start.set_result(save)
        return start
