"""A node needs no operator for models that come and go, and an operator can see and erase one."""

import json
import os
import subprocess

import pytest
import terrace
from support.metrics import scrape
from support.waiting import until
from terrace import programs
from terrace.local_node import LocalNode

# The release's check sets 5,000, with the node's default limit.
CHECKPOINTS = int(os.environ.get("TERRACE_CHECKPOINTS", "40"))
LIMIT = () if "TERRACE_CHECKPOINTS" in os.environ else ("--namespaces-per-tenant-max", "32")
KEY, VALUE = bytes(32), b"kv" * 2000


def serve(node, number, name=None, **retention):
    """Opens the namespaces of one start of vLLM, and stores an object in the first."""
    weights = f"{number:012x}" + "f" * 52
    with terrace.Client(node.endpoint) as client:
        model = terrace.Fingerprint("llama", weights_digest=weights, tokens_per_chunk=16)
        blocks = client.namespace(f"blocks-{number}", model)
        label = terrace.Fingerprint(
            name or f"step-{number}", weights_digest=weights, engine_layout="vllm, label"
        )
        client.namespace(f"label-{number}", label)
        for kind in ("inputs", "documents", "notes", "former", "windows"):
            client.namespace(f"{kind}-{number}", model)
        stored = blocks.put(KEY, [bytearray(VALUE)], retention=terrace.Retention(**retention))
        return stored.wait()


def cli(node, *arguments, code=0):
    command = [programs.path_of("terrace"), "--node", node.endpoint, "--json", *arguments]
    done = subprocess.run(command, capture_output=True, check=False)
    assert done.returncode == code, done
    return json.loads(done.stdout)


def models(node):
    return {each["names"][0]: each for each in cli(node, "ls", "--models")["models"]}


def resident_kib(node):
    with open(f"/proc/{node.process.pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("RssAnon"))


@pytest.fixture
def disk(tmp_path):
    return "--dram-bytes", "64MiB", "--data-directory", str(tmp_path), "--nvme-bytes", "128MiB"


def test_one_checkpoint_after_another_needs_no_operator(disk, record_property):
    with LocalNode(*disk, *LIMIT) as node:
        with terrace.Client(node.endpoint) as client:
            files = client.namespace("files", terrace.Fingerprint("any"))
            files.put(KEY, [bytearray(VALUE)]).wait().check()
        serve(node, 0, pin=True).check()
        memory = []
        for number in range(1, CHECKPOINTS + 1):
            serve(node, number).check()
            memory += [resident_kib(node)] * (number % (CHECKPOINTS // 5) == 0)
        record_property("resident KiB", memory)
        assert memory[-1] < memory[1] + (8 << 10), memory
        namespaces = scrape(node.metrics_port).total("terrace_server_namespaces")
        dropped = scrape(node.metrics_port).total("terrace_server_namespaces_dropped_total")
        assert dropped > 0
        assert namespaces + dropped == 1 + 7 * (CHECKPOINTS + 1)
        cli(node, "cluster", "status")
        before = models(node)
        assert "step-1" not in before
        assert [before[name]["objects"] for name in ("any", "step-0", f"step-{CHECKPOINTS}")] == [
            1
        ] * 3
        node.stop()
        node.start()
        assert models(node).keys() == before.keys()


def test_purge_takes_one_model_and_its_namespaces_leave(disk):
    with LocalNode(*disk, "--namespace-idle-s", "1") as node:
        for number, name in enumerate(("base", "tuned", "tuned")):
            serve(node, number, name, pin=True).check()
        listed = cli(node, "ls", "--models")["models"]
        assert [each["names"] for each in listed] == [["tuned"], ["tuned"], ["base"]]
        assert [each["pinned_bytes"] for each in listed] == [len(VALUE)] * 3
        assert "tuned@000000000002" in str(cli(node, "purge", "--model", "tuned", "--yes", code=2))
        assert "base" in str(cli(node, "purge", "--model", "bose", "--yes", code=1))
        assert cli(node, "purge", "--model", "tuned@000000000002", "--yes")["objects"] == 1
        assert cli(node, "purge", "--model", "base", "--yes")["model"] == "base@000000000000"
        until(lambda: len(cli(node, "ls", "--namespaces")["namespaces"]) == 7, "14 are dropped")
        assert models(node)["tuned"]["checkpoint"].startswith("000000000001")
        node.kill()
        node.start()
        assert serve(node, 2).status is terrace.Status.OK
        assert [each["objects"] for each in cli(node, "ls", "--models")["models"]] == [1, 1]


def test_the_pins_of_all_models_count_against_their_tenant():
    with LocalNode("--dram-bytes", "64MiB", "--tenant-pinned-bytes-max", "10000") as node:
        results = [serve(node, number, pin=True) for number in range(3)]
        assert [each.status is terrace.Status.OK for each in results] == [True, True, False]
        assert "tenant_pinned_bytes_max" in results[-1].message
        (status,) = cli(node, "tier", "status")["nodes"]
        (tenant,) = status["tenants"]
        assert (tenant["pinned_bytes"], tenant["pinned_bytes_max"]) == (8000, 10000)
        assert (tenant["namespaces"], status["pinned_bytes_max"]) == (21, 20000)
        assert scrape(node.metrics_port).total("terrace_storage_pinned_bytes") == 8000
