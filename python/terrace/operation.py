"""Operations in flight, their results, and the connection that completes them."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import ctypes
import itertools
import os
import threading
import time
from array import array
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from typing import Any, NewType

from terrace import _abi
from terrace._library import LIBRARY, check
from terrace.buffers import Held
from terrace.errors import Error, Status

TIERS = ("hbm", "dram", "nvme", "shared")
# By a mask of tiers, in which bit t stands for TIERS[t]: their names, fastest first.
TIERS_OF_MASK = [
    tuple(name for bit, name in enumerate(TIERS) if mask >> bit & 1) for mask in range(256)
]
_TAKEN_AT_ONCE = 64  # completions
# A blocked call ends after this time to let Python handle signals such as Ctrl-C.
_WAIT_SLICE_MS = 200

# Where a lookup found a prompt, and where its new blocks belong. Opaque, and valid in other
# processes too. An outdated place costs time, never a wrong byte.
Place = NewType("Place", bytes)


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

    def __init__(self, from_: _abi.Result) -> None:
        self.status = Status(from_.code)  # the first error; NOT_FOUND only if there was no other
        self.message = from_.message.decode(errors="replace")
        self.codes = array("i")  # a Status for each key
        if from_.codes:
            self.codes.frombytes(ctypes.string_at(from_.codes, 4 * from_.count))
        infos = from_.infos
        self.packed_infos = (
            ctypes.string_at(infos, _abi.KEY_INFO.size * from_.count) if infos else b""
        )
        self.longest: int = from_.longest  # match: chunks of the longest prefix
        # match: [i] != 0: i + 1 chunks can be restored
        self.restorable = ctypes.string_at(from_.restorable, from_.chunks) if from_.chunks else b""
        # lookup_prompt: [i] != 0: the prompt's run i is stored as a run
        self.runs = ctypes.string_at(from_.runs, from_.run_count) if from_.run_count else b""
        self.lease: int = from_.lease
        self.entries = _entries(from_)
        self.cursor: str = from_.cursor.decode()  # list: empty only at the end
        self.bytes: int = from_.bytes  # delivered and verified, or stored
        self.tier_bytes = dict(zip(TIERS, from_.tier_bytes, strict=True))
        self.elapsed: float = from_.elapsed_ns / 1e9  # seconds
        place = bytes(from_.place)
        self.place = Place(place) if any(place) else None  # lookup, match, lookup_prompt
        # lookup_prompt, if it is counted. Not None: the prompt's node asks for Namespace.claim().
        stamp = from_.claim_stamp
        self.claim_stamp: int | None = ctypes.c_uint64.from_address(stamp).value if stamp else None

    @property
    def ok(self) -> bool:
        return self.status is Status.OK

    @property
    def infos(self) -> list[KeyInfo]:
        """lookup and match: one for each key."""
        return [
            KeyInfo(
                Status(code),
                TIERS_OF_MASK[tiers],
                size,
                load_us / 1e6,
            )
            for code, tiers, size, load_us in _abi.KEY_INFO.iter_unpack(self.packed_infos)
        ]

    @property
    def tier_masks(self) -> bytes:
        """The tiers of `infos`, much faster: for each key an index of TIERS_OF_MASK."""
        return self.packed_infos[4 :: _abi.KEY_INFO.size]

    def first(self, count: int) -> Result:
        """The result of a lookup with only its first keys, such as those of a prompt's first part
        for Namespace.estimate()."""
        return self.part(0, count)

    def part(self, begin: int, end: int) -> Result:
        """The result of a lookup with only the keys [begin, end)."""
        part = copy.copy(self)
        part.codes = self.codes[begin:end]
        part.packed_infos = self.packed_infos[begin * _abi.KEY_INFO.size : end * _abi.KEY_INFO.size]
        return part

    def without(self, missing: Sequence[int]) -> Result:
        """The result of a lookup, as if it had not found key i where missing[i] is not 0."""
        result, infos = self.part(0, len(self.codes)), bytearray(self.packed_infos)
        for i in itertools.compress(range(len(result.codes)), missing):
            result.codes[i] = Status.NOT_FOUND
            _abi.KEY_INFO.pack_into(infos, i * _abi.KEY_INFO.size, Status.NOT_FOUND, 0, 0, 0)
        result.packed_infos = bytes(infos)
        return result

    def check(self) -> Result:
        """Returns the result, or raises its error."""
        if not self.ok:
            raise Error(self.status, self.message)
        return self

    def __repr__(self) -> str:
        return f"<terrace.Result {self.message or self.status.name}, {len(self.codes)} keys>"


def _entries(from_: _abi.Result) -> list[Entry]:
    entries = from_.entries
    return [
        Entry(bytes(entry.key), ctypes.string_at(entry.name, entry.name_bytes), entry.bytes)
        for entry in (entries[i] for i in range(from_.entry_count))
    ]


class Operation:
    """Work in flight. It completes once, by its deadline. Take its result with wait(), with await,
    or with Client.poll()."""

    __slots__ = ("_client", "_held", "_waiters", "id", "result", "tag")

    def __init__(self, client: Connection, id_: int, held: Held | None) -> None:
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
        check(self._client._call("wait_layer", self.id, layer, int(timeout * 1000)))

    def source_ready(self, object_: int, first: int, count: int) -> None:
        """Of a put with later=True: sections [first, first + count) of an object can be read."""
        check(self._client._call("source_ready", self.id, object_, first, count))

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


class Connection:
    """The base of Client, and all that namespaces and operations need of it: calls into the
    library, and the operations in flight. Thread-safe."""

    def __init__(self) -> None:
        self._handle = ctypes.c_void_p()
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._taken = threading.Condition(self._lock)
        self._operations: dict[int, Operation] = {}  # in flight; guarded by _lock
        self._readers: dict[asyncio.AbstractEventLoop, int] = {}  # awaited operations
        self._results = (ctypes.POINTER(_abi.Result) * _TAKEN_AT_ONCE)()

    def fileno(self) -> int:
        """A descriptor that is readable while results wait for poll(). The client owns it."""
        fd: int = self._call("event_fd")
        return fd

    def poll(self) -> list[Operation]:
        """Takes the results that are there, and returns their operations. Never blocks."""
        finished: list[Operation] = []
        self._check_process()
        with self._lock:
            while True:
                count = self._call("drain", self._results, _TAKEN_AT_ONCE)
                taken = [self._take(result) for result in self._results[:count]]
                finished.extend(operation for operation in taken if operation is not None)
                if count < _TAKEN_AT_ONCE:
                    return finished

    def _check_process(self) -> None:
        """Before _lock, which a fork may have copied in its locked state."""
        if os.getpid() != self._pid:
            raise Error(
                Status.FAILED_PRECONDITION,
                f"this client belongs to process {self._pid}: fork before the first client opens",
            )

    def _call(self, name: str, *arguments: Any) -> Any:
        self._check_process()
        return getattr(LIBRARY, f"terrace_{name}")(self._handle, *arguments)

    def _submit(self, name: str, held: Held | None, *arguments: Any) -> Operation:
        """Starts an operation that borrows what `held` has."""
        id_ = ctypes.c_uint64()
        self._check_process()
        with self._lock:  # so that no other thread takes the result of an unknown operation
            if held is not None:
                held.borrowed = True  # before the call: Ctrl-C may interrupt what follows it
            code = self._call(name, *arguments, ctypes.byref(id_))
            if code != Status.OK and held is not None:
                held.borrowed = False
            check(code)
            operation = Operation(self, id_.value, held)
            self._operations[operation.id] = operation
        return operation

    def _take(self, from_: Any) -> Operation | None:
        """Completes the operation of a C result, which it frees. Under _lock. None: Ctrl-C has
        interrupted the call that started it."""
        operation = self._operations.pop(from_.contents.op, None)
        if operation is not None:
            operation._finish(Result(from_.contents))
        LIBRARY.terrace_result_free(from_)
        self._taken.notify_all()
        return operation

    def _wait(self, operation: Operation, timeout: float | None) -> Result:
        end = None if timeout is None else time.monotonic() + timeout
        while operation.result is None:
            left = _WAIT_SLICE_MS
            if end is not None:
                left = min(left, max(0, round((end - time.monotonic()) * 1000)))
            result = ctypes.POINTER(_abi.Result)()
            try:
                code = self._call("wait", operation.id, left, ctypes.byref(result))
            finally:  # also if Ctrl-C came meanwhile
                if result:
                    with self._lock:
                        self._take(result)
            if code == Status.NOT_FOUND:  # another thread takes it
                with self._lock:
                    self._taken.wait_for(lambda: operation.done, _WAIT_SLICE_MS / 1000)
            elif code != Status.DEADLINE_EXCEEDED:  # which is `left`, not the operation's own
                check(code)
            if operation.result is None and end is not None and time.monotonic() >= end:
                raise TimeoutError(f"operation {operation.id} is not complete after {timeout} s")
        return operation.result

    def _future(self, operation: Operation) -> asyncio.Future[Result]:
        """Completes when the operation does. Meanwhile the event loop polls this client."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Result] = loop.create_future()
        self._check_process()
        with self._lock:
            if operation.result is not None:
                future.set_result(operation.result)
                return future
            operation._waiters.append(future)
        if not self._readers.get(loop):
            loop.add_reader(self.fileno(), self.poll)
        self._readers[loop] = self._readers.get(loop, 0) + 1
        future.add_done_callback(self._end_future)
        return future

    def _end_future(self, future: asyncio.Future[Result]) -> None:
        loop = future.get_loop()
        self._readers[loop] -= 1
        if self._readers[loop] == 0:
            del self._readers[loop]
            loop.remove_reader(self.fileno())


def _resolve(waiter: asyncio.Future[Result], result: Result) -> None:
    if not waiter.done():
        waiter.set_result(result)
