"""The simulated time of a save for which an engine waits."""

from __future__ import annotations

import collections
import functools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import terrace

from fleet_parts.events import Callback
from fleet_parts.links import HostLinks, Link, Transfer


def home_of(place: bytes | None) -> int:
    """The id of the node that gets a prompt's saves, from a terrace_place."""
    return int.from_bytes((place or b"")[:8], "little")


def stages_of(
    batches: Sequence[terrace.NamedBlocks],
    block_bytes: int,
    own: HostLinks,
    links: Mapping[int, HostLinks],
) -> tuple[collections.Counter[Link], collections.Counter[Link]]:
    """The bytes of a save's gather and of its put. `links`: by the id of their nodes."""
    gather: collections.Counter[Link] = collections.Counter()
    put: collections.Counter[Link] = collections.Counter()
    for batch in batches:
        size = len(batch.ids) * block_bytes
        gather[own.pcie_out] += size
        home = links.get(home_of(batch.place), own)
        for link in own.route_to(home):
            put[link] += size
    return gather, put


@dataclass(eq=False)
class SaveInParts:
    """An adapter takes it for a terrace.Operation. The real save runs at the simulated end."""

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

    def start(self, gather: Mapping[Link, float], put: Mapping[Link, float]) -> None:
        """The library gathers a part only after the put of the part before. A put to the host's own
        node is assumed to take as long as a gather."""
        self._move([gather, put or gather])

    def _move(self, stages: Sequence[Mapping[Link, float]]) -> None:
        if stages:
            self.transfer = Transfer(stages[0], functools.partial(self._move, stages[1:]))
        else:
            self.real = self.submit()
            self.on_end()

    def cancel(self) -> None:
        if self.real is not None:
            self.real.cancel()
        elif self.cancelled is None:
            self.transfer.cancel()
            why = b"a save was cancelled"
            failure = terrace._abi.Result(code=terrace.Status.CANCELLED, message=why, cursor=b"")
            self.cancelled = terrace.Result(failure)
