"""The engines that the checks of a family compare. Each check raises AssertionError."""

import contextlib
import json
import pathlib
import subprocess
import tempfile
import time

from matrix.engine import MatrixEngine
from terrace import programs
from terrace.local_node import LocalNode
from vllm_checks import PATIENT, worker_side

ROUNDING = 2e-3  # of log-probabilities in float32
SLOW_BYTES_PER_SECOND = 1 << 20


def _wait_for_saves(_worker):
    for save in worker_side()._saves:
        save.wait()


class FamilyEngine(MatrixEngine):
    """`node` None: without a connector. An option that is None gets its default."""

    def __init__(self, folder, node=None, options=(), **arguments):
        given = {name: each for name, each in (PATIENT | dict(options)).items() if each is not None}
        ours = node and {"endpoints": node.endpoint, **given}
        arguments = {"max_model_len": 2560, "gpu_memory_utilization": 0.7} | arguments
        super().__init__(folder, "family", "plain", "plain", ours, **arguments)
        self.side = node and self.scheduler.connector._scheduler
        self.before_forget = lambda: None

    def __enter__(self):
        return self

    def __exit__(self, *error):
        errors = self.counters().get("unexpected_errors", 0)
        self.close()
        assert any(error) or errors == self.errors_expected

    def alone(self, prompt, tokens=2):
        """Without vLLM's own cache. The nodes have all its saves afterwards."""
        (said,) = self.ask([prompt], tokens)
        self.before_forget()
        self.forget()
        if self.side:
            self.llm.collective_rpc(_wait_for_saves)
        return said

    def gained(self, call, *arguments):
        """The result of the call, and what it has added to the counters."""
        before, result = self.counters(), call(*arguments)
        return result, {name: n - before.get(name, 0) for name, n in self.counters().items()}


class OffloadingEngine(FamilyEngine):
    """vLLM's own offloading, with the node as its tier."""

    def __init__(self, folder, node, options=(), **arguments):
        from host_platform import vllm_offloading
        from terrace.engines.vllm import plugin as vllm_plugin

        vllm_offloading.install()
        vllm_plugin.register()
        tier = dict(type="terrace", endpoints=node.endpoint, find_deadline=10, load_deadline=10)
        extra = dict(options, spec_name="TieringOffloadingSpec", cpu_bytes_to_use=32 << 20)
        transfer = dict(kv_connector="OffloadingConnector", kv_role="kv_both")
        transfer["kv_connector_extra_config"] = extra | {"secondary_tiers": [tier]}
        super().__init__(folder, kv_transfer_config=transfer, **arguments)

    def alone(self, prompt, tokens=2):
        (said,) = self.ask([prompt], tokens)
        for _ in range(4):  # vLLM passes KV on to the tier in later steps
            self.ask([[5]], 1)
            time.sleep(0.05)
        self.forget()
        return said


def check(said, right, slack=ROUNDING):
    wrong = said.differs(right, slack, may_fork=slack > ROUNDING)
    assert not wrong, f"WRONG ANSWER after {said.cached} cached tokens: {wrong}"


def new_node(*options):
    return LocalNode("--dram-bytes", "64MiB", *options)


@contextlib.contextmanager
def slow_node():
    with tempfile.TemporaryDirectory() as folder:
        config = pathlib.Path(folder, "node.toml")
        config.write_text(
            f'[[tenant]]\nname = "default"\nbytes_per_s_max = {SLOW_BYTES_PER_SECOND}\n'
        )
        with new_node("--shm", "false", "--config", str(config)) as node:
            try:
                yield node
            finally:
                node.thaw()


def stored_bytes(node):
    command = [programs.path_of("terrace"), "--node", node.endpoint, "ls", "--namespaces", "--json"]
    namespaces = json.loads(subprocess.check_output(command))["namespaces"]
    return sum(int(each["bytes"]) for each in namespaces if each["name"].startswith("vllm"))
