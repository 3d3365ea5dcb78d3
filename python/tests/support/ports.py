"""TCP ports on the loopback address.

Another process can take a free port before the caller binds it. So give a server port 0 where it
can report its port, and use these functions only where it cannot.
"""

import contextlib
import random
import socket
from collections.abc import Iterator

LOOPBACK = "127.0.0.1"
PORTS_PER_ADDRESS = 5
# Below the ports that the kernel gives to other tests.
_FIRST_PORTS = range(10_000, 30_000)
_ATTEMPTS = 100
# Engines seed the module's own generator, so all their processes would draw the same ports.
_RANDOM = random.SystemRandom()


@contextlib.contextmanager
def _bound(port: int = 0) -> Iterator[int]:
    """Holds a port without listening on it, and yields its number. With 0 the kernel chooses."""
    with socket.socket() as holder:
        holder.bind((LOOPBACK, port))
        yield holder.getsockname()[1]


def free_ports(count: int) -> list[int]:
    """Returns a row of `count` ports that are free now, and that no bind to port 0 can take.

    Raises AssertionError if it finds no such row.
    """
    for _ in range(_ATTEMPTS):
        first = _RANDOM.choice(_FIRST_PORTS)
        with contextlib.suppress(OSError), contextlib.ExitStack() as held:
            return [held.enter_context(_bound(port)) for port in range(first, first + count)]
    raise AssertionError(f"no {count} free ports in a row")


def free_port() -> int:
    """Returns a port that is free now."""
    return free_ports(1)[0]


def free_addresses(count: int) -> list[str]:
    """Returns `count` addresses as "host:port". Each begins a row of PORTS_PER_ADDRESS free ports.

    `terrace cluster init` derives a host's other ports from its address. Raises AssertionError if
    it finds no such rows.
    """
    ports = free_ports(PORTS_PER_ADDRESS * count)
    return [f"{LOOPBACK}:{port}" for port in ports[::PORTS_PER_ADDRESS]]


@contextlib.contextmanager
def reserved_port() -> Iterator[int]:
    """Yields a port for a server that stops and starts again. No other test gets it meanwhile."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((LOOPBACK, 0))
        yield holder.getsockname()[1]


@contextlib.contextmanager
def closed_address() -> Iterator[str]:
    """Yields a "host:port" that refuses connections. No server can take the port meanwhile."""
    with _bound() as port:
        yield f"{LOOPBACK}:{port}"
