#!/usr/bin/env python3
"""Goal: a node listens on every form of address, clients accept the same forms, and a wrong address
or port gets a message that names the cause.
Method: real nodes on the addresses of this machine, and ports on which the test listens itself.

Usage: addresses_test.py DIRECTORY_OF_PROGRAMS"""
import os
import pathlib
import signal
import socket
import subprocess
import sys
import unittest

from cli_harness import PROGRAMS, CliCase, Node, has_ipv6
from support.metrics import scrape

WITHOUT_IPV6 = [sys.executable, str(pathlib.Path(__file__).with_name("without_ipv6.py"))]


def start_refused(*flags):
    """Starts a node that cannot start. Returns its exit code and the last line that it wrote."""
    done = subprocess.run([PROGRAMS / "terraced", "--dev", "--dram-bytes", "64MiB", *flags],
                          capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, done.stderr.splitlines()[-1]


class AddressesTest(CliCase):
    def works_at(self, listen_host, *reached_as, before=()):
        """Returns the node's metrics."""
        node = Node(self.root / f"data{len(list(self.root.iterdir()))}", "--listen-host",
                    listen_host, before=before)
        try:
            for host in reached_as:
                name = f"{host}:{node.ready['control_port']}"
                with self.subTest(listen_host=listen_host, name=name):
                    path = self.write_file("file", 300_000)
                    flags = ("--node", name, "--transport", "tcp")
                    self.run_terrace(*flags, "put", path, "--key", name, node=False)
                    self.run_terrace(*flags, "get", name, "-o", self.root / "copy", node=False)
                    self.assertEqual((self.root / "copy").read_bytes(), path.read_bytes())
                    self.run_terrace(*flags, "tier", "status", node=False)
                    page = scrape(node.ready["metrics_port"], host, seconds=10)
                    self.assertIn("terrace_server_build_info", page.text)
            return scrape(node.ready["metrics_port"], reached_as[0], seconds=10)
        finally:
            node.stop()

    def test_ipv4_and_names(self):
        self.works_at("localhost", "127.0.0.1", "localhost")
        self.works_at("0.0.0.0", "127.0.0.1", "localhost")

    @unittest.skipUnless(has_ipv6(), "this machine has no IPv6")
    def test_ipv6(self):
        self.works_at("::1", "[::1]")
        self.works_at("[::1]", "[::1]")
        self.works_at("::", "[::1]", "127.0.0.1")

    @unittest.skipUnless(has_ipv6(), "this machine has no IPv6")
    def test_all_addresses_include_ipv6_and_clients_keep_their_plain_addresses(self):
        page = self.works_at("0.0.0.0", "[::1]", "127.0.0.1")
        clients = {each.labels["client"] for each in page.all_series() if "client" in each.labels}
        self.assertEqual(clients - {"other"}, {"::1", "127.0.0.1"})

    def test_all_addresses_work_on_a_kernel_without_ipv6(self):
        self.works_at("0.0.0.0", "127.0.0.1", before=WITHOUT_IPV6)
        command = [*WITHOUT_IPV6, PROGRAMS / "terraced", "--dev", "--listen-host", "::"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        self.assertIn("this machine has no IPv6", done.stderr)

    def test_a_bad_listen_host_is_refused(self):
        for host, why in (("", "is empty"), ("127.0.0.1:7410", "ports have options of their own"),
                          ("203.0.113.7", "is not an address of this machine")):
            code, line = start_refused(f"--listen-host={host}")
            self.assertNotEqual(code, 0)
            self.assertIn(why, line)
            self.assertIn("listen-host", line)

    def test_a_taken_port_is_named(self):
        with socket.socket() as other:
            other.bind(("127.0.0.1", 0))
            other.listen()
            port = other.getsockname()[1]
            for taken in ("control-port", "data-port", "metrics-port"):
                flags = [word for option in ("control-port", "data-port", "metrics-port")
                         for word in (f"--{option}", str(port if option == taken else 0))]
                code, line = start_refused(*flags)
                self.assertEqual(code, 1)
                self.assertIn(f"{taken} {port} is taken", line)
                self.assertIn(f"--{taken}", line)

    def test_a_port_that_is_not_the_control_port(self):
        for port in (self.node.ready["data_port"], self.node.ready["metrics_port"]):
            for command in (("ls",), ("node", "status")):
                done = self.run_terrace("--node", f"127.0.0.1:{port}", *command, node=False, code=2)
                self.assertIn(b"is this the control port?", done.stderr)

    def test_an_ipv6_address_with_a_port_needs_brackets(self):
        for command in (("ls",), ("node", "status")):
            done = self.run_terrace("--node", "::1:7410", *command, node=False, code=2)
            self.assertIn(b"[::1]:7410", done.stderr)

    def test_a_proxy_is_ignored(self):
        os.environ["http_proxy"] = "http://127.0.0.1:1"
        try:
            self.run_terrace("tier", "status")
            self.run_terrace("ls")
        finally:
            del os.environ["http_proxy"]

    def test_a_frozen_node_is_named_while_the_command_waits(self):
        node = Node(self.root / "frozen", "--log-level", "warn", stderr=sys.stderr)
        node.freeze()
        try:
            for command in (("node", "status"), ("tier", "verify", "dram")):
                done = self.run_terrace("--node", node.name, "--timeout-ms", "2500", *command,
                                        node=False, code=2, timeout=30)
                self.assertIn(f"waiting for node {node.name}".encode(), done.stderr)
                self.assertIn(b"2500 ms", done.stderr)
        finally:
            node.process.send_signal(signal.SIGCONT)
            node.stop()


if __name__ == "__main__":
    unittest.main()
