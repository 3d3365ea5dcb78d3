"""Two hosts, each with a vLLM server and a node of one cluster, and a host for routers. They are
network namespaces, so an engine has shared memory only with its own node, and what listens on all
addresses stays inside."""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from support.waiting import until
from support.web import DIRECT
from terrace import programs
from terrace.evaluation.vllm_server import BLOCK_TOKENS, EVENTS, VllmServer
from terrace.local_node import LocalNode

sys.path.append(str(pathlib.Path(__file__).parents[2] / "tests/partitions"))
from network import Network

HOSTS = ("a", "b")
CPUS = os.sched_getaffinity(0)
NVME_BYTES = 64 << 20
# LocalNode reserves a port only on the caller's loopback, so the kernel could give that port to
# another socket of the node's host. This one is below the ports that the kernel gives out.
CONTROL_PORT = 7410
# A busy machine must not hide a node's answer.
OPTIONS = {"always_load": True, "find_deadline": 5, "node_patience": 2, "prefill_deadline": 3}
CONNECTOR = {
    "kv_connector": "TerraceConnector",
    "kv_connector_module_path": "terrace.engines.vllm_connector",  # the package is not installed
    "kv_role": "kv_both",
    "kv_connector_extra_config": OPTIONS,
}
TINY = ("--skip-tokenizer-init", "--served-model-name", "tiny", "--kv-cache-memory-bytes", "64M")
TINY += ("--return-tokens-as-token-ids",)


class HostNode(LocalNode):
    def __init__(self, network, host, folder, controller):
        self._network, self._host, self.address = network, host, network.address(host, "lan")
        super().__init__(
            *("--listen-host", self.address, "--join", controller, "--node-id", host),
            *("--dram-bytes", "32MiB", "--policy", "lru", "--data-directory", str(folder / host)),
            *("--nvme-bytes", str(NVME_BYTES)),
        )

    @property
    def endpoint(self):
        return f"{self.address}:{self.control_port}"

    def start(self):
        self.control_port = CONTROL_PORT
        with self._network.on(self._host):
            super().start()


class Fleet:
    """The calling thread is on the host of the routers until `stack` ends."""

    def __init__(self, stack, folder, model):
        self._network = network = Network({host: ["lan"] for host in ("router", *HOSTS)})
        stack.callback(network.close)
        stack.enter_context(network.on("router"))
        address = network.address("router", "lan")
        command = (programs.path_of("terrace-controller"), "--dev", "--listen-host", address)
        network.start("router", *command, stdout=subprocess.PIPE).stdout.readline()
        self.nodes = {}
        for host in HOSTS:
            self.nodes[host] = HostNode(network, host, folder, f"{address}:7413")
            stack.callback(self.nodes[host].kill)

        def serve(host):
            node = self.nodes[host]
            os.sched_setaffinity(0, CPUS)  # vLLM in this process has bound it to one
            with network.on(host):
                server = VllmServer(
                    model, 1024, node.endpoint, host=node.address,
                    arguments=(*EVENTS, *TINY, "--kv-transfer-config", json.dumps(CONNECTOR)),
                )  # fmt: skip
                stack.enter_context(server)
                stack.callback(server.kill)  # a clean stop takes seconds
                return server

        with ThreadPoolExecutor(len(HOSTS)) as threads:
            self.servers = dict(zip(HOSTS, threads.map(serve, HOSTS), strict=True))

    def start_indexer(self):
        """Dynamo's. Returns its query: each host's tokens of a prompt, in DRAM and in all."""
        sources = (f"{i}={self.servers[host].event_source()}" for i, host in enumerate(HOSTS))
        self._network.start(
            "router", sys.executable, "-m", "dynamo.indexer", "--block-size", BLOCK_TOKENS,
            "--workers", ",".join(sources), stderr=subprocess.DEVNULL,
        )  # fmt: skip

        def query(tokens):
            body = json.dumps({"token_ids": tokens, "model_name": "default"}).encode()
            request = urllib.request.Request(
                "http://127.0.0.1:8090/query", body, {"Content-Type": "application/json"}
            )
            found = json.load(DIRECT.open(request))["instances"]
            return {HOSTS[int(i)]: (each["cpu"], each["disk"]) for i, each in found.items()}

        def answers():
            with contextlib.suppress(OSError):
                return query([1] * BLOCK_TOKENS) is not None

        until(answers, "Dynamo's indexer answers")
        return query

    def until_connected(self, others=0):
        """Each node has the sessions of both engines: of a scheduler and a worker each."""
        for node in self.nodes.values():
            command = [programs.path_of("terrace"), "--node", node.endpoint, "--json", "node"]
            until(
                lambda its=command: json.loads(
                    subprocess.run([*its, "status"], capture_output=True, check=False).stdout
                ).get("sessions", 0) >= 2 * len(HOSTS) + others,
                "the engines have connected",
            )  # fmt: skip
