"""Shared by the tests of the command line: starts a node and runs `terrace`. The first argument of
the test must be the directory of the programs."""
import json
import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import unittest

from support.servers import ANY_NODE_PORTS, Server

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
# The commands would take the nodes, tenant and token of the user who runs the tests.
for _name in list(os.environ):
    if re.fullmatch("TERRACE_(ENDPOINTS|TENANT|TOKEN.*|NAME|DATA_PATH|TLS_.*)", _name):
        del os.environ[_name]


def has_ipv6():
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
            return True
    except OSError:
        return False


class Node(Server):
    """terraced --dev on free ports. `before` is a command that runs it."""

    def __init__(self, directory, *flags, before=(), stderr=None):
        super().__init__(
            [*before, PROGRAMS / "terraced", "--dev", *ANY_NODE_PORTS, "--data-directory", directory,
             "--nvme-bytes", "256MiB", "--dram-bytes", "128MiB", "--slab-bytes", "16MiB", *flags],
            stderr=stderr)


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
