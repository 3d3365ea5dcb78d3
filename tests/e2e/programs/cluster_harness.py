"""Shared by the tests of clusters: the folder of `terrace cluster init`, and its servers."""

import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

from cli_harness import PROGRAMS
from support.servers import Server
from support.waiting import until

SMALL = ("--in-place", "--dram-bytes", "64MiB")
PAUSE_SECONDS = 0.2  # between two tries of a wait, each of which runs a command


def files_in(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


class FolderCase(unittest.TestCase):
    def setUp(self):
        self.root = pathlib.Path(tempfile.mkdtemp(prefix="terrace cluster's "))
        self.addCleanup(shutil.rmtree, self.root)
        self.folder = self.root / "terrace-cluster"

    def shell(self, script, *arguments, code=0):
        done = subprocess.run(
            ["sh", "-ec", script, "sh", *map(str, arguments)],
            cwd=self.root,
            env={**os.environ, "PATH": f"{PROGRAMS}:{os.environ['PATH']}"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        if code is not None:
            self.assertEqual(done.returncode, code, f"{arguments}\n{done.stdout}{done.stderr}")
        return done

    def init(self, *arguments, code=0):
        done = self.shell('terrace cluster init --json "$@"', *arguments, code=code)
        return json.loads(done.stdout)


class RunningCase(FolderCase):
    def spawn(self, *command):
        """Starts a program that prints no ready line."""
        quiet = subprocess.DEVNULL
        process = self.enterContext(subprocess.Popen(command, stdout=quiet, stderr=quiet))
        self.addCleanup(process.kill)

    def start(self, written):
        """Starts what init has written, and returns the servers by their address."""
        started = {}
        for role, program in (("controller", "terrace-controller"), ("node", "terraced")):
            for host in written["hosts"]:
                if host[role]:
                    config = self.folder / host["folder"] / f"etc/terrace/{role}.toml"
                    server = Server([PROGRAMS / program, "--config", config])
                    self.addCleanup(server.kill)
                    self.assertEqual(server.ready["event"], "ready")
                    started[host[role]] = server
        return started

    def admin(self, *arguments, code=0):
        return self.shell('. terrace-cluster/admin.env; terrace "$@"', *arguments, code=code)

    def ask(self, *arguments, code=0):
        return json.loads(self.admin(*arguments, "--json", code=code).stdout)

    def wait_until(self, condition, what):
        """A node gets a new view with its next heartbeat."""
        until(condition, what, pause=PAUSE_SECONDS)

    def wait_for_states(self, states):
        status = None

        def has_states():
            nonlocal status
            status = self.ask("cluster", "status", code=None)
            return {node["node"]: node["state"] for node in status["nodes"]} == states

        until(has_states, f"the states are {states}", pause=PAUSE_SECONDS, details=lambda: status)
        return status

    def as_engine(self, tenant, node):
        token = self.folder / f"engines/{tenant}.token"
        return ("--node", node, "--tenant", tenant, "--token-file", token)

    def names(self, *arguments):
        return sorted(entry["name"] for entry in self.ask("ls", *arguments)["objects"])
