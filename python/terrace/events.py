"""Follows what a node stores, moves and removes (client/capi/terrace_events.h)."""

from __future__ import annotations

import ctypes
import struct
from ctypes import POINTER, c_void_p
from dataclasses import dataclass
from typing import NamedTuple

from terrace import _abi
from terrace._library import LIBRARY, check
from terrace.operation import TIERS_OF_MASK, Connection

WAIT_SECONDS_MAX = 10
_KEY_OF_EVENT = struct.Struct("32s8x")


class EventCursor(NamedTuple):
    """A position in the log that a node keeps for a tenant. The default is the log's end."""

    log: int = 0
    sequence: int = 0  # of the next event


@dataclass(frozen=True)
class Event:
    sequence: int
    namespace: str
    key: bytes
    before: tuple[str, ...]  # the node's tiers that had the object, fastest first
    tiers: tuple[str, ...]  # those that have it now

    @property
    def kind(self) -> str:
        """One of "stored", "moved" and "removed"."""
        if not self.before:
            return "stored"
        return "moved" if self.tiers else "removed"


class EventBatch:
    """`gap`: events since the cursor are lost, because the reader was too slow, the node has
    restarted, or a device has failed or returned. Look up the keys that matter, and read on."""

    def __init__(self, from_: _abi.EventBatch) -> None:
        self.gap = bool(from_.gap)
        self.next = EventCursor(from_.next.log, from_.next.sequence)
        self._packed = ctypes.string_at(from_.events, from_.count * _abi.EVENT.size)
        self._names = [
            from_.namespaces[i].decode(errors="replace") for i in range(from_.namespace_count)
        ]

    @property
    def keys(self) -> list[bytes]:
        """The key of each event. Much faster than `events`."""
        return [key for (key,) in _KEY_OF_EVENT.iter_unpack(self._packed)]

    @property
    def events(self) -> list[Event]:
        """In the order in which they happened."""
        first = self.next.sequence - len(self._packed) // _abi.EVENT.size
        return [
            Event(first + i, self._names[ns], key, TIERS_OF_MASK[before], TIERS_OF_MASK[after])
            for i, (key, ns, before, after, _) in enumerate(_abi.EVENT.iter_unpack(self._packed))
        ]


class EventReader:
    """Made by Client.events(). One thread reads; any thread may close."""

    def __init__(self, client: Connection, endpoint: str, cursor: EventCursor) -> None:
        self.cursor = cursor
        self._handle = c_void_p()
        check(client._call("events_open", endpoint.encode(), ctypes.byref(self._handle)))

    def read(self, wait: float = 1.0) -> EventBatch:
        """The events from `cursor` on, which then moves behind them. Without any, it waits up to
        `wait` seconds. A new reader without a cursor first returns no event, at once.

        terrace.Error UNAVAILABLE or DEADLINE_EXCEEDED: the node does not answer, so try again.
        UNIMPLEMENTED: it is of a release without events."""
        if not 0 <= wait <= WAIT_SECONDS_MAX:
            raise ValueError(f"wait is {wait}; it must be 0 to {WAIT_SECONDS_MAX} seconds")
        made = POINTER(_abi.EventBatch)()
        try:
            check(
                LIBRARY.terrace_events_read(
                    self._handle, _abi.Cursor(*self.cursor), round(wait * 1000), ctypes.byref(made)
                )
            )
            batch = EventBatch(made.contents)
        finally:
            LIBRARY.terrace_event_batch_free(made)
        self.cursor = batch.next
        return batch

    def close(self) -> None:
        """Makes present and later reads raise CANCELLED."""
        LIBRARY.terrace_events_close(self._handle)

    def __del__(self) -> None:
        LIBRARY.terrace_events_free(self._handle)
