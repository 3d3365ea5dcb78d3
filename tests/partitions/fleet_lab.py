"""A cluster whose hosts each have a network namespace, a name and a boot id of their own. So a
client takes only the node of its own host for a local one."""

import json
import os
import pathlib
import subprocess
import sys
import uuid
from collections.abc import Collection, Sequence
from typing import Any

from network import Network
from support.metrics import Page, scrape
from support.waiting import until

HERE = pathlib.Path(__file__).resolve().parent
BRIDGE = "data"
ADMIN = "admin"  # the host of the controller and of the commands
METRICS_PORT = 7412
AS_HOST = (
    'mount --bind "$1" /proc/sys/kernel/random/boot_id; echo "$2" >/proc/sys/kernel/hostname;'
    ' shift 2; exec "$@"'
)


class FleetLab:
    """`nodes` and `other_hosts` are names of hosts. Raises NotPermittedError without root."""

    def __init__(
        self,
        programs: pathlib.Path,
        folder: pathlib.Path,
        nodes: Sequence[str],
        other_hosts: Sequence[str] = (),
        wired: Collection[str] = (),
        *,
        roomy: Collection[str] = (),
    ) -> None:
        """The nodes of `roomy` hosts have more DRAM."""
        self.programs, self.folder, self.nodes = programs, folder, nodes
        self._roomy = roomy
        self.network = Network({host: [BRIDGE] for host in (ADMIN, *nodes, *other_hosts)}, wired)
        self.servers: dict[str, subprocess.Popen[str]] = {}

    def close(self) -> None:
        self.network.close()

    def address(self, host: str) -> str:
        return self.network.address(host, BRIDGE)

    def start(self, host: str, *command: object, **options: Any) -> subprocess.Popen[str]:
        boot_id = self.folder / f"{host}.boot"
        if not boot_id.exists():
            boot_id.write_text(f"{uuid.uuid4()}\n")
        as_host = "unshare", "--mount", "--uts", "sh", "-ec", AS_HOST, "-", boot_id, host
        with (self.folder / f"{host}.log").open("a") as log:
            return self.network.start(
                host, *as_host, *command, stdout=subprocess.PIPE, stderr=log, **options
            )

    def start_cluster(self, *node_options: str) -> None:
        self._start_server(ADMIN, "terrace-controller")
        for host in self.nodes:
            self.start_node(host, *node_options)
        for host in self.nodes:
            said = self.terrace("node", "ready", "--wait", "1m", node=host)
            assert said["ok"], said
        until(lambda: not self.problems(), "all nodes have joined", details=self.problems)

    def start_node(self, host: str, *options: str) -> None:
        joins = "--join", self.address(ADMIN), "--advertise", self.address(host), "--node-id", host
        sizes = "--dram-bytes", "1GiB" if host in self._roomy else "32MiB", "--slab-bytes", "4MiB"
        self._start_server(host, "terraced", *joins, *sizes, *options)

    def _start_server(self, host: str, program: str, *options: str) -> None:
        server = self.start(
            host, self.programs / program, "--dev", "--listen-host", "0.0.0.0", *options
        )
        self.servers[host] = server
        assert "ready" in server.stdout.readline(), (self.folder / f"{host}.log").read_text()

    def terrace(self, *arguments: str, node: str = "") -> dict[str, Any]:
        endpoint = self.address(node or self.nodes[0])
        command = self.programs / "terrace", "--node", endpoint, "--json", *arguments
        with self.network.on(ADMIN):
            done = subprocess.run(command, capture_output=True, check=False)
        said = json.loads(done.stdout)
        assert said["ok"] == (done.returncode == 0), done
        return said

    def problems(self) -> list[str]:
        return self.terrace("cluster", "status")["problems"]

    def metrics(self, host: str) -> Page:
        with self.network.on(ADMIN):
            return scrape(METRICS_PORT, self.address(host))

    def connections_opened(self, host: str) -> int:
        """Counts the TCP connections that programs of the host have begun."""
        with self.network.on(host):
            table = pathlib.Path("/proc/thread-self/net/snmp").read_text()
        names, values = (line.split() for line in table.splitlines() if line.startswith("Tcp:"))
        return int(values[names.index("ActiveOpens")])

    def engine(self, host: str, **options: object) -> "Engine":
        """`options`: of fleet_engine.Calls."""
        options = {"endpoints": self.address(self.nodes[0])} | options
        variables = os.environ | {"PYTHONPATH": str(HERE.parents[1] / "python")}
        variables.setdefault("TERRACE_LIBRARY", str(self.programs.parent / "libterrace.so"))
        command = sys.executable, "-B", HERE / "fleet_engine.py", json.dumps(options)
        process = self.start(host, *command, stdin=subprocess.PIPE, env=variables)
        return Engine(process, self.folder / f"{host}.log")


class Engine:
    """Calls the methods of fleet_engine.Calls in another process."""

    def __init__(self, process: subprocess.Popen[str], log: pathlib.Path) -> None:
        self.process, self._log = process, log

    def call(self, method: str, *arguments: object, **options: object) -> Any:
        print(json.dumps([method, arguments, options]), file=self.process.stdin, flush=True)
        answer = self.process.stdout.readline()
        assert answer, self._log.read_text()
        return json.loads(answer)
