"""Operations in flight and their results."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import struct
from array import array
from collections.abc import Generator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from terrace import _library
from terrace.buffers import Held
from terrace.errors import Error, Status

if TYPE_CHECKING:
    from terrace.client import Client

_INFO = struct.Struct("<iIQQ")  # terrace_key_info
TIERS = ("hbm", "dram", "nvme", "shared")


@dataclass(frozen=True)
class KeyInfo:
    """What the nodes know of one key."""

    status: Status
    tiers: tuple[str, ...]  # fastest first
    bytes: int
    load_seconds: float  # estimate of the time to the first byte


@dataclass(frozen=True)
class Entry:
    """One object of a list."""

    key: bytes
    name: bytes
    bytes: int


class Result:
    """The result of an operation."""

    def __init__(self, from_: _library.ResultStruct) -> None:
        self.status = Status(from_.code)  # the first error; NOT_FOUND only if there was no other
        self.message = from_.message.decode(errors="replace")
        self.codes = array("i")  # a Status for each key
        if from_.codes:
            self.codes.frombytes(ctypes.string_at(from_.codes, 4 * from_.count))
        infos = from_.infos
        self.packed_infos = ctypes.string_at(infos, _INFO.size * from_.count) if infos else b""
        self.longest: int = from_.longest  # match: chunks of the longest prefix
        # match: [i] != 0: i + 1 chunks can be restored
        self.restorable = ctypes.string_at(from_.restorable, from_.chunks) if from_.chunks else b""
        self.lease: int = from_.lease
        self.entries = _entries(from_)
        self.cursor: str = from_.cursor.decode()  # list: empty only at the end
        self.bytes: int = from_.bytes  # delivered and verified, or stored
        self.tier_bytes = dict(zip(TIERS, from_.tier_bytes, strict=True))
        self.elapsed: float = from_.elapsed_ns / 1e9  # seconds

    @property
    def ok(self) -> bool:
        return self.status is Status.OK

    @property
    def infos(self) -> list[KeyInfo]:
        """lookup and match: one for each key."""
        return [
            KeyInfo(
                Status(code),
                tuple(name for bit, name in enumerate(TIERS) if tiers >> bit & 1),
                size,
                load_us / 1e6,
            )
            for code, tiers, size, load_us in _INFO.iter_unpack(self.packed_infos)
        ]

    def check(self) -> Result:
        """Returns the result, or raises its error."""
        if not self.ok:
            raise Error(self.status, self.message)
        return self

    def __repr__(self) -> str:
        return f"<terrace.Result {self.message or self.status.name}, {len(self.codes)} keys>"


def _entries(from_: _library.ResultStruct) -> list[Entry]:
    entries = ctypes.cast(from_.entries, ctypes.POINTER(_library.Entry))
    return [
        Entry(bytes(entry.key), ctypes.string_at(entry.name, entry.name_bytes), entry.bytes)
        for entry in (entries[i] for i in range(from_.entry_count))
    ]


class Operation:
    """Work in flight. It completes once, by its deadline. Take its result with wait(), with await,
    or with Client.poll()."""

    __slots__ = ("_client", "_held", "_waiters", "id", "result", "tag")

    def __init__(self, client: Client, id_: int, held: Held | None) -> None:
        self._client = client
        self._held = held
        self._waiters: list[asyncio.Future[Result]] = []
        self.id = id_
        self.result: Result | None = None  # set when done
        self.tag: Any = None  # the caller's

    @property
    def done(self) -> bool:
        """Whether the result was taken."""
        return self.result is not None

    def wait(self, timeout: float | None = None) -> Result:
        """Waits for at most `timeout` seconds; other threads run meanwhile. TimeoutError: not
        complete yet; the operation goes on."""
        return self._client._wait(self, timeout)

    def __await__(self) -> Generator[Any, None, Result]:
        return self._client._future(self).__await__()

    def cancel(self) -> None:
        """Requests an early end. The operation still completes once."""
        self._client._call("cancel", self.id)

    @property
    def layers_ready(self) -> int:
        """The number of layers of a fetch that are complete and verified for all keys."""
        ready: int = self._client._call("layers_ready", self.id)
        return ready

    @property
    def gathered(self) -> bool:
        """Whether the device has read the blocks of a save, so that the engine may change them."""
        return self.done or bool(self._client._call("blocks_gathered", self.id))

    def wait_layer(self, layer: int, timeout: float) -> None:
        """Returns when the layer is ready for every key. terrace.Error: a key is lost, or the time
        is over (DEADLINE_EXCEEDED)."""
        _library.check(self._client._call("wait_layer", self.id, layer, int(timeout * 1000)))

    def source_ready(self, object_: int, first: int, count: int) -> None:
        """Of a put with later=True: sections [first, first + count) of an object can be read."""
        _library.check(self._client._call("source_ready", self.id, object_, first, count))

    def _finish(self, result: Result) -> None:
        if self._held is not None:
            self._held.release()
            self._held = None
        self.result = result
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            with contextlib.suppress(RuntimeError):  # its event loop is closed
                waiter.get_loop().call_soon_threadsafe(_resolve, waiter, result)

    def __repr__(self) -> str:
        return f"<terrace.Operation {self.id}: {self.result or 'in flight'}>"


def _resolve(waiter: asyncio.Future[Result], result: Result) -> None:
    if not waiter.done():
        waiter.set_result(result)
