#!/usr/bin/env python3
"""Goal: `terrace events`, `top` and `locate` show a tenant what happens, and no other tenant.
Method: a real node with tokens. Files stand for blocks.

Usage: cli_fleet_test.py DIRECTORY_OF_PROGRAMS"""

import contextlib
import hashlib
import json
import os
import pty
import signal
import socket
import subprocess
import termios
import unittest
import urllib.error
import urllib.parse
import urllib.request

from cli_harness import PROGRAMS, CliCase, Node, has_ipv6
from support.ports import reserved_port

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class FleetTest(CliCase):
    def setUp(self):
        config = self.root / "node.toml"
        with config.open("w") as text:
            for tenant in ("chat", "code", "admin"):
                (self.root / tenant).write_text(tenant)
                digest = hashlib.sha256(tenant.encode()).hexdigest()
                text.write(f'[[token]]\ntenant = "{tenant}"\nsha256 = "{digest}"\n')
            text.write("admin = true\n")
        port = self.enterContext(reserved_port())
        self.flags = ("--dev=false", "--config", str(config), "--control-port", str(port))
        self.own = Node(self.root / self.id(), *self.flags)
        self.addCleanup(lambda: self.own.stop())  # noqa: PLW0108 (a test replaces the node)

    def of(self, tenant):
        return ("--node", self.own.name, "--tenant", tenant, "--token-file", self.root / tenant)

    def run_as(self, tenant, *arguments, code=0):
        return self.run_terrace(*self.of(tenant), *arguments, node=False, code=code)

    def put(self, tenant, name):
        self.run_as(tenant, "put", self.write_file(name, 5000), "--key", name)

    @contextlib.contextmanager
    def running(self, tenant, *arguments):
        """Yields a function that returns the next line of the command."""
        command = [PROGRAMS / "terrace", *self.of(tenant), "--json", *arguments]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            try:
                yield lambda: json.loads(process.stdout.readline())
            finally:
                process.send_signal(signal.SIGINT)
                process.communicate()
        self.assertEqual(process.returncode, 0)

    def test_events_are_of_the_tenant_and_continue_over_a_restart(self):
        with self.running("chat", "events") as line:
            begin = line()
            self.assertEqual(begin["event"], "begin")
            self.put("code", "theirs")
            self.put("chat", "mine")
            stored, moved = line(), line()
            self.run_as("chat", "rm", "mine")
            events = [stored, moved, line()]
            self.assertEqual(
                [(each["sequence"], each["event"], each["tiers"]) for each in events],
                [(0, "stored", ["dram"]), (1, "moved", ["dram", "nvme"]), (2, "removed", [])],
            )
            self.assertEqual(len({(each["namespace"], each["key"]) for each in events}), 1)

            text = self.run_as("chat", "events", "--from", stored["cursor"], "--count", 1).stdout
            self.assertIn(
                f"1  moved    files  key:{moved['key']}  dram -> dram, nvme", text.decode()
            )
            self.assertIn(f"--from {moved['cursor']}", text.decode())
            theirs = self.run_as("code", "events", "--from", begin["cursor"], "--seconds", "0.3")
            self.assertNotIn(stored["key"].encode(), theirs.stdout)

            self.own.stop()
            self.assertEqual(line()["event"], "down")
            self.own = Node(self.root / self.id(), *self.flags)
            self.assertEqual([line()["event"], line()["event"]], ["up", "gap"])

    def test_events_refuse_a_foreign_token_and_a_wrong_cursor(self):
        foreign = (*self.of("chat")[:-1], self.root / "code", "events")
        self.assertIn(b"PERMISSION_DENIED", self.run_terrace(*foreign, node=False, code=2).stderr)
        for cursor in ("5", "5:", ":5", "a:b", "1:2:3", "-1:2"):
            done = self.run_as("chat", "events", f"--from={cursor}", code=2)
            self.assertIn(b"LOG:SEQUENCE", done.stderr)

    def test_top_adds_up_to_what_clients_did(self):
        self.put("code", "theirs")
        with self.running("admin", "top", "--interval", "200ms") as line:
            line()
            self.put("chat", "mine")
            self.run_as("chat", "get", "mine", "-o", self.root / "back")
            reports = [line()]
            while not any(each["served_bytes_per_s"] for each in reports[-1]["tenants"]):
                reports.append(line())
            self.own.freeze()
            try:
                while not (failed := line()["failed_nodes"]):
                    pass
            finally:
                self.own.process.send_signal(signal.SIGCONT)
        self.assertEqual(failed[0]["node"], self.own.name)
        self.assertTrue(any(report["nodes"][0]["put_bytes_per_s"] for report in reports))
        chat, code = (
            next(each for each in reports[-1]["tenants"] if each["tenant"] == name)
            for name in ("chat", "code")
        )
        self.assertEqual(chat["served_bytes_per_s"], reports[-1]["nodes"][0]["served_bytes_per_s"])
        self.assertEqual((code["served_bytes_per_s"], code["hit_ratio"]), (0, None))
        self.assertGreaterEqual(code["stored_bytes"], 5000)
        own = self.run_as("chat", "top", "--interval", "100ms", "--count", 1).stdout
        self.assertRegex(own, rb"chat +\d")
        self.assertNotIn(b"code", own)
        self.assertIn(b"100ms", self.run_as("chat", "top", "--interval", "5ms", code=2).stderr)

    def test_top_ends_with_q_and_restores_the_terminal(self):
        outside, terminal = pty.openpty()
        self.addCleanup(os.close, outside)
        self.addCleanup(os.close, terminal)
        before = termios.tcgetattr(terminal)
        command = [PROGRAMS / "terrace", *self.of("chat"), "top"]
        with subprocess.Popen(command, stdin=terminal, stdout=terminal) as process:
            shown = b""
            while b"put p99" not in shown:
                shown += os.read(outside, 4096)
            self.assertNotEqual(termios.tcgetattr(terminal), before)
            os.write(outside, b"q")
        self.assertEqual((process.returncode, termios.tcgetattr(terminal)), (0, before))

    @unittest.skipUnless(has_ipv6(), "this machine has no IPv6")
    def test_locate_listens_in_both_families_on_all_addresses(self):
        options = ("--port", "0", "--access-token-file", self.root / "code")
        with self.running("chat", "locate", *options, "--listen-host", "0.0.0.0") as line:
            port = urllib.parse.urlsplit(line()["url"]).port
            for host in ("127.0.0.1", "::1"):
                with socket.create_connection((host, port), timeout=60) as connection:
                    connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                    self.assertEqual(connection.recv(4), b"HTTP")

    def test_locate_answers_for_keys_and_names_what_is_wrong(self):
        for name in ("one", "two"):
            self.put("chat", name)
        self.run_as("chat", "move", "two", "--to", "nvme")
        keys = [json.loads(self.run_as("chat", "stat", name, "--json").stdout)["key"]
                for name in ("one", "two")]  # fmt: skip
        options = ("--port", "0", "--access-token-file", self.root / "code", "--deadline-ms", "10s")
        with self.running("chat", "locate", *options, "--nvme-rate", "5kB") as line:
            url = line()["url"]

            def ask(body, token="code"):
                data = body if isinstance(body, bytes) else json.dumps(body).encode()
                request = urllib.request.Request(url, data, {"Authorization": f"Bearer {token}"})
                try:
                    return 200, json.load(DIRECT.open(request))
                except urllib.error.HTTPError as refusal:
                    return refusal.code, json.load(refusal)["error"]["message"]

            [node] = ask({"namespace": "files", "keys": [*keys, "0" * 64, keys[0]]})[1]["nodes"]
            self.assertEqual((node["blocks"], node["bytes"]), (2, 10000))
            self.assertEqual(node["blocks_by_tier"], {"hbm": 0, "dram": 1, "nvme": 1, "shared": 0})
            self.assertAlmostEqual(node["load_ms"], 1000, delta=200)
            self.assertEqual(ask({"namespace": "files", "keys": []})[1]["nodes"], [])
            self.assertEqual(ask({"namespace": "files", "keys": keys}, token="chat")[0], 401)
            for body, code, said in (
                (b"", 400, "JSON object"),
                (b"\xff\xfe", 400, "JSON object"),
                (b"[" * 100_000, 400, "nested"),
                (b" " * (17 << 20), 413, "16 MiB"),
                ({}, 400, "either"),
                ({"keys": [], "token_ids": []}, 400, "either"),
                ({"prompt": "text"}, 400, "token_ids"),
                ({"token_ids": [1, -1]}, 400, "token_ids[1]"),
                ({"token_ids": [1.5]}, 400, "token_ids[0]"),
                ({"token_ids": [1], "ranks": 0}, 400, "1 to 64"),
                ({"keys": ["xy"]}, 400, "64 hex digits"),
                ({"keys": keys, "namespace": "none"}, 404, "there are: files"),
                ({"token_ids": [1], "namespace": "files"}, 400, "its own keys"),
            ):
                with self.subTest(str(body)[:40]):
                    answer = ask(body)
                    self.assertEqual(answer[0], code)
                    self.assertIn(said, answer[1])
            taken = url.split(":")[2].split("/")[0]
            self.assertIn(b"in use", self.run_as("chat", "locate", "--port", taken, code=2).stderr)


if __name__ == "__main__":
    unittest.main()
