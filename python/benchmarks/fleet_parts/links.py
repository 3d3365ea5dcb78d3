"""Buses, drives and network cards in simulated time. Transfers share each of them evenly."""

from __future__ import annotations

import collections
import functools
from collections.abc import Mapping, Sequence

from fleet_parts.events import Callback, Events
from fleet_parts.hosts import BUCKET_RATE, BUCKET_SECONDS, DRIVE_RATE, NETWORK_RATE, Host

_ROUNDING_BYTES = 100


class Transfer:
    """Moves bytes over several links at once, and calls `on_end` when all have arrived."""

    def __init__(
        self, sizes: Mapping[Link, float], on_end: Callback, *, is_requested: bool = False
    ) -> None:
        """`is_requested`: its reads are in flight already, so no link's latency delays it."""
        self.is_requested = is_requested
        self._links = list(sizes)
        self._on_end = on_end
        for link, size in sizes.items():
            link.add(self, size)

    def cancel(self) -> float:
        """Returns the bytes that the slowest link had left."""
        links = self._links
        self._links = []
        return max((link.remove(self) for link in links), default=0)

    def leave(self, link: Link) -> None:
        """That link has moved its bytes."""
        if link in self._links:
            self._links.remove(link)
            if not self._links:
                self._on_end()


class Link:
    def __init__(self, events: Events, rate: float) -> None:
        """`rate`: in bytes a second."""
        self._events = events
        self._rate = rate
        self._left: dict[Transfer | None, float] = {}  # bytes, at `_counted_at`
        self._counted_at = 0.0
        self._plan = 0  # an event of an earlier plan does nothing

    def add(self, transfer: Transfer | None, size: float) -> None:
        """None: bytes for which nothing waits, such as writes. Together they are one transfer."""
        self._count()
        self._left[transfer] = self._left.get(transfer, 0) + size
        self._plan_next_end()

    def remove(self, transfer: Transfer) -> float:
        """Returns the bytes that it had left."""
        self._count()
        left = self._left.pop(transfer, 0)
        self._plan_next_end()
        return left

    def slow_down(self, factor: float) -> None:
        self._count()
        self._rate /= factor
        self._plan_next_end()

    def _count(self) -> None:
        moved = (self._events.now - self._counted_at) * self._rate
        self._counted_at = self._events.now
        for transfer in self._left:
            self._left[transfer] -= moved / len(self._left)

    def _plan_next_end(self) -> None:
        self._plan += 1
        if self._left:
            seconds = min(self._left.values()) * len(self._left) / self._rate
            self._events.at(self._events.now + seconds, functools.partial(self._end, self._plan))

    def _end(self, plan: int) -> None:
        if plan != self._plan:
            return
        self._count()
        ended = [each for each, left in self._left.items() if left < _ROUNDING_BYTES]
        for transfer in ended:
            del self._left[transfer]
        self._plan_next_end()
        for transfer in filter(None, ended):
            transfer.leave(self)


class LinkWithLatency(Link):
    """A transfer begins to move its bytes only after some time."""

    def __init__(self, events: Events, rate: float, seconds: float) -> None:
        super().__init__(events, rate)
        self._seconds = seconds
        self._waiting: dict[Transfer, float] = {}  # with their bytes

    def add(self, transfer: Transfer | None, size: float) -> None:
        if transfer is None or not size or transfer.is_requested:
            super().add(transfer, size)
            return
        self._waiting[transfer] = size
        self._events.at(self._events.now + self._seconds, functools.partial(self._begin, transfer))

    def remove(self, transfer: Transfer) -> float:
        return self._waiting.pop(transfer, 0) + super().remove(transfer)

    def _begin(self, transfer: Transfer) -> None:
        if transfer in self._waiting:
            super().add(transfer, self._waiting.pop(transfer))


class HostLinks:
    def __init__(self, events: Events, host: Host) -> None:
        self.pcie = Link(events, host.pcie_rate)  # to the GPUs
        self.pcie_out = Link(events, host.pcie_rate)
        self.drive = Link(events, DRIVE_RATE)
        self.sending = Link(events, NETWORK_RATE)
        self.receiving = Link(events, NETWORK_RATE)
        self.bucket = LinkWithLatency(events, BUCKET_RATE, BUCKET_SECONDS)

    def route_to(self, other: HostLinks) -> list[Link]:
        return [] if other is self else [self.sending, other.receiving]


def striped_read(holders: Sequence[HostLinks], reader: HostLinks, size: float) -> dict[Link, float]:
    """The bytes on each link, for files that are striped over the holders' drives."""
    return _stripes([[each.drive, *each.route_to(reader)] for each in holders], size)


def striped_write(
    holders: Sequence[HostLinks], writer: HostLinks, size: float
) -> dict[Link, float]:
    return _stripes([[each.drive, *writer.route_to(each)] for each in holders], size)


def _stripes(routes: Sequence[Sequence[Link]], size: float) -> dict[Link, float]:
    sizes: dict[Link, float] = collections.defaultdict(float)
    for route in routes:
        for link in route:
            sizes[link] += size / len(routes)
    return sizes
