#!/usr/bin/env python3
"""Goal: the programs take names, sizes and files as people type and save them, their first examples
work, and an interrupted command leaves nothing behind.
Method: names that could control a terminal, read back by a shell; the first example of every help,
run on a node that was started with --dev alone; files as Windows editors save them; signals.

Usage: cli_input_test.py DIRECTORY_OF_PROGRAMS"""
import hashlib
import json
import os
import pathlib
import re
import shlex
import signal
import subprocess
import tempfile
import unittest

from cli_harness import PROGRAMS, CliCase, Node
from support.servers import ANY_NODE_PORTS, ANY_SERVICE_PORTS, EndedEarlyError, Server
from support.waiting import until

HIDDEN = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u200e\u202a-\u202e\u2066-\u2069]")
NAMES = ("\x1b[31mred", "two\nlines", os.fsdecode(b"\xff\xfe"), "\u202efdp.exe", "$'a'", "it's \\\t")


def start_node(*arguments):
    return Server([PROGRAMS / "terraced", *ANY_NODE_PORTS, *arguments])


def end(server):
    server.stop(seconds=60)


class NamesTest(CliCase):
    def shown(self, *arguments, **options):
        """The text that a command prints on both streams. It must not control a terminal."""
        done = self.run_terrace(*arguments, **options)
        text = (done.stdout + done.stderr).decode()  # it is UTF-8
        self.assertFalse(HIDDEN.findall(text), f"{arguments}: {text!r}")
        return text

    def test_names_cannot_control_a_terminal_and_paste_back(self):
        path = self.write_file("content", 5000)
        for name in NAMES:
            stored = self.shown("put", path, "--key", name)
            pasted = stored.split("  ")[0]
            self.assertEqual(len(stored.splitlines()), 1)
            command = shlex.join(map(str, (PROGRAMS / "terrace", "--node", self.node.name, "stat")))
            subprocess.run(["bash", "-c", f"{command} {pasted}"], check=True, capture_output=True)
            self.assertIn(pasted, self.shown("ls"))
            for command in ("stat", "explain", "pin", "unpin"):
                self.assertIn(pasted, self.shown(command, name))
            self.shown("move", name, "--to", "dram")
            self.shown("get", name, "-o", self.root / "copy")
            self.shown("put", self.write_file("other", 10), "--key", name, code=1)
            self.shown("rm", name)
            self.shown("get", name, "-o", self.root / "copy", code=1)
            self.shown("stat", name, "--namespace", name, code=1)
        self.shown("get", "k", "--no\x1b[31m", code=2)

    def test_json_has_the_exact_name(self):
        path = self.write_file("content", 5000)
        name = NAMES[0] + NAMES[1] + NAMES[3]
        self.run_terrace("put", path, "--key", name)
        self.assertIn(name, [entry["name"] for entry in self.run_json("ls")["objects"]])


class SizesTest(CliCase):
    def test_a_size_may_be_written_as_people_do(self):
        for text in ("64MB", "64M", "64m", "64 MiB", "0.0625gb", "67108864"):
            resized = self.run_json("tier", "resize", "dram", text)
            self.assertEqual(resized["bytes"], 64 << 20, text)
        for text in ("-1", "", "64XB", "17EiB", "99999999999999999999", "1.5"):
            refused = self.run_terrace("tier", "resize", "dram", text, code=2).stderr.decode()
            self.assertIn("want bytes, as 65536, 64KiB", refused)
        self.run_terrace("ls", "--timeout-ms", "20s")
        self.assertIn(b"want a time", self.run_terrace("ls", "--timeout-ms", "-1", code=2).stderr)
        self.assertIn(b"negative", self.run_terrace("ls", "--limit", "-1", code=2).stderr)


class OptionsTest(CliCase):
    def refusal(self, *arguments, **options):
        return self.run_terrace(*arguments, code=2, **options).stderr.decode()

    def namespaces(self, *arguments, **options):
        listed = self.run_json("ls", "--namespaces", *arguments, **options)
        return [entry["name"] for entry in listed["namespaces"]]

    def test_only_a_put_of_a_file_creates_a_namespace(self):
        path = self.write_file("content", 5000)
        self.run_terrace("put", self.root / "absent", "--namespace", "new", code=1)
        self.run_terrace("put", self.write_file("empty", 0), "--namespace", "new", code=2)
        self.run_terrace("get", "k", "--namespace", "new", code=1)
        self.assertNotIn("new", self.namespaces())
        self.run_terrace("put", path, "--key", "k", "--namespace", "new")
        self.assertEqual(self.run_terrace("get", "k", "--namespace", "new").stdout,
                         path.read_bytes())

    def test_get_replaces_regular_files_only(self):
        path, pipe = self.write_file("piped", 5000), self.root / "pipe"
        self.run_terrace("put", path)
        self.assertEqual(self.run_terrace("get", path, "-o", "-").stdout, path.read_bytes())
        self.assertIn("is a directory", self.refusal("get", path, "-o", self.root))
        os.mkfifo(pipe)
        with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
            self.run_terrace("get", path, "-o", pipe)
            self.assertEqual(reader.read(), path.read_bytes())

    def test_a_mistyped_command_is_named(self):
        self.assertIn('no command "stats"; did you mean status?', self.refusal("tier", "stats"))
        self.assertIn("Commands: status, health", self.refusal("node"))
        for command, option in (("put", b"--replace"), ("advise", b"--dram-price")):
            self.assertIn(option, self.run_terrace("help", command, node=False).stdout)

    def test_variables_apply_unless_there_is_an_option(self):
        blue = ("env", f"TERRACE_ENDPOINTS={self.node.name}", "TERRACE_TENANT=blue",
                "TERRACE_DATA_PATH=TCP", "TERRACE_TLS_CA_FILE=")
        self.run_terrace("put", self.write_file("content", 10), "--namespace", "of-blue",
                         node=False, before=blue)
        self.assertEqual(self.namespaces("--tenant", "blue"), ["of-blue"])
        self.assertEqual(self.namespaces("--tenant", "red", before=blue), [])
        self.run_terrace("ls", "--transport", "tcp",
                         before=("env", "TERRACE_ENDPOINTS=:", "TERRACE_DATA_PATH=udp"))
        self.assertIn("TERRACE_DATA_PATH",
                      self.refusal("ls", before=("env", "TERRACE_DATA_PATH=udp")))

    def test_the_help_names_the_variables_of_the_python_package(self):
        source = pathlib.Path(__file__).parents[3] / "python/terrace/client.py"
        variables = set(re.findall(r"TERRACE_[A-Z_]+", source.read_text()))
        text = self.run_terrace("--help").stdout.decode()
        # No command estimates a load, so none has rates to keep.
        self.assertEqual(set(re.findall(r"TERRACE_[A-Z_]+", text)),
                         variables - {"TERRACE_RATES_FILE"})

    def test_a_replay_keeps_to_its_own_node_whatever_the_variables_say(self):
        before = self.namespaces()
        self.run_terrace("replay", "--trace", "generated", "--requests", "1", "--dram-mib", "64",
                         "--nvme-mib", "64", "--directory", self.root, node=False,
                         before=("env", f"TERRACE_ENDPOINTS={self.node.name}",
                                 f"TERRACE_TLS_CA_FILE={self.root}/absent"))
        self.assertEqual(self.namespaces(), before)

    def test_lists_of_nodes_as_people_type_them(self):
        other = Node(self.root / "other")
        self.addCleanup(other.stop)
        a, b = self.node.name, other.name
        paths = [self.write_file(f"file-{number}", 10) for number in range(12)]
        self.run_terrace("--node", f"{a},{b}", "put", *paths, node=False)
        for nodes in (f"{a}, {b}", f" {b} {a}, ", f"http://{a}/,grpc://{b}"):
            self.run_terrace("--node", nodes, "pin", *paths, node=False)
            self.run_terrace("--node", nodes, "stat", paths[0], node=False)
            health = self.run_json("--node", nodes, "node", "health", node=False)
            self.assertCountEqual([entry["node"] for entry in health["nodes"]], [a, b])
        for nodes, why in ((f"https://{a}", "--tls-ca"), (f"{a},http://{a}", "twice"),
                           (",", "0 endpoints")):
            for command in (("ls",), ("node", "status"), ("tier", "status")):
                self.assertIn(why, self.refusal("--node", nodes, *command, node=False))

    def test_numbers_are_finite_and_decimal(self):
        for text in ("nan", "NaN", "inf", "-inf", "1e999", ""):
            for command in (("advise", "--dram-price"), ("replay", "--speed")):
                self.assertIn("want a finite number", self.refusal(*command, text))
        self.run_terrace("put", *(self.write_file(f"ten-{number}", 10) for number in range(11)),
                         "--namespace", "ten", "--durability", "memory")
        listed = self.run_json("ls", "--namespace", "ten", "--limit", "010")
        self.assertEqual(len(listed["objects"]), 10)

    def test_choices_in_any_letter_case(self):
        stored = self.run_json("put", self.write_file("choice", 10), "--durability", "NVMe",
                               "--transport", "TCP")
        self.assertEqual(stored["objects"][0]["durability"], "nvme")
        self.assertEqual(self.run_json("tier", "resize", "DRAM", "128MiB")["tier"], "dram")

    def test_a_file_that_is_huge_or_no_file_is_refused(self):
        huge = self.root / "huge"
        with huge.open("wb") as file:
            file.truncate(1 << 40)  # sparse; no program could read it within the timeout
        for option in ("--tls-ca", "--token-file"):
            for path in (huge, self.root, "/dev/zero", self.root / "absent"):
                for command in (("ls",), ("node", "status")):
                    self.assertIn(str(path), self.refusal(option, path, *command, timeout=20))


class WrongServerTest(CliCase):
    def refusal(self, address, *arguments):
        return self.run_terrace("--node", address, *arguments, node=False, code=2).stderr.decode()

    def test_a_controller_is_no_node(self):
        controller = Server([PROGRAMS / "terrace-controller", "--dev", *ANY_SERVICE_PORTS])
        self.addCleanup(end, controller)
        address = controller.name
        for command in (("node", "status"), ("node", "health"), ("tier", "status"), ("ls",),
                        ("tier", "verify", "dram"), ("ls", "--namespaces")):
            said = self.refusal(address, *command)
            self.assertIn(f"{address} is a controller", said)
            self.assertIn("controller status", said)

    def test_tls_on_one_side_only(self):
        certificate, key = self.root / "node.pem", self.root / "node.key"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt",
                        "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", key, "-out",
                        certificate, "-subj", "/CN=node", "-addext", "subjectAltName=IP:127.0.0.1"],
                       check=True, capture_output=True)
        node = Node(self.root / "tls", "--tls-certificate", certificate, "--tls-key", key)
        self.addCleanup(node.stop)
        for command in (("ls",), ("node", "status")):
            self.assertIn("uses TLS: name a CA file (--tls-ca", self.refusal(node.name, *command))
            self.assertIn("does not use TLS: leave out the CA file (--tls-ca",
                          self.refusal(self.node.name, "--tls-ca", certificate, *command))
            self.run_terrace("--node", f"https://{node.name}", *command, node=False,
                             before=("env", f"TERRACE_TLS_CA_FILE={certificate}"))


class TokensTest(CliCase):
    """A node without --dev, which wants a token and has no controller inside."""

    TOKEN = "s3cret-token"

    def setUp(self):
        config = self.root / "node.toml"
        config.write_text('dram_bytes = "64MiB"\n[[token]]\ntenant = "default"\n'
                          f'sha256 = "{hashlib.sha256(self.TOKEN.encode()).hexdigest()}"\n')
        node = start_node("--config", config)
        self.addCleanup(end, node)
        self.address = node.name

    def said(self, variables, *arguments, code=0):
        return self.run_terrace("--node", self.address, *arguments, node=False, code=code,
                                before=("env", *variables)).stderr.decode()

    def test_the_token_comes_from_option_or_variable(self):
        path = self.root / "token"
        path.write_text(self.TOKEN)
        for command in (("ls",), ("ls", "--namespaces")):
            self.assertIn("--token-file", self.said([], *command, code=2))
            self.said([f"TERRACE_TOKEN={self.TOKEN}"], *command)
            self.said([f"TERRACE_TOKEN_FILE={path}"], *command)
            self.said(["TERRACE_TOKEN=wrong"], "--token-file", path, *command)
            self.assertIn("both set", self.said(
                ["TERRACE_TOKEN=a", f"TERRACE_TOKEN_FILE={path}"], *command, code=2))
            said = self.said([f"TERRACE_TOKEN={self.TOKEN}\n2"], *command, code=2)
            self.assertIn("printable ASCII", said)
            self.assertNotIn(self.TOKEN, said)

    def test_a_node_is_no_controller(self):
        said = self.said([], "controller", "status", code=2)
        self.assertIn(f"{self.address} is a node", said)
        self.assertIn("node status", said)


class FirstStepsTest(unittest.TestCase):
    """A node that was started with --dev alone, which has no nvme tier."""

    # They start nodes of their own for a long time, need a data directory, a trace or an engine, or
    # check this machine.
    OTHERS = {"demo", "bench", "replay", "fsck", "doctor", "trace", "try"}
    LAST = ("rm", "clear", "purge")
    UNTIL_CTRL_C = {"top", "events", "locate"}
    SAY_WHY_NOT = {("tier", "drain"): "no nvme tier", ("tier", "trim"): "no nvme tier",
                   ("cluster", "drain"): "joined no cluster",
                   ("cluster", "tenant"): "joined no cluster",
                   ("cluster", "tenant", "set"): "joined no cluster",
                   ("cluster", "tenant", "ls"): "joined no cluster",
                   ("cluster", "remove"): "joined no cluster"}

    def first_examples(self, *command):
        text = subprocess.run([PROGRAMS / "terrace", *command, "--help"], check=True,
                              capture_output=True, text=True).stdout
        groups = re.findall(r"\nSubcommands.*:\n((?:.+\n)*)", text)
        names = re.findall(r"^  ([a-z]+)  ", "".join(groups), re.M)
        for name in names:
            if name not in self.OTHERS:
                yield from self.first_examples(*command, name)
        if command and not names:
            yield command, re.search(r"Examples:\n  (terrace .*)", text)[1]

    def test_the_first_example_of_every_help_works(self):
        node = start_node("--dev")
        self.addCleanup(end, node)
        program = f"{PROGRAMS / 'terrace'} --node {node.name}"
        subprocess.run(f"{program} doctor", shell=True, capture_output=True, check=False)
        listed = subprocess.run(f"{program} ls --namespaces --json", shell=True, check=True,
                                capture_output=True).stdout
        self.assertEqual(json.loads(listed)["namespaces"], [], "doctor changed the node")
        examples = sorted(self.first_examples(), key=lambda found: (
            found[0][0] != "put", self.LAST.index(found[0][0]) if found[0][0] in self.LAST else -1))
        self.assertGreater(len(examples), 15)
        with tempfile.TemporaryDirectory(prefix="terrace-first-") as scratch:
            (pathlib.Path(scratch) / "report.pdf").write_bytes(os.urandom(100_000))
            for command, example in examples:
                if command[0] in self.UNTIL_CTRL_C:
                    words = example.replace("terrace", program, 1).split()
                    with subprocess.Popen(words, stdout=subprocess.PIPE) as running:
                        self.assertTrue(running.stdout.readline(), example)
                        running.terminate()
                        running.communicate(timeout=60)
                    self.assertEqual(running.returncode, 0, example)
                    continue
                done = subprocess.run(["bash", "-c", example.replace("terrace", program, 1)],
                                      cwd=scratch, input=b"y\n", capture_output=True, timeout=300,
                                      check=False)
                said = (done.stdout + done.stderr).decode()
                why_not = self.SAY_WHY_NOT.get(command)
                self.assertEqual(done.returncode, 2 if why_not else 0, f"{example}\n{said}")
                self.assertIn(why_not or "", said)
                if command == ("put",):
                    self.assertIn("in memory only, because the node has no nvme tier", said)
            refused = subprocess.run(f"{program} put report.pdf --durability nvme", shell=True,
                                     cwd=scratch, capture_output=True, check=False)
            self.assertEqual(refused.returncode, 2)
            self.assertIn(b"--durability memory", refused.stderr)


class FilesTest(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory(prefix="terrace-files-")
        self.addCleanup(scratch.cleanup)
        self.root = pathlib.Path(scratch.name)

    def test_configuration_and_token_as_windows_saves_them(self):
        token = "s3cret-token"
        config = ('dram_bytes = "64 MB"\r\n[[token]]\r\ntenant = "müller"\r\nsha256 = "'
                  + hashlib.sha256(token.encode()).hexdigest().upper() + '"')
        for encoding in ("utf-8-sig", "utf-16"):
            (self.root / "node.toml").write_bytes(config.encode(encoding))
            (self.root / "token").write_bytes((token + "\r\n").encode(encoding))
            node = start_node("--config", self.root / "node.toml")
            self.addCleanup(end, node)
            subprocess.run([PROGRAMS / "terrace", "--node", node.name,
                            "--tenant", "müller", "--token-file", self.root / "token", "ls"],
                           check=True, capture_output=True)

    def test_what_is_no_text_is_refused_with_file_line_and_reason(self):
        path = self.root / "node.toml"
        for content, says in ((b"dev = true\nnode_id = 'caf\xe9'\n", ":2: byte 15 is not UTF-8"),
                              (b"\x1f\x8b\x08", ": the file is compressed with gzip")):
            path.write_bytes(content)
            with self.assertRaises(EndedEarlyError) as ended:
                self.addCleanup(end, start_node("--config", path))
            self.assertIn(f"{path}{says}", ended.exception.log)
            self.assertEqual(ended.exception.code, 2)


class InterruptedTest(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory(prefix="terrace-ended-")
        self.addCleanup(scratch.cleanup)
        self.root = pathlib.Path(scratch.name)
        # Commands inherit ignored signals, as a test has them that runs in the background.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGHUP, signal.SIG_DFL)

    def replay(self, requests):
        return subprocess.Popen(
            [PROGRAMS / "terrace", "replay", "--trace", "generated", "--requests", str(requests),
             "--speed", "1", "--dram-mib", "64", "--nvme-mib", "64", "--directory", self.root],
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def start(self):
        """A replay that lasts, when its node has files."""
        def data_files():
            return set(self.root.glob("terrace-replay-*/data/terrace.dat"))
        before = data_files()
        command = self.replay(20_000)
        self.addCleanup(command.wait)
        self.addCleanup(command.kill)

        def has_files():
            self.assertIsNone(command.poll())
            return data_files() - before
        until(has_files, "the replay's node has files", 60, pause=0.02)
        return command

    def test_whatever_ends_a_command_leaves_no_files(self):
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            command = self.start()
            command.send_signal(number)
            self.assertEqual(command.wait(timeout=60), -number)
            self.assertEqual(os.listdir(self.root), [], number)

    def test_the_next_start_clears_what_a_killed_command_left(self):
        killed = self.start()
        killed.kill()
        killed.wait()
        abandoned = os.listdir(self.root)
        self.assertEqual(len(abandoned), 1)
        foreign = self.root / "terrace-replay-mine"
        foreign.mkdir()
        running = self.start()  # it clears first
        others = set(os.listdir(self.root)) - {foreign.name}
        self.assertFalse(others & set(abandoned))
        self.assertEqual(self.replay(1).wait(timeout=60), 0)
        self.assertEqual(set(os.listdir(self.root)), others | {foreign.name})
        self.assertIsNone(running.poll())


if __name__ == "__main__":
    unittest.main()
