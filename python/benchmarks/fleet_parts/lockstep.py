"""Runs a part of the simulation in a forked process, because SGLang's state is global.

Only one of the processes runs at a time. The parent has the events and the links. It calls the
child, which answers with what it wants of them when it next waits.
"""

from __future__ import annotations

import ctypes
import functools
import itertools
import multiprocessing
import os
import signal
import traceback
from collections.abc import Callable, Mapping, Sequence
from multiprocessing.connection import Connection
from typing import Any

import bench_report

from fleet_parts.events import Callback, Events
from fleet_parts.links import HostLinks, Link, Transfer

_Message = tuple[Any, ...]  # the name of a handler, and its arguments
_PR_SET_PDEATHSIG = 1


class Parent:
    """In the child. It stands for the parent's Events."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.now = 0.0
        self.handlers: dict[str, Callable[..., None]] = {"run": self._run}
        self._messages: list[_Message] = []
        self._callbacks: dict[int, Callback] = {}
        self._numbers = itertools.count()

    def tell(self, *message: Any) -> None:
        self._messages.append(message)

    def at(self, time: float, callback: Callback) -> None:
        self.tell("at", time, self.keep(callback))

    def keep(self, callback: Callback) -> int:
        """Returns the number by which the parent runs it once."""
        number = next(self._numbers)
        self._callbacks[number] = callback
        return number

    def run_until(self, is_over: Callable[[], bool]) -> None:
        while not is_over():
            self._connection.send(self._messages)
            self._messages = []
            self.now, name, *arguments = self._connection.recv()
            self.handlers[name](*arguments)

    def share(self, links: Sequence[HostLinks]) -> None:
        """Replaces this process's copies of the links by the parent's."""
        for host, own in enumerate(links):
            for name in vars(own):
                setattr(own, name, _ParentsLink(self, host, name))

    def _run(self, number: int) -> None:
        self._callbacks.pop(number)()


class _ParentsLink:
    def __init__(self, parent: Parent, host: int, name: str) -> None:
        self._parent = parent
        self._place = host, name
        self._numbers: dict[Transfer, int] = {}

    def add(self, transfer: Transfer | None, size: float) -> None:
        number = None
        if transfer is not None:
            number = self._parent.keep(functools.partial(self._end, transfer))
            self._numbers[transfer] = number
        self._parent.tell("add", *self._place, number, size)

    def remove(self, transfer: Transfer) -> float:
        """The child does not learn what was left."""
        self._parent.tell("remove", self._numbers[transfer])
        return 0

    def _end(self, transfer: Transfer) -> None:
        del self._numbers[transfer]
        transfer.leave(self)


class Child:
    """In the parent. The child ends with it."""

    def __init__(
        self,
        events: Events,
        links: Sequence[HostLinks],
        main: Callable[[Parent], None],
        handlers: Mapping[str, Callable[..., None]],
    ) -> None:
        """Returns when main() first waits. `handlers` take what the child tells."""
        self._events = events
        self._links = links
        self._handlers = {"at": self._at, "add": self._add, "remove": self._remove, **handlers}
        self._transfers: dict[int, Transfer] = {}
        self._connection, childs = multiprocessing.Pipe()
        self.pid = os.fork()
        if self.pid == 0:
            _run_child(main, childs)
        childs.close()
        self._take_answer()

    def call(self, *message: Any) -> None:
        """Raises Unmeasurable if the child has failed."""
        self._connection.send((self._events.now, *message))
        self._take_answer()

    def kill(self) -> None:
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)

    def _take_answer(self) -> None:
        try:
            messages = self._connection.recv()
        except EOFError:
            raise bench_report.Unmeasurable("an engine has failed; see above") from None
        for name, *arguments in messages:
            self._handlers[name](*arguments)

    def _at(self, time: float, number: int) -> None:
        self._events.at(time, functools.partial(self.call, "run", number))

    def _add(self, host: int, name: str, number: int | None, size: float) -> None:
        link: Link = getattr(self._links[host], name)
        if number is None:
            link.add(None, size)
        else:
            self._transfers[number] = Transfer({link: size}, functools.partial(self._end, number))

    def _end(self, number: int) -> None:
        del self._transfers[number]
        self.call("run", number)

    def _remove(self, number: int) -> None:
        self._transfers.pop(number).cancel()


def _run_child(main: Callable[[Parent], None], connection: Connection) -> None:
    try:
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        main(Parent(connection))
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)
