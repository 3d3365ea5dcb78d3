"""Shared by the tests of the command line: starts a node and runs `terrace`. The first argument of
the test must be the directory of the programs."""
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import unittest

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
# The commands would take the nodes, tenant and token of the user who runs the tests.
for _name in list(os.environ):
    if re.fullmatch("TERRACE_(ENDPOINTS|TENANT|TOKEN.*|NAME|DATA_PATH|TLS_.*)", _name):
        del os.environ[_name]


class Node:
    """terraced --dev on free ports. `before` is a command that runs it."""

    def __init__(self, directory, *flags, before=(), stderr=subprocess.DEVNULL):
        self.process = subprocess.Popen(
            [*before, PROGRAMS / "terraced", "--dev", "--control-port", "0", "--data-port", "0",
             "--metrics-port", "0", "--data-directory", directory, "--nvme-bytes", "256MiB",
             "--dram-bytes", "128MiB", "--slab-bytes", "16MiB", *flags],
            stdout=subprocess.PIPE, stderr=stderr, text=True)
        self.ready = json.loads(self.process.stdout.readline())
        self.name = f"127.0.0.1:{self.ready['control_port']}"

    def freeze(self):
        """Returns when all threads have stopped. Until then the node still answers."""
        self.process.send_signal(signal.SIGSTOP)
        state = os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        assert state.si_code == os.CLD_STOPPED, f"the node has ended: {state}"

    def stop(self):
        self.process.terminate()
        code = self.process.wait(timeout=30)
        self.process.stdout.close()
        return code


class CliCase(unittest.TestCase):
    """Has one node for all tests of the class, and a scratch directory `root`."""

    @classmethod
    def setUpClass(cls):
        cls.scratch = tempfile.TemporaryDirectory(prefix="terrace-cli-")
        cls.root = pathlib.Path(cls.scratch.name)
        cls.node = Node(cls.root / "data")

    @classmethod
    def tearDownClass(cls):
        cls.node.stop()
        cls.scratch.cleanup()

    def run_terrace(self, *arguments, code=0, node=True, timeout=120, before=()):
        command = [*before, PROGRAMS / "terrace", *(("--node", self.node.name) if node else ()),
                   *map(str, arguments)]
        done = subprocess.run(command, capture_output=True, timeout=timeout, check=False,
                              stdin=subprocess.DEVNULL)
        if code is not None:
            self.assertEqual(done.returncode, code,
                             f"{arguments}\n{(done.stdout + done.stderr).decode(errors='replace')}")
        return done

    def run_json(self, *arguments, **options):
        return json.loads(self.run_terrace(*arguments, "--json", **options).stdout)

    def write_file(self, name, size):
        path = self.root / name
        path.write_bytes(os.urandom(size))
        return path
