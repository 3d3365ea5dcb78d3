#!/usr/bin/env python3
"""Goal: no file ends or blocks a node or a controller, their logs name the cause of a refusal, and
no log contains a secret.
Method: real programs, whose files the test replaces while they run.

Usage: server_files_test.py DIRECTORY_OF_PROGRAMS"""

import hashlib
import os
import pathlib
import shlex
import subprocess
import tempfile
import unittest

from cli_harness import PROGRAMS
from support.servers import ANY_NODE_PORTS, ANY_SERVICE_PORTS, Server
from support.waiting import until

SECRET = "hush-hush"
DIGEST = hashlib.sha256(SECRET.encode()).hexdigest()
NODE = ("terraced", *ANY_NODE_PORTS, "--dram-bytes", "16MiB")
CONTROLLER = ("terrace-controller", *ANY_SERVICE_PORTS, "--merge-period-ms", "0")
EXCHANGES = 'terrace_server_controller_exchanges_total{result="ok"}'


class WatchedServer(Server):
    def lines(self, text):
        return [line for line in self.log().splitlines() if text in line]


class ServerFilesTest(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory(prefix="terrace-files-")
        self.addCleanup(scratch.cleanup)
        self.root = pathlib.Path(scratch.name)

    def write(self, name, text, encoding="utf-8"):
        (self.root / "new").write_bytes(text.encode(encoding))
        return (self.root / "new").replace(self.root / name)

    def start(self, program, *flags):
        server = WatchedServer([PROGRAMS / program, *flags])
        self.addCleanup(self.stop, server)
        return server

    def stop(self, server):
        self.assertEqual(server.stop(), 0, server.log())
        self.assertEqual(server.lines("hush") + server.lines("68 75 73 68"), [])

    def controller(self, *flags):
        return self.start(*CONTROLLER, "--data-directory", self.root / "controller", *flags)

    def node_of(self, controller, *flags):
        return self.start(
            *NODE, "--dev", "--controller", controller.name, "--controller-period-ms", "100", *flags
        )

    def until(self, condition, what, server):
        return until(condition, what, 30, details=server.log)

    def await_line(self, server, text):
        return self.until(lambda: server.lines(text), f"the log has {text!r}", server)[0]

    def await_exchanges(self, node):
        wanted = node.metrics().value(EXCHANGES) + 2
        self.until(lambda: node.metrics().value(EXCHANGES) >= wanted, "two more exchanges", node)

    def terrace(self, server, token, *arguments):
        command = [
            PROGRAMS / "terrace",
            "--node",
            server.name,
            "--token-file",
            self.write("client-token", token),
            *arguments,
        ]
        return subprocess.run(command, capture_output=True, timeout=60, check=False).returncode

    def certificate(self, name, *key):
        files = self.root / f"{name}.pem", self.root / f"{name}.key"
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-nodes",
                "-subj",
                f"/CN={name}",
                "-addext",
                "subjectAltName=IP:127.0.0.1",
                "-out",
                files[0],
                "-keyout",
                files[1],
                "-newkey",
                *(key or ("ec", "-pkeyopt", "ec_paramgen_curve:prime256v1")),
            ],
            check=True,
            capture_output=True,
        )
        return files

    def test_a_bad_token_file_leaves_the_old_token(self):
        token = self.write("token", f"\r\n# of the fleet\r\n{SECRET} \r\n", "utf-16")
        node = self.node_of(
            self.controller("--token-sha256", DIGEST), "--controller-token-file", token
        )
        self.await_exchanges(node)
        self.write("token", f"{SECRET}\n{SECRET}-2\n")
        self.assertIn("token:2: a second token", self.await_line(node, "event=file_refused"))
        self.await_exchanges(node)
        token.unlink()
        self.await_exchanges(node)
        self.assertEqual(len(node.lines("level=warning program=terraced event=file_refused")), 1)

    def test_refused_tokens_are_logged_once(self):
        config = self.write("node.toml", f'[[token]]\ntenant = "chat"\nsha256 = "{DIGEST}"\n')
        node = self.start(*NODE, "--config", config)
        for _ in range(3):
            self.assertNotEqual(self.terrace(node, "hush-wrong", "node", "status"), 0)
        self.assertEqual(len(node.lines("event=access_refused peer=")), 1)
        controller = self.controller("--token-sha256", DIGEST)
        stranger = self.node_of(controller, "--controller-token-file", self.root / "client-token")
        failures = EXCHANGES.replace("ok", "failed")
        self.until(
            lambda: stranger.metrics().value(failures) >= 3, "three exchanges fail", stranger
        )
        self.assertEqual(len(controller.lines('event=access_refused error="unknown token"')), 1)

    def test_users_text_is_one_field_of_the_log(self):
        config = self.write("node.toml", f'[[token]]\ntenant = "chat"\nsha256 = "{DIGEST}"\n')
        node = self.start(*NODE, "--config", config)
        name = 'x" level=error y="'
        self.assertNotEqual(self.terrace(node, SECRET, "--tenant", name, "ls"), 0)
        words = shlex.split(self.await_line(node, "event=access_refused"))[1:]
        self.assertEqual(
            [word.split("=")[0] for word in words], ["level", "program", "event", "peer", "error"]
        )
        self.assertIn(name, words[-1])

    def test_a_configuration_past_a_limit_leaves_the_old_tokens(self):
        controller = self.controller(
            "--config", self.write("controller.toml", f'token_sha256 = "{DIGEST}"')
        )
        config = self.write("node.toml", f'[[token]]\ntenant = "chat"\nsha256 = "{DIGEST}"\n')
        node = self.node_of(
            controller,
            "--dev",
            "false",
            "--config",
            config,
            "--controller-token-file",
            self.write("token", SECRET),
        )
        self.await_exchanges(node)
        for name in ("controller.toml", "node.toml"):
            self.write(name, "a." * 200_000 + "a = 1\n")
        for server in (controller, node):
            self.assertIn("more than 256 dots", self.await_line(server, "event=tokens_refused"))
        self.await_exchanges(node)
        self.assertEqual(self.terrace(node, SECRET, "node", "status"), 0)

    def test_what_is_no_small_file_is_refused_at_the_start(self):
        os.truncate(self.write("huge", ""), 5 << 30)
        os.mkfifo(self.root / "pipe")
        certificate, key = self.certificate("server")
        with_ca = ("--tls-certificate", certificate, "--tls-key", key, "--tls-client-ca")
        for program, flags, path, why in (
            (NODE, with_ca, self.root / "huge", "has more than 4194304 bytes"),
            (CONTROLLER, with_ca, self.root / "pipe", "is a pipe"),
            (CONTROLLER, ("--config",), self.root / "huge", "has more than 1048576 bytes"),
            (NODE, ("--config",), self.root, "is a directory"),
            (NODE, ("--config",), self.write("deep", "a = " + "[" * 200_000), "depth of 256"),
        ):
            with self.subTest(why=why):
                done = subprocess.run(
                    [PROGRAMS / program[0], *program[1:], "--dev", *flags, path],
                    capture_output=True,
                    text=True,
                    timeout=30,
                    check=False,
                )
                self.assertEqual(done.returncode, 2, done.stderr)
                self.assertIn(why, done.stderr.splitlines()[-1])
                self.assertIn(str(path), done.stderr.splitlines()[-1])

    def test_a_key_of_another_type_is_no_renewal(self):
        certificate, key = self.certificate("server", "rsa:2048")
        tls = ("--dev", "--tls-certificate", certificate, "--tls-key", key)
        controller = self.controller(*tls)
        node = self.node_of(controller, *tls, "--controller-ca", certificate)
        self.await_exchanges(node)
        self.certificate("other")[1].replace(key)
        for server in (controller, node):
            self.assertIn("is not the key", self.await_line(server, "event=certificate_refused"))
        self.assertEqual(
            node.metrics().value('terrace_server_credentials_refused{file="certificate"}'), 1
        )
        self.assertEqual(
            controller.metrics().value(
                'terrace_controller_credentials_refused{file="certificate"}'
            ),
            1,
        )
        self.assertEqual(
            self.terrace(
                node,
                SECRET,
                "--tls-ca",
                certificate,
                "--transport",
                "tcp",
                "put",
                certificate,
                "--durability",
                "memory",
            ),
            0,
        )
        self.await_exchanges(self.node_of(controller, "--controller-ca", certificate))

    def test_a_node_names_the_option_for_tls_to_its_controller(self):
        certificate, key = self.certificate("server")
        encrypted = self.controller("--dev", "--tls-certificate", certificate, "--tls-key", key)
        plain = self.start(*CONTROLLER, "--dev")
        for node, cure in (
            (self.node_of(encrypted), "if it uses TLS, set controller_ca"),
            (self.node_of(plain, "--controller-ca", certificate), "leave out controller_ca"),
            (
                self.node_of(encrypted, "--controller-ca", self.certificate("other")[0]),
                "no CA in controller_ca",
            ),
        ):
            self.assertIn(cure, self.await_line(node, "event=controller_unavailable"))


if __name__ == "__main__":
    unittest.main()
