#!/usr/bin/env python3
"""Goal: a partition gives no wrong byte and no late call, and costs at most its share of the hits.
Method: six nodes, two controllers, etcd and a client run in network namespaces. The client starts
from one address and runs conversations all the time. The test silently drops the packets of one
part after the other, and sees in the servers' metrics that each fault took effect and ended.

Usage: partitions_test.py DIRECTORY_OF_PROGRAMS"""

import errno
import json
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import unittest

from network import Network, NotPermittedError
from support.metrics import scrape
from support.waiting import until
from turn import CONVERSATIONS, DEADLINE_S, Turn

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
HERE = pathlib.Path(__file__).resolve().parent
LIBRARY = os.environ.get("TERRACE_LIBRARY", str(PROGRAMS.parent / "libterrace.so"))
PYTHON = {
    "PATH": os.environ["PATH"],
    "PYTHONPATH": str(HERE.parents[1] / "python"),
    "PYTHONDONTWRITEBYTECODE": "1",
    "TERRACE_LIBRARY": LIBRARY,
}
NODES = [f"node-{number}" for number in range(6)]
CONTROLLERS = ["controller-0", "controller-1"]
HITS_MIN = 1 - 2 / len(NODES)
# The scheduler may wake the client's loop, and then Python, so much later on a busy machine.
SCHEDULER_S = 0.5
PATIENCE_S = 60


def hits_of(turns):
    return sum(turn.hit_tokens for turn in turns) / sum(turn.known_tokens for turn in turns)


class NetworkCase(unittest.TestCase):
    def make_network(self, hosts):
        scratch = tempfile.TemporaryDirectory(prefix="terrace-partitions-")
        self.addCleanup(scratch.cleanup)
        self.root = pathlib.Path(scratch.name)
        try:
            self.network = Network(hosts)
        except NotPermittedError as refusal:
            self.skipTest(f"needs root for network namespaces: {refusal}")
        self.addCleanup(self.network.close)

    def start(self, host, *command, **options):
        with (self.root / f"{host}.log").open("w") as log:
            return self.network.start(host, *command, stderr=log, **options)

    def start_server(self, host, program, *flags):
        command = [PROGRAMS / program, "--dev", "--listen-host", "0.0.0.0", *flags]
        return self.start(host, *command, stdout=subprocess.PIPE)

    def start_node(self, host, *flags):
        sizes = ["--dram-bytes", "256MiB", "--slab-bytes", "16MiB"]
        return self.start_server(host, "terraced", "--node-id", host, *sizes, *flags)

    def wait_until_ready(self, servers):
        for server in servers:
            self.assertIn("ready", server.stdout.readline(), self.logs())

    def logs(self):
        return "".join(
            f"\n{path.stem}: {line}"
            for path in sorted(self.root.glob("*.log"))
            for line in path.read_text().splitlines()[-6:]
        )


class SharedMemory(NetworkCase):
    def test_only_a_socket_with_a_path_reaches_another_network_namespace(self):
        """As an engine's pod and a node's pod on one machine."""
        self.make_network({"engine": ["data"], "path": ["data"], "abstract": ["data"]})
        with_path = self.start_node("path", "--shm-socket", self.root / "socket")
        self.wait_until_ready([with_path, self.start_node("abstract")])
        ask = "import terrace; print(terrace.Client(wait_for_node=True).nodes()[0].data_path)"
        for host, data_path in ("path", "shm"), ("abstract", "tcp"):
            variables = PYTHON | {"TERRACE_ENDPOINTS": self.network.address(host, "data")}
            engine = self.start(
                "engine", sys.executable, "-c", ask, env=variables, stdout=subprocess.PIPE
            )
            self.assertEqual(engine.stdout.readline().strip(), data_path, self.logs())


@unittest.skipUnless(shutil.which("etcd"), "no etcd: install it with tools/setup --etcd")
class Partitions(NetworkCase):
    def setUp(self):
        self.make_network(
            {"client": ["data"], "etcd": ["store"]}
            | {node: ["data", "control"] for node in NODES}
            | {controller: ["control", "store"] for controller in CONTROLLERS}
        )
        self.turns = []
        address = self.network.address
        etcd = f"http://{address('etcd', 'store')}:2379"
        urls = ["--listen-client-urls", etcd, "--advertise-client-urls", etcd]
        self.start("etcd", "etcd", "--data-dir", self.root / "etcd", *urls)
        store = ["--etcd", etcd, "--etcd-lease-s", "3"]
        servers = [
            self.start_server(
                host, "terrace-controller", *store, "--advertise", address(host, "control")
            )
            for host in CONTROLLERS
        ]
        join = ",".join(f"{address(host, 'control')}:7413" for host in CONTROLLERS)
        servers += [
            self.start_node(host, "--join", join, "--advertise", address(host, "data"))
            for host in NODES
        ]
        self.wait_until_ready(servers)
        self.wait_for(self.is_whole, "all nodes join")

    def start_client(self):
        path = self.root / "turns"
        with path.open("w") as output:
            first = self.network.address(NODES[0], "data")
            command = [sys.executable, HERE / "conversations.py", first]
            self.client = self.start("client", *command, env=PYTHON, stdout=output)
        self.output = self.enterContext(path.open("rb"))

    def read_turns(self):
        """Returns how many turns the client has taken."""
        self.assertIsNone(self.client.poll(), self.logs())
        while (line := self.output.readline()).endswith(b"\n"):
            self.turns.append(Turn(**json.loads(line)))
        self.output.seek(-len(line), os.SEEK_CUR)
        return len(self.turns)

    def metric(self, host, name):
        """The sum of the series that `name` selects. It reads them on the host itself."""
        with self.network.on(host):
            return scrape(7412 if host in NODES else 7414, seconds=30).total(name)

    def leaders(self):
        return [host for host in CONTROLLERS if self.metric(host, "terrace_controller_leads")]

    def members(self, controller, state):
        return self.metric(controller, f'terrace_controller_members{{state="{state}"}}')

    def is_whole(self):
        """One controller leads, all nodes are up, and all have its cluster view."""
        leaders = self.leaders()
        if len(leaders) != 1 or self.members(leaders[0], "up") != len(NODES):
            return False
        epoch = self.metric(leaders[0], "terrace_controller_cluster_epoch")
        return all(
            self.metric(node, "terrace_cluster_epoch") == epoch
            and not self.metric(node, "terrace_cluster_controller_silent")
            for node in NODES
        )

    def wait_for(self, condition, what):
        def errors_and_logs():
            errors = {error for turn in self.turns[-CONVERSATIONS:] for error in turn.errors}
            return f"{errors}{self.logs()}"

        until(condition, what, PATIENCE_S, pause=0.25, details=errors_and_logs)

    def wait_for_growth(self, host, name):
        before = self.metric(host, name)
        self.wait_for(lambda: self.metric(host, name) > before, f"{name} of {host} grows")

    def wait_for_all_hits(self):
        """Waits for a whole round of turns that begins from now on and misses nothing."""
        first = self.read_turns() + 1

        def all_hit():
            return (
                self.read_turns() >= first + CONVERSATIONS
                and hits_of(self.turns[-CONVERSATIONS:]) == 1
            )

        self.wait_for(all_hit, "a round of turns hits all that was stored")

    def cut_the_first_node(self):
        """It is the only one whose address the client was given."""
        [leader], first = self.leaders(), self.read_turns()
        with self.network.cut(NODES[0]):
            self.wait_for(lambda: self.members(leader, "suspect") == 1, "the node is suspect")
            stored = self.metric(NODES[0], "terrace_server_put_bytes_total")
            self.wait_for_all_hits()
            self.assertEqual(self.metric(NODES[0], "terrace_server_put_bytes_total"), stored)
            self.assertLess(hits_of(self.turns[first:]), 1, "the node had no conversation")
        self.wait_for_growth(NODES[0], "terrace_server_put_bytes_total")

    def cut_a_node_from_the_controllers(self):
        [leader] = self.leaders()
        with self.network.cut(NODES[1], "control"):
            self.wait_for(lambda: self.members(leader, "suspect") == 1, "the node is suspect")
            self.wait_for_growth(NODES[1], "terrace_cluster_heartbeat_failures_total")
            self.wait_for_growth(NODES[1], "terrace_server_lookup_keys_total")
            self.wait_for_all_hits()
        self.wait_for(self.is_whole, "the node is up again")
        self.wait_for_growth(NODES[1], "terrace_server_put_bytes_total")

    def cut_the_leader(self):
        [leader] = self.leaders()
        epoch = self.metric(leader, "terrace_controller_cluster_epoch")
        with self.network.cut(leader):
            self.wait_for(lambda: self.leaders() not in ([], [leader]), "the other one leads")
            self.wait_for(self.is_whole, "the nodes follow the new leader")
            self.assertGreaterEqual(self.metric(NODES[0], "terrace_cluster_epoch"), epoch)
            self.wait_for_all_hits()

    def cut_etcd(self):
        with self.network.cut("etcd"):
            for controller in CONTROLLERS:
                self.wait_for_growth(controller, "terrace_controller_store_failures_total")
            self.wait_for(lambda: not self.leaders(), "the leader's lease ends")
            self.wait_for_all_hits()

    def controller_calls(self):
        return sum(self.metric(host, "terrace_controller_calls_total") for host in CONTROLLERS)

    def check_turns(self, name, first):
        turns = self.turns[first:]
        rounds = range(len(turns) - CONVERSATIONS + 1)
        hits = min(hits_of(turns[at : at + CONVERSATIONS]) for at in rounds)
        slowest = max(seconds for turn in turns for seconds in turn.call_seconds)
        print(f"{name}: {len(turns)} turns, worst round {hits:.1%}, slowest call {slowest:.3f} s")
        self.assertEqual(sum(turn.wrong_blocks for turn in turns), 0, name)
        self.assertLessEqual(slowest, DEADLINE_S + SCHEDULER_S, name)
        self.assertGreaterEqual(hits, HITS_MIN, name)

    def test_a_client_goes_on_through_each_partition(self):
        with self.network.on("client"), socket.socket() as probe:
            controller = self.network.address(CONTROLLERS[0], "control")
            self.assertEqual(probe.connect_ex((controller, 7413)), errno.ENETUNREACH)
        begin, calls_before = time.monotonic(), self.controller_calls()
        self.start_client()
        self.wait_for_all_hits()
        for partition in (
            self.cut_the_first_node,
            self.cut_a_node_from_the_controllers,
            self.cut_the_leader,
            self.cut_etcd,
        ):
            first = self.read_turns()
            partition()
            self.wait_for(self.is_whole, f"the cluster is whole after {partition.__name__}")
            self.wait_for_all_hits()
            self.check_turns(partition.__name__, first)
        self.assertEqual(sum(turn.wrong_blocks for turn in self.turns), 0)

        # Each node asks each controller at most once a second, whatever the client does.
        calls = self.controller_calls() - calls_before
        calls_max = len(NODES) * len(CONTROLLERS) * (time.monotonic() - begin)
        requests = sum(len(turn.call_seconds) for turn in self.turns)
        print(f"{requests} calls of the client, {calls:.0f} calls to the controllers")
        self.assertTrue(0 < calls <= calls_max < requests, (calls, calls_max, requests))


if __name__ == "__main__":
    unittest.main()
