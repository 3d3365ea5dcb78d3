"""A real controller, and a real node on each simulated host."""

from __future__ import annotations

import collections
import contextlib
import os
import pathlib
import subprocess
import tempfile
from collections.abc import Sequence

import bench_report
import terrace
from support.metrics import scrape
from support.waiting import until
from terrace import programs
from terrace.local_node import LocalNode

from fleet_parts.caches import Hardware
from fleet_parts.events import Process
from fleet_parts.shared_clock import SharedClock

_CAPACITY_TOLERANCE = 0.03
_HEARTBEAT_SECONDS = 1
_WRITE_PERIOD_SECONDS = 10  # between two looks at what the nodes have written
# These only save the benchmark's own time.
_NODE_OPTIONS = ("--io-threads", "1", "--scrub-period-s", "0")
# No run fills the bucket. A tiny block stands for more than a node reads with one request.
_BUCKET_OPTIONS = ("--shared-bytes-max", "8GiB", "--shared-read-bytes", "8KiB")
_STOP_SECONDS = 30  # that a host's engine gets, and then its node
_DRAIN_POLL_SECONDS = 0.1


def reach_nodes(client: terrace.Client, endpoints: Sequence[str], own_host: int) -> dict[int, int]:
    """Waits until the client reaches each host's node. Returns the hosts by their nodes' ids."""

    def reaches_all() -> bool:
        return sum(node.up and node.state == "up" for node in client.nodes()) == len(endpoints)

    until(reaches_all, "the client reaches all nodes")
    local = [node.endpoint for node in client.nodes() if node.data_path == "shm"]
    own_endpoint = endpoints[own_host]
    if local != [own_endpoint]:
        raise RuntimeError(f"a client shares memory with {local}, but its node is {own_endpoint}")
    return {node.id: endpoints.index(node.endpoint) for node in client.nodes()}


class Cluster(contextlib.ExitStack):
    def __init__(self, hardware: Hardware) -> None:
        super().__init__()
        self._hardware = hardware
        self._folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        self.clock = SharedClock(str(self._folder))
        self.nodes: list[LocalNode] = []  # by host
        self._controllers: list[LocalNode] = []  # by cluster
        self._frozen: set[int] = set()
        self._written = [collections.Counter[str]() for _ in hardware.links]  # by host

    def start(self, node_options: Sequence[str]) -> None:
        """Raises Unmeasurable if a node refuses these options, or they change its sizes."""
        for _ in range(self._hardware.clusters):
            self._controllers.append(self._start_server(program="terrace-controller"))
        options = list(_NODE_OPTIONS)
        if self._hardware.has_bucket:
            bucket = self._folder / "bucket"
            bucket.mkdir()
            options += ["--shared-directory", str(bucket), *_BUCKET_OPTIONS]
        for host in range(len(self._hardware.links)):
            controller = self._controllers[host // self._hardware.cluster_size]
            join = ("--join", controller.endpoint)
            self.nodes.append(self._start_node(host, [*options, *join, *node_options]))
        self._hardware.events.start(self._let_heartbeats_pass())
        self._hardware.events.start(self._follow_writes())

    def _start_server(self, *options: str, program: str = "terraced") -> LocalNode:
        try:
            server = LocalNode(*options, program=program)
        except RuntimeError as error:
            raise bench_report.Unmeasurable(error) from None
        self.callback(server.kill)
        self.clock.processes.append(server.process.pid)
        return server

    def _start_node(self, host: int, options: Sequence[str]) -> LocalNode:
        sizes = self._hardware.host
        tiers = {"dram": sizes.dram_mib << 20, "nvme": sizes.data_file_mib << 20}
        name = f"node-{host}"
        self.clock.enter_host(host)
        node = self._start_server(
            *("--node-id", name, "--failure-domain", name),
            f"--dram-bytes={sizes.dram_mib}MiB",
            *self._drive_options(name),
            *options,
        )
        metrics = scrape(node.metrics_port)
        for tier, size in tiers.items():
            capacity = metrics.value(f'terrace_storage_capacity_bytes{{tier="{tier}"}}')
            if abs(capacity - size) > _CAPACITY_TOLERANCE * size:
                raise bench_report.Unmeasurable(
                    f"a node has {capacity:.0f} bytes of {tier}, but vLLM's tiers have {size}"
                )
        return node

    def _drive_options(self, name: str) -> list[str]:
        sizes = self._hardware.host
        if not sizes.drives:
            return []
        files = [str(self._folder / f"{name}-drive-{drive}") for drive in range(sizes.drives)]
        return [
            *("--data-directory", str(self._folder / name)),
            *("--data-file", ",".join(files)),
            f"--nvme-bytes={sizes.data_file_mib // sizes.drives}MiB",
        ]

    def _let_heartbeats_pass(self) -> Process:
        """After a longer leap of the clock, the controller would take the nodes for silent."""
        while True:
            self.clock.publish()
            self.clock.settle_with_controller()
            yield self._hardware.events.now + _HEARTBEAT_SECONDS

    def _follow_writes(self) -> Process:
        while True:
            yield self._hardware.events.now + _WRITE_PERIOD_SECONDS
            self._charge_writes()

    def _charge_writes(self) -> None:
        if self._hardware.host.is_detailed:  # its objects are not whole blocks
            return
        for host, links in enumerate(self._hardware.links):
            if host in self._frozen:
                continue
            metrics = scrape(self.nodes[host].metrics_port)
            for name, metric, route in (
                ("blocks_stored", "puts_committed", []),  # with copies
                ("blocks_evicted_as_claimed", "claimed_evictions", []),
                ("blocks_skipped", "demotions_skipped", []),
                ("blocks_written", "demotions", [links.drive]),
                ("blocks_to_bucket", "shared_publishes", [links.sending, links.bucket]),
            ):
                total = int(metrics.total(f"terrace_storage_{metric}_total"))
                new = total - self._written[host][name]
                self._written[host][name] = total
                for link in route:
                    link.add(None, new * self._hardware.host.block_bytes)

    def counters(self) -> collections.Counter[str]:
        self._charge_writes()
        metrics = scrape(self._controllers[-1].metrics_port)
        of_controller = collections.Counter(
            controller_reports=int(metrics.total("terrace_controller_reports_total")),
            cluster_views=int(metrics.total("terrace_controller_cluster_epoch")),
        )
        counters = sum(self._written, of_controller)
        # A node writes a checkpoint minutes after its save, so that write counts with the save.
        kept = counters["blocks_stored"] - counters["blocks_skipped"]
        counters["blocks_to_write"] = max(kept, counters["blocks_written"])
        return counters

    def freeze(self, host: int) -> None:
        self._frozen.add(host)
        self.nodes[host].freeze()

    def retire_first_cluster(self) -> None:
        self._hardware.events.start(self._drain_and_stop())

    def _drain_and_stop(self) -> Process:
        """As the manual removes nodes. Without a bucket, the last one cannot be drained."""
        hosts = range(self._hardware.cluster_size)
        yield self._hardware.events.now + _STOP_SECONDS
        for host in hosts if self._hardware.has_bucket else ():
            yield from self._drain(host)
        self._charge_writes()
        self._frozen.update(hosts)
        for host in hosts:
            self.nodes[host].process.terminate()
        yield self._hardware.events.now + _STOP_SECONDS
        for host in hosts:
            self.nodes[host].kill()

    def _drain(self, host: int) -> Process:
        """The command has the real clock, so the simulated time passes no faster meanwhile."""
        address = self.nodes[host].endpoint
        command = [programs.path_of("terrace"), "--node", address, "cluster", "drain", address]
        environment = os.environ | {"LD_PRELOAD": ""}
        with subprocess.Popen(
            command, env=environment, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        ) as drain:
            while True:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    output, _ = drain.communicate(timeout=_DRAIN_POLL_SECONDS)
                    break
                yield self._hardware.events.now + _DRAIN_POLL_SECONDS
                self.clock.publish()
        if drain.returncode:
            raise bench_report.Unmeasurable(f"the drain of node-{host} has failed: {output}")
        self._written[host]["nodes_drained"] = 1
