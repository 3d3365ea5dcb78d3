"""A real link of a chosen speed to a node."""

import contextlib
import socket
import threading
import time

from support.ports import free_port
from terrace.local_node import LocalNode

_SLICE_SECONDS = 0.002
RELAY = "127.0.0.2"


class SlowLink:
    """A node behind a relay of TCP. All connections from the node share its rate.
    Unlike a tenant's limit it has no bursts, and it can change at any time."""

    def __init__(self, *options):
        # A client takes the data port from the node, and the host from its endpoint.
        data_port = free_port()
        self.node = LocalNode(*options, "--shm", "false", "--data-port", str(data_port))
        self.endpoint = f"{RELAY}:{self.node.control_port}"
        self.set_rate(1e12)
        self._lock, self._free_at, self._sockets = threading.Lock(), 0.0, []
        for port in (self.node.control_port, data_port):
            self._sockets.append(listener := socket.create_server((RELAY, port)))
            threading.Thread(target=self._accept, args=(listener, port), daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def kill(self):
        """Also drops the bytes that wait in the relay's sockets, which would outlive the node."""
        _close(*self._sockets)
        self.node.kill()

    def set_rate(self, bytes_per_second, inbound=False):
        """`inbound`: the rate holds for the connections to the node instead."""
        self._rate, self._inbound = bytes_per_second, inbound

    def _accept(self, listener, port):
        with contextlib.suppress(OSError):
            while True:
                client, _ = listener.accept()
                node = socket.socket()
                if node.connect_ex(("127.0.0.1", port)):
                    _close(client, node)
                    continue
                self._sockets += client, node
                for ends in (client, node, True), (node, client, False):
                    ends[1].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._relay, args=ends, daemon=True).start()

    def _relay(self, source, sink, inbound):
        with contextlib.suppress(OSError):
            while data := source.recv(self._slice_bytes() if inbound == self._inbound else 1 << 20):
                if inbound == self._inbound:
                    self._wait_for(len(data))
                sink.sendall(data)
        _close(source, sink)

    def _slice_bytes(self):
        return int(min(max(self._rate * _SLICE_SECONDS, 1024), 1 << 20))

    def _wait_for(self, size):
        with self._lock:  # a thread that wakes late catches up
            begin = max(self._free_at, time.perf_counter() - 4 * _SLICE_SECONDS)
            self._free_at = end = begin + size / self._rate
        time.sleep(max(0, end - time.perf_counter()))


def _close(*sockets):
    for each in sockets:
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
        each.close()
