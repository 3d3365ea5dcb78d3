#!/usr/bin/env python3
"""Goal: a request's work does not grow with the fleet, and `cluster status` names a bad host.
Method: real nodes and engines run on hosts in network namespaces. The tests count lookups and
connections, and make links slow or drop their packets.

Usage: fleet_test.py DIRECTORY_OF_PROGRAMS"""

import itertools
import pathlib
import resource
import sys
import tempfile
import time
import unittest

from fleet_lab import BRIDGE, FleetLab
from network import NotPermittedError
from support.waiting import step_until, until

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
NAMED_WITHIN_S = 60
WELL_WITHIN_S = 90
LOOKUPS = 'terrace_server_operations_total{op="lookup"}'
ROUND_TRIP_S = 0.2  # far longer than any work of a lookup
ASK_ALL_NODES_MAX = 16
MODELS = "dense", "window", "long-window", "state"
KINDS_OF_ENGINES = *({"model": model} for model in MODELS), {"is_rank": True}
NUMBERS = itertools.count()


def conversations(count):
    return list(itertools.islice(NUMBERS, count))


class FleetCase(unittest.TestCase):
    def start_fleet(self, count, *node_options, **hosts):
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(prefix="terrace-")))
        self.nodes = [f"node-{number}" for number in range(count)]
        try:
            self.lab = FleetLab(PROGRAMS, folder, self.nodes, **hosts)
        except NotPermittedError as refusal:
            self.skipTest(f"needs root for network namespaces: {refusal}")
        self.addCleanup(self.lab.close)
        self.lab.start_cluster(*node_options)

    def connected_engine(self, host, **options):
        engine = self.lab.engine(host, **options)
        until(lambda: engine.call("sessions") == len(self.nodes), "the engine has all sessions")
        return engine

    def lookups_on(self, nodes):
        return sum(self.lab.metrics(node).total(LOOKUPS) for node in nodes)


class Lookups(FleetCase):
    def test_a_next_turn_asks_only_its_home(self):
        self.start_fleet(4)
        chats = conversations(8)
        first, second = (self.connected_engine(host) for host in self.nodes[:2])
        first.call("requests", chats, 18)
        self.assertEqual(second.call("requests", chats, 23), [18] * 8)
        before = self.lookups_on(self.nodes[2:])
        self.assertGreater(before, 0)
        for engine, stored, blocks in (first, 23, 30), (second, 30, 31), (first, 31, 48):
            self.assertEqual(engine.call("requests", chats, blocks), [stored] * 8)
        for _ in range(2):  # as requests that end before they save
            self.assertEqual(first.call("requests", chats, 60, store=False), [48] * 8)
        self.assertEqual(self.lookups_on(self.nodes[2:]), before)

    def test_a_conversation_that_has_moved_is_found_on_its_new_home(self):
        self.start_fleet(3)
        first, second = (self.connected_engine(host) for host in self.nodes[:2])
        chats = conversations(4)
        first.call("requests", chats, 10)
        second.call("requests", chats, 70)  # so little is stored that they begin anew
        self.assertEqual(first.call("requests", chats, 30, store=False), [28] * 4)
        self.assertEqual(first.call("requests", chats, 75), [70] * 4)

    def test_the_windows_of_a_turn_that_is_shorter_than_a_run_are_found_on_another_host(self):
        self.start_fleet(4, other_hosts=["far"])
        engine, chats = self.connected_engine("far", model="window"), conversations(8)
        engine.call("requests", chats, 3)
        self.assertEqual(engine.call("requests", chats, 6), [3] * 8)

    def test_no_request_and_no_comparison_connects_in_a_large_fleet(self):
        self.start_fleet(96, "--policy", "lru")
        host, other = self.nodes[0], self.nodes[1]
        engine, second = (self.lab.engine(each, io_threads=8) for each in (host, other))
        for each in engine, second:
            until(lambda each=each: each.call("members") == 96, "the engine knows all nodes")
        engine.call("requests", conversations(100), 18)
        before, chats = self.lab.connections_opened(host), conversations(100)
        engine.call("requests", chats, 18)
        self.assertLess(self.lab.connections_opened(host) - before, 10)
        self.assertLessEqual(engine.call("sessions"), 33)
        self.assertEqual(second.call("requests", chats, 25), [18] * 100)

        before = self.lab.connections_opened(host)
        second.call("compare_identities", "float16")
        engine.call("compare_identities", "bfloat16")
        logs = [self.lab.folder / f"{each}.log" for each in (host, other)]
        until(lambda: any("differ: dtype" in log.read_text() for log in logs), "one has compared")
        self.assertLessEqual(self.lab.connections_opened(host) - before, 10)


class RoundTrips(FleetCase):
    def start_engines(self, nodes, **options):
        options |= {"shards": 8, "block_bytes": 64}
        engines = [self.lab.engine(host, **options) for host in self.nodes[:2]]
        for each in engines:
            until(lambda each=each: each.call("members") == nodes, "the engine knows all nodes")
        # Both then have sessions with the keepers of hints, and the first with the other host.
        chats = conversations(100)
        engines[1].call("requests", chats, 9)
        engines[0].call("requests", chats, 9)
        return engines

    def round_trips(self, engine, chat, blocks, stored):
        self.wire.round_trip_seconds = ROUND_TRIP_S
        found, seconds = engine.call("timed_lookup", chat, blocks)
        self.wire.round_trip_seconds = 0
        self.assertEqual(found, stored)
        return int(seconds / ROUND_TRIP_S)

    def count_round_trips(self, nodes):
        """The link of the first engine's host is slow."""
        options = "--policy", "lru", "--weight", "1"
        self.start_fleet(nodes, *options, wired=["node-0"], roomy=["node-0", "node-1"])
        self.wire = self.lab.network.wires["node-0"]
        for kind in KINDS_OF_ENGINES:
            here, there = self.start_engines(nodes, **kind)
            with self.subTest(**kind):
                self.check_conversations(here, there)
                self.check_system_prompt(here)
                self.check_conversations_shorter_than_a_run(here, there)
                self.check_short_turns_behind_a_system_prompt(here, there)
                self.check_evicted_conversation(here, there)
            for engine in here, there:
                engine.process.kill()

    def check_system_prompt(self, here):
        *earlier, new = (-1 - each for each in conversations(10))
        (*_, shared) = here.call("requests", earlier, 66)
        self.assertGreaterEqual(shared, 20)
        self.assertLessEqual(self.round_trips(here, new, 66, shared), 2)
        self.assertEqual(self.round_trips(here, earlier[-1], 80, 66), 0)

    def check_conversations_shorter_than_a_run(self, here, there):
        own, other = conversations(2)
        here.call("requests", [own], 3)
        there.call("requests", [other], 3)
        self.assertEqual(self.round_trips(here, own, 6, 3), 0)
        self.assertLessEqual(self.round_trips(here, other, 6, 3), 2)
        for blocks in 7, 40:
            self.assertEqual(self.round_trips(here, other, blocks, 3), 1)
        there.call("requests", [own], 30)  # so little is stored that it begins anew
        self.assertLessEqual(self.round_trips(here, own, 34, 30), 2)

    def check_short_turns_behind_a_system_prompt(self, here, there):
        """They end within the run in which the system prompt of 22 blocks ends."""
        *earlier, own, new, other, repeated = (-1 - each for each in conversations(10))
        there.call("requests", [*earlier, other, repeated], 23)
        (*_, shared) = here.call("requests", [*earlier[:3], own], 23)
        until(lambda: not here.call("is_copying"), "the local node has the system prompt's end")
        self.assertLessEqual(self.round_trips(here, new, 30, shared), 2)
        has_hints = len(self.nodes) > ASK_ALL_NODES_MAX
        self.assertLessEqual(self.round_trips(here, own, 30, 23), 1 if has_hints else 0)
        if has_hints:  # none leads to the few blocks on the other host
            return
        for chat, blocks in (other, 30), (repeated, 23):
            self.assertLessEqual(self.round_trips(here, chat, blocks, 23), 2)
            self.assertEqual(self.round_trips(here, chat, blocks, 23), 1)

    def check_evicted_conversation(self, here, there):
        chat, new = (-1 - each for each in conversations(2))
        there.call("requests", [chat], 60)
        self.assertEqual(here.call("requests", [chat], 66), [60])
        there.call("erase", chat, list(range(22, 66)))
        (shared,) = here.call("requests", [new], 80, store=False)
        self.assertLessEqual(self.round_trips(here, chat, 80, shared), 2)

        (chat,) = conversations(1)
        there.call("requests", [chat], 40)
        self.assertEqual(here.call("requests", [chat], 42), [40])
        there.call("erase", chat, list(range(42)))
        self.assertLessEqual(self.round_trips(here, chat, 50, 0), 2)

    def check_conversations(self, here, there):
        (in_last_run,) = conversations(1)
        there.call("requests", [in_last_run], 65)
        self.assertLessEqual(self.round_trips(here, in_last_run, 67, 65), 2)
        for blocks in 66, 642:
            new, own, other = conversations(3)
            stored = blocks - 16
            here.call("requests", [own], stored)
            there.call("requests", [other], stored)
            with self.subTest(blocks=blocks):
                self.assertLessEqual(self.round_trips(here, new, blocks, 0), 2)
                self.assertEqual(self.round_trips(here, own, blocks, stored), 0)
                self.assertLessEqual(self.round_trips(here, other, blocks, stored), 2)
                there.call("requests", [other], blocks + 8)
                self.assertEqual(self.round_trips(here, other, blocks + 40, blocks + 8), 1)

    def test_keepers_of_hints_that_have_the_system_prompt_add_no_round_trip(self):
        self.start_fleet(20, "--policy", "lru", wired=["node-0"])
        self.wire = self.lab.network.wires["node-0"]
        engines = [self.connected_engine(host, model="window") for host in self.nodes]
        for engine in engines + engines:
            engine.call("requests", [-1 - each for each in conversations(2)], 66)
        for there in engines[1:5]:
            (chat,) = (-1 - each for each in conversations(1))
            there.call("requests", [chat], 66)
            self.assertLessEqual(self.round_trips(engines[0], chat, 80, 66), 2)

    def test_with_4_nodes(self):
        self.count_round_trips(4)

    def test_with_32_nodes(self):
        self.count_round_trips(32)

    def test_with_96_nodes(self):
        self.count_round_trips(96)


class Sessions(FleetCase):
    def test_idle_clients_do_not_lock_out_the_engine_of_a_host(self):
        self.start_fleet(2, "--sessions-max", "4", other_hosts=["far"])
        idle = [self.connected_engine("far") for _ in range(4)]
        full = self.nodes[1]
        own = self.lab.engine(full, endpoints=self.lab.address(full), follow_cluster=False)
        chats = conversations(4)
        own.call("requests", chats, 10)
        self.assertEqual(own.call("requests", chats, 10), [10] * 4)
        until(lambda: sum(each.call("sessions") for each in idle) == 7, "one client has left")
        # The client that has left returns only when it needs the node.
        time.sleep(2)
        metrics = self.lab.metrics(full)
        self.assertEqual(metrics.total("terrace_server_sessions_displaced_total"), 1)
        self.assertEqual(metrics.total("terrace_server_sessions_refused_total"), 0)
        left = next(each for each in idle if each.call("sessions") == 1)
        until(lambda: left.call("requests", chats, 10, store=False) == [10] * 4, "it is back")

    def test_an_engine_that_is_refused_at_its_start_gets_its_cache_later(self):
        self.start_fleet(1, "--sessions-max", "1", other_hosts=["far"])
        (node,) = self.nodes
        own, late = self.connected_engine(node), self.lab.engine("far")
        self.assertEqual(late.call("sessions"), 0)
        chats = conversations(2)
        own.call("requests", chats, 10)
        time.sleep(4)
        refusals = self.lab.metrics(node).total("terrace_server_sessions_refused_total")
        self.assertIn(refusals, range(1, 8))
        own.process.kill()
        until(lambda: late.call("sessions") == 1, "the engine has a session")
        self.assertEqual(late.call("requests", chats, 10), [10] * 2)


class Status(FleetCase):
    def faults_during(self, work):
        """Returns the first diagnosis that lasts, after it has checked that there is no other."""

        def status():
            return self.lab.terrace("cluster", "status")

        step_until(lambda: status()["link_faults"], work, "it has a fault", NAMED_WITHIN_S)
        for _ in range(3):
            work()
            time.sleep(1)
        said = status()
        self.assertEqual(len(said["problems"]), len(said["link_faults"]), said["problems"])
        return said["link_faults"]

    def await_well(self):
        until(lambda: not self.lab.problems(), "all is well", WELL_WITHIN_S, pause=1)

    def test_names_a_host_that_reaches_one_node_of_four(self):
        self.start_fleet(4, other_hosts=["good", "bad"])
        engines = [self.connected_engine(host, node_patience=0.2) for host in ("good", "bad")]

        def work():
            for engine in engines:
                engine.call("requests", conversations(1), 10)

        with self.lab.network.block("bad", self.nodes[1:], BRIDGE):
            faults = self.faults_during(work)
        self.assertEqual(
            faults, [{"kind": "no_session", "hosts": ["bad"], "nodes": self.nodes[1:]}]
        )
        self.await_well()

    def test_names_a_distant_node_and_then_a_distant_host(self):
        hosts = ["one", "other"]
        self.start_fleet(4, other_hosts=hosts, wired=["node-3", "other"])
        engines = [self.connected_engine(host, node_patience=0.04) for host in hosts]

        def work():
            for engine in engines:
                engine.call("requests", conversations(4), 10, store=False)

        for distant, ends in (
            ("node-3", {"hosts": hosts, "nodes": ["node-3"]}),
            ("other", {"hosts": ["other"], "nodes": self.nodes}),
        ):
            self.lab.network.wires[distant].round_trip_seconds = 0.03
            self.assertEqual(self.faults_during(work), [{"kind": "slow_lookups"} | ends])
            self.lab.network.wires[distant].round_trip_seconds = 0
            step_until(lambda: not self.lab.problems(), work, "all is well", WELL_WITHIN_S)

    def test_names_a_host_that_drops_large_frames_and_is_well_after_it_has_left(self):
        self.start_fleet(4, other_hosts=["bad"], wired=["bad"])
        engine = self.connected_engine("bad", deadline=0.5, block_bytes=4096, shards=1)
        chats = conversations(32)
        until(lambda: engine.call("requests", chats, 4) == [4] * 32, "all prompts are stored")
        self.lab.network.wires["bad"].frame_bytes_max = 1000
        engine.call("requests", chats, 4, store=False)
        engine.process.kill()
        said = self.lab.terrace("cluster", "status")
        self.assertTrue(said["problems"])
        for problem in said["problems"]:
            self.assertRegex(problem, f"^host ({self.lab.address('bad')}|bad) has ")
        self.await_well()

    def test_a_node_that_can_open_no_data_connections_is_not_ready(self):
        self.start_fleet(1)
        said = self.lab.terrace("node", "ready", "--wait", "1m")
        self.assertTrue(said["ok"], said)
        time.sleep(1)  # the node closes the connections of that command
        process = self.lab.servers["node-0"].pid
        used = {int(each.name) for each in pathlib.Path(f"/proc/{process}/fd").iterdir()}
        free = (number for number in itertools.count() if number not in used)
        # That suffices for the connections of gRPC and of messages.
        limit = next(itertools.islice(free, 3, None))
        resource.prlimit(process, resource.RLIMIT_NOFILE, (limit, limit))
        self.assertFalse(self.lab.terrace("node", "ready")["ok"])

    def test_a_node_is_ready_although_another_one_is_not(self):
        self.start_fleet(2)
        healthy, restarted = self.nodes
        self.lab.servers[restarted].kill()
        self.lab.servers[restarted].wait()
        self.assertTrue(self.lab.problems())
        self.assertTrue(self.lab.terrace("node", "ready", node=healthy)["ok"])
        self.assertFalse(self.lab.terrace("node", "ready", node=restarted)["ok"])
        self.lab.start_node(restarted)
        self.assertTrue(self.lab.terrace("node", "ready", "--wait", "1m", node=restarted)["ok"])

        self.lab.servers[restarted].kill()
        self.lab.servers[restarted].wait()
        self.lab.servers["admin"].kill()
        self.lab.start_node(restarted)
        (node,) = self.lab.terrace("node", "ready", "--wait", "1s", node=restarted)["nodes"]
        self.assertIn("has not joined", node["error"]["message"])


if __name__ == "__main__":
    unittest.main()
