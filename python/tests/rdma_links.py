"""A full node at the ends of two RDMA cables, and their faults. For the virtual machine of
TERRACE_RDMA_VM with --devices 4, whose network these functions change."""

import contextlib
import pathlib
import subprocess

import pytest
import terrace
from support.metrics import scrape
from support.waiting import until
from terrace.local_node import LocalNode

NETWORK = pathlib.Path("/sys/class/net")
NODE_PORTS = ("rdma1", "rdma3")  # below its cards
# The ends of the first cable, the client's first: port, address, and the table with its route.
FIRST_CABLE = (("rdma0", "192.168.77.1", 100), ("rdma1", "192.168.77.2", 101))
OVER_RDMA = {"data_path": "rdma", "rdma_devices": "rxe0,rxe2"}
FAULTS = ("healthy", "a card fails", "a card is unroutable")
SILENT = "a card has a route that leads nowhere"
needs_two_cables = pytest.mark.skipif(
    not all((NETWORK / port).exists() for port in NODE_PORTS), reason="needs 4 devices for RDMA"
)


def metric(node, name, label='transport="rdma"'):
    return scrape(node.metrics_port).value(f"terrace_{name}{{{label}}}")


def _run(command):
    subprocess.run(command.split(), check=True)


def _sent_by_port():
    return [int((NETWORK / port / "statistics/tx_bytes").read_text()) for port in NODE_PORTS]


def _fill(node):
    with terrace.Client(node.endpoint, deadline=60) as client:
        files = client.namespace("filler", terrace.Fingerprint(model_id="files"))
        for number in range(40):
            files.put(files.raw_keys([b"%d" % number]), [bytes(1 << 20)]).wait().check()
    assert metric(node, "storage_evictions_total", 'tier="dram"') > 0


@contextlib.contextmanager
def links_with(fault):
    with contextlib.ExitStack() as stack:
        stack.callback(_restore_first_cable)
        if fault in ("a card is unroutable", SILENT):  # its port stays active
            for direction in ("from", "to"):
                _run(f"ip rule add pref 5 {direction} {FIRST_CABLE[0][1]} unreachable")
                stack.callback(_run, "ip rule del pref 5")
        if fault == "a card is unroutable":  # so that no queue pair can connect
            for port, _, _ in FIRST_CABLE:
                _run(f"ip neigh flush dev {port} nud permanent")
        options = ("--rdma", "true", "--rdma-devices", "rxe1,rxe3", "--dram-bytes", "32MiB")
        if fault == "a card fails":
            # A card sends 128 packets ahead. At 4 KiB each they queue for 1 s on the slowed cable,
            # and for 2 s after a retransmission, so the healthy path would count as dead.
            options += ("--rdma-mtu-bytes", "1024")
        node = stack.enter_context(LocalNode(*options, "--shm", "false", "--slab-bytes", "32MiB"))
        _fill(node)
        yield Links(node, fault, stack)


class Links:
    """Watches one load by layer: call before_load(), after_first_layer() and check_load()."""

    def __init__(self, node, fault, stack):
        self.node, self._fault, self._stack = node, fault, stack
        self._failed_in_flight = False

    def _failures(self):
        return metric(self.node, "transport_path_failures_total")

    def before_load(self):
        self._sent, self._by_port = metric(self.node, "transport_sent_bytes_total"), _sent_by_port()
        self._failures_before = self._failures()
        if self._fault == "a card fails":  # so that the load lasts until then
            for port in NODE_PORTS:
                _run(f"tc qdisc add dev {port} root netem rate 4mbit")
                self._stack.callback(_run, f"tc qdisc del dev {port} root")

    def after_first_layer(self, load, layers):
        if self._fault != "a card fails":
            return
        assert self._failures() == self._failures_before == 0
        _run(f"ip link set {NODE_PORTS[0]} down")
        until(lambda: self._failures() > 0, "the node counts a failed path")
        self._failed_in_flight = 0 < load.layers_ready < layers
        _run(f"tc qdisc change dev {NODE_PORTS[1]} root netem rate 10gbit")

    def check_load(self, size):
        assert metric(self.node, "transport_sent_bytes_total") - self._sent >= size > 0
        first, second = (now - was for now, was in zip(_sent_by_port(), self._by_port, strict=True))
        assert first + second >= size, "the bytes cross the cables"
        if self._fault == "healthy":
            assert min(first, second) > size / 8
            assert self._failures() == 0
        elif self._fault == "a card fails":
            assert self._failed_in_flight
            assert size / 64 < first < second
        else:
            assert first < size / 64


def _restore_first_cable():
    """A link that goes down loses its route and its neighbour."""
    for (port, address, table), (other, theirs, _) in (FIRST_CABLE, FIRST_CABLE[::-1]):
        hardware = (NETWORK / other / "address").read_text().strip()
        _run(f"ip link set {port} up")
        _run(f"ip neigh replace {theirs} dev {port} nud permanent lladdr {hardware}")
        _run(f"ip route replace {theirs} dev {port} src {address} table {table}")
    states = [pathlib.Path(f"/sys/class/infiniband/rxe{n}/ports/1/state") for n in (0, 1)]
    until(lambda: all("ACTIVE" in state.read_text() for state in states), "the cards are active")
