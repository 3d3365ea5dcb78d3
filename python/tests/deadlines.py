"""Bounds the delay that a failed node causes by counting operations and their deadlines. A clock
would also count the other programs of the machine. test_outages.py shows that an operation ends by
its deadline."""

import contextlib
import math
from dataclasses import dataclass
from unittest import mock

from terrace.operation import Connection, Operation

# Options of an adapter whose node answers: a busy machine must not turn a hit into a miss.
PATIENT = {"find_deadline": 30, "load_deadline": 30, "store_deadline": 30}
# ... and of one whose node is frozen. It can also miss while the node runs.
SHORT = {"find_deadline": 0.1, "load_deadline": 0.3, "store_deadline": 0.3}


@dataclass
class Started:
    call: str  # of the C interface, such as "lookup"
    arguments: tuple
    deadline: float  # seconds; infinite if the caller gave none
    operation: Operation
    blocked: bool = False  # a thread called wait()


@contextlib.contextmanager
def operations():
    """A list of the operations that this process starts meanwhile."""
    started, submit, wait = [], Connection._submit, Connection._wait

    def noting_submit(client, call, held, *arguments):
        operation = submit(client, call, held, *arguments)
        options = getattr(arguments[-1], "_obj", arguments[-1])  # behind ctypes.byref()
        started.append(Started(call, arguments, options.deadline_ms / 1000 or math.inf, operation))
        return operation

    def noting_wait(client, operation, timeout):
        for one in started:
            one.blocked |= one.operation is operation
        return wait(client, operation, timeout)

    with mock.patch.multiple(Connection, _submit=noting_submit, _wait=noting_wait):
        yield started


@contextlib.contextmanager
def waits_at_most(seconds):
    """The deadlines of all operations that start meanwhile add up to no more than this."""
    with operations() as started:
        yield
    deadlines = [(one.call, one.deadline) for one in started]
    assert sum(deadline for _, deadline in deadlines) <= seconds + 1e-9, deadlines


@contextlib.contextmanager
def never_blocks():
    """No thread waits for an operation that starts meanwhile."""
    with operations() as started:
        yield
    assert [one.call for one in started if one.blocked] == []
