#!/usr/bin/env python3
"""Goal: with TLS no byte of an object crosses the network in plain text, each wrong certificate gets
a message that names the cure, and certificates and tokens are renewed without a restart.
Method: real nodes and certificates from the command `openssl`. A relay between client and node
records what passes.

Usage: tls_test.py DIRECTORY_OF_PROGRAMS"""
import hashlib
import os
import socket
import ssl
import subprocess
import threading
import time
import unittest

from cli_harness import PROGRAMS, CliCase, Node
from support.waiting import until


class Relay:
    """Forwards 127.0.0.2:port to 127.0.0.1:port and keeps what passes."""

    def __init__(self, *ports):
        self.seen = bytearray()
        self.sockets = []
        for port in ports:
            listener = socket.create_server(("127.0.0.2", port))
            self.sockets.append(listener)
            threading.Thread(target=self.accept, args=(listener, port), daemon=True).start()

    def accept(self, listener, port):
        while True:
            try:
                near = listener.accept()[0]
            except OSError:
                return
            far = socket.create_connection(("127.0.0.1", port))
            self.sockets += near, far
            for source, target in ((near, far), (far, near)):
                threading.Thread(target=self.copy, args=(source, target), daemon=True).start()

    def copy(self, source, target):
        try:
            while data := source.recv(1 << 16):
                self.seen += data
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)
        except OSError:
            pass

    def close(self):
        for each in self.sockets:
            each.close()


class TlsTest(CliCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for authority in ("ca", "other_ca"):
            cls.openssl("req", "-x509", *cls.new_key(authority), "-out", cls.file(authority),
                        "-subj", f"/CN={authority}")
        cls.certify("node")
        cls.tls_node = Node(cls.root / "tls", *cls.node_flags("node"))

    @classmethod
    def tearDownClass(cls):
        cls.tls_node.stop()
        super().tearDownClass()

    @classmethod
    def file(cls, name):
        return str(cls.root / f"{name}.pem")

    @classmethod
    def key(cls, name):
        return str(cls.root / f"{name}.key")

    @staticmethod
    def openssl(*arguments):
        subprocess.run(["openssl", *arguments], check=True, capture_output=True)

    @classmethod
    def new_key(cls, name):
        return ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout",
                cls.key(name))

    @classmethod
    def certify(cls, name, authority="ca", host="localhost", days=30):
        request, names = cls.root / "request", cls.root / "names"
        names.write_text(f"subjectAltName=DNS:{host},IP:127.0.0.1\n")
        cls.openssl("req", "-new", *cls.new_key(name), "-out", request, "-subj", f"/CN={name}")
        cls.openssl("x509", "-req", "-in", request, "-CA", cls.file(authority), "-CAkey",
                    cls.key(authority), "-extfile", names, "-days", str(days), "-out",
                    cls.file(name))

    @classmethod
    def node_flags(cls, name):
        return ("--tls-certificate", cls.file(name), "--tls-key", cls.key(name))

    def over_tls(self, *arguments, node=None, ca="ca", **options):
        name = (node or self.tls_node).name
        return self.run_terrace("--node", name, "--transport", "tcp", "--tls-ca", self.file(ca),
                                *arguments, node=False, **options)

    def until(self, condition, what):
        until(condition, what, 20)

    def seen_on_the_wire(self, node, *flags):
        """Stores and fetches a file through a relay. Returns whether its text was readable there."""
        ports = node.ready["control_port"], node.ready["data_port"]
        relay = Relay(*ports)
        try:
            path = self.root / "secret"
            text = b"the prompt of a tenant"
            path.write_bytes(text * 50_000)
            command = ("--node", f"127.0.0.2:{ports[0]}", "--transport", "tcp", *flags)
            self.run_terrace(*command, "put", path, "--key", "secret", node=False)
            self.run_terrace(*command, "get", "secret", "-o", self.root / "copy", node=False)
            self.assertEqual((self.root / "copy").read_bytes(), path.read_bytes())
            self.assertGreater(len(relay.seen), 2 * path.stat().st_size)
            return text in relay.seen
        finally:
            relay.close()

    def test_nothing_is_readable_on_the_wire(self):
        tls = ("--tls-ca", self.file("ca"), "--tls-name", "localhost")
        self.assertFalse(self.seen_on_the_wire(self.tls_node, *tls))
        self.assertTrue(self.seen_on_the_wire(self.node), "the relay sees plain text")

    def test_each_wrong_side_is_told_the_cure(self):
        for command in (("ls",), ("node", "status")):
            plain = self.run_terrace("--node", self.tls_node.name, *command, node=False, code=2)
            self.assertIn(b"TLS", plain.stderr)
            tls = self.over_tls(*command, node=self.node, code=2)
            self.assertIn(b"does not use TLS", tls.stderr)
            stranger = self.over_tls(*command, ca="other_ca", code=2)
            self.assertIn(b"none of the CAs", stranger.stderr)
            renamed = self.over_tls("--tls-name", "cache-1", *command, code=2)
            self.assertIn(b"is for another name", renamed.stderr)

    def test_client_certificates(self):
        self.certify("client")
        self.certify("stranger", authority="other_ca")
        node = Node(self.root / "asks", *self.node_flags("node"), "--tls-client-ca",
                    self.file("ca"))
        try:
            self.over_tls("ls", node=node, code=2)
            with_one = ("--tls-certificate", self.file("client"), "--tls-key", self.key("client"))
            self.over_tls(*with_one, "put", self.write_file("f", 100_000), node=node)
            foreign = ("--tls-certificate", self.file("stranger"), "--tls-key",
                       self.key("stranger"))
            self.over_tls(*foreign, "ls", node=node, code=2)
        finally:
            node.stop()

    def test_a_node_refuses_files_that_it_cannot_use(self):
        self.certify("expired", days=0)  # current OpenSSL refuses negative days
        time.sleep(1.1)
        self.certify("second")
        (self.root / "damaged.pem").write_text("-----BEGIN CERTIFICATE-----\nAAAA\n")
        good = self.node_flags("node")
        for flags, why in (
                (self.node_flags("expired"), "has expired"),
                ((*good[:3], self.key("second")), "is not the key of the certificate"),
                (("--tls-certificate", self.file("damaged"), *good[2:]), "has no certificate"),
                (good[:2], "tls-key"),
                ((*good, "--rdma", "true"), "unencrypted-rdma")):
            with self.subTest(why=why):
                done = subprocess.run(
                    [PROGRAMS / "terraced", "--dev", "--dram-bytes", "64MiB", "--control-port", "0",
                     "--data-port", "0", "--metrics-port", "0", *flags],
                    capture_output=True, text=True, timeout=60, check=False)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(why, done.stderr.splitlines()[-1])

    def certificate_of(self, node):
        context = ssl.create_default_context(cafile=self.file("ca"))
        context.set_alpn_protocols(["h2"])
        with socket.create_connection(("127.0.0.1", node.ready["control_port"])) as plain:
            with context.wrap_socket(plain, server_hostname="localhost") as encrypted:
                return hashlib.sha256(encrypted.getpeercert(True)).hexdigest()

    def replace(self, name, new):
        """Replaces the certificate and the key of `name` by those of `new`."""
        os.replace(self.key(new), self.key(name))
        os.replace(self.file(new), self.file(name))

    def test_a_certificate_is_renewed_under_load(self):
        self.certify("renewed", days=10)
        node = Node(self.root / "renews", *self.node_flags("renewed"))
        expiry = "terrace_server_tls_certificate_expiry_timestamp_seconds"
        refused = 'terrace_server_credentials_refused{file="certificate"}'
        load = subprocess.Popen(
            [PROGRAMS / "terrace", "--node", node.name, "--transport", "tcp", "--tls-ca",
             self.file("ca"), "--json", "replay", "--trace", "generated", "--requests", "400",
             "--speed", "0", "--durability", "memory"],
            stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        try:
            before, first = self.certificate_of(node), node.metrics().value(expiry)
            self.assertAlmostEqual(first, time.time() + 10 * 86400, delta=600)
            self.certify("next", days=20)
            self.replace("renewed", "next")
            self.until(lambda: node.metrics().value(expiry) > first, "the new certificate is used")
            self.assertNotEqual(self.certificate_of(node), before)
            (self.root / "renewed.pem").write_text("damaged")
            self.until(lambda: node.metrics().value(refused) == 1, "the metric shows the damage")
            self.over_tls("put", self.write_file("f", 100_000), node=node)
            self.certify("next", days=30)
            self.replace("renewed", "next")
            self.until(lambda: node.metrics().value(refused) == 0, "the next good file is used")
            output, errors = load.communicate(timeout=120)
            self.assertEqual(load.returncode, 0, output + errors)
        finally:
            load.kill()
            load.communicate()
            node.stop()

    def test_tokens_are_renewed(self):
        config = self.root / "tokens.toml"

        def allow(*tokens):
            new = self.root / "new.toml"
            new.write_text("".join(
                f'[[token]]\ntenant = "chat"\nsha256 = "{hashlib.sha256(t.encode()).hexdigest()}"\n'
                for t in tokens))
            os.replace(new, config)

        def accepted(token):
            file = self.root / "token"
            file.write_text(token)
            return self.run_terrace("--node", node.name, "--tenant", "chat", "--token-file", file,
                                    "ls", node=False, code=None).returncode == 0

        allow("old")
        node = Node(self.root / "tokens", "--config", str(config), "--dev", "false")
        refused = 'terrace_server_credentials_refused{file="tokens"}'
        try:
            self.assertTrue(accepted("old"))
            self.assertFalse(accepted("new"))
            allow("old", "new")
            self.until(lambda: accepted("new"), "the new token is accepted")
            config.write_text("[[token]]\ntenant = ")
            self.until(lambda: node.metrics().value(refused) == 1, "the metric shows the damage")
            self.assertTrue(accepted("new"))
            allow("new")
            self.until(lambda: not accepted("old"), "the old token has ended")
            self.assertTrue(accepted("new"))
        finally:
            node.stop()


if __name__ == "__main__":
    unittest.main()
