"""A controller, an index service and three nodes, all real and with TLS, and a client."""

import os
import pathlib
import subprocess
import sys
import tempfile

from monitored_node import ROOT
from support.servers import ANY_SERVICE_PORTS, Server

JOB = "cluster"
CERTIFICATE_DAYS = 10
PROMPTS, PROMPT_BLOCKS, BLOCK_TOKENS = 48, 4, 16


class MonitoredCluster:
    def __init__(self, programs: pathlib.Path) -> None:
        self.programs = programs
        self.scratch = tempfile.TemporaryDirectory(prefix="terrace-monitoring-")
        self.processes: dict[str, Server] = {}
        self.control: dict[str, str] = {}  # addresses by the name of the server
        self.metrics: dict[str, str] = {}
        self.certificate, self.key = f"{self.scratch.name}/pem", f"{self.scratch.name}/key"
        request = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
            f" -subj /CN=terrace -addext subjectAltName=IP:127.0.0.1 -days {CERTIFICATE_DAYS}"
        )
        files = ["-out", self.certificate, "-keyout", self.key]
        subprocess.run([*request.split(), *files], check=True, capture_output=True)

    def start(self) -> dict[str, list[str]]:
        """Returns the targets for Prometheus, by job."""
        self.start_server("controller", "terrace-controller", "--data-directory", self.scratch.name)
        join = ["--join", self.control["controller"], "--controller-ca", self.certificate]
        self.start_server("index", "terrace-index")
        join += ["--index", self.control["index"]]
        sizes = ["--dram-bytes", "64MiB", "--slab-bytes", "8MiB"]
        for name in "abc":
            self.start_server(
                name, "terraced", "--data-port", "0", "--node-id", name, *join, *sizes
            )
        nodes = [self.metrics[name] for name in "abc"]
        others = {f"terrace-{name}": [self.metrics[name]] for name in ("controller", "index")}
        return {JOB: nodes, **others}

    def start_server(self, name: str, program: str, *flags: str) -> None:
        tls = ["--tls-certificate", self.certificate, "--tls-key", self.key]
        server = Server([self.programs / program, "--dev", *ANY_SERVICE_PORTS, *tls, *flags])
        self.processes[name] = server
        self.control[name] = server.name
        self.metrics[name] = f"127.0.0.1:{server.ready['metrics_port']}"

    def kill(self, name: str) -> None:
        self.processes.pop(name).kill()

    def stop(self) -> None:
        for name in list(self.processes):
            self.kill(name)
        self.scratch.cleanup()

    def package(self):
        os.environ.setdefault("TERRACE_LIBRARY", str(self.programs.parent / "libterrace.so"))
        sys.path.insert(0, str(ROOT / "python"))
        import terrace

        return terrace

    def use_index(self) -> None:
        terrace = self.package()
        with terrace.Client(
            self.control["a"], tls_ca_file=self.certificate, wait_for_node=True
        ) as client:
            index = client.index()
            index.add(b"scope", [terrace.index.IndexEntry(1, [1.0, 2.0])])
            assert index.search(b"scope", [1.0, 2.0], deadline=10)

    def ask_prompts(self) -> float:
        """Looks up the same prompts each time, and stores what is missing. Returns the share of the
        tokens that the client found."""
        terrace = self.package()
        found = 0
        with terrace.Client(
            self.control["a"], name="engine", tls_ca_file=self.certificate, wait_for_node=True
        ) as client:
            kv = client.namespace("kv", terrace.Fingerprint("any", tokens_per_chunk=BLOCK_TOKENS))
            for prompt in range(PROMPTS):
                keys = kv.raw_keys([bytes([prompt, block]) for block in range(PROMPT_BLOCKS)])
                blocks = kv.match(keys).wait().check().longest
                if blocks < PROMPT_BLOCKS:
                    kv.put(keys, [b"block"] * PROMPT_BLOCKS).wait().check()
                found += blocks
        return found / (PROMPTS * PROMPT_BLOCKS)
