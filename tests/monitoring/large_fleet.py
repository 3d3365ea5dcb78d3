"""A real Prometheus with the series of a large fleet. They are copies of a small fleet's series.

The values are made up. No series is always 0, and their order changes from sample to sample. So a
query that does not limit its series, or that limits them only at each step, returns many."""

import collections
import pathlib
import random
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator

from monitored_node import ask
from support.ports import free_port
from support.waiting import until

NODES = 1000
ENGINES_OF_A_NODE = 8
TENANTS = 100
INDEX_SERVICES = 50
SAMPLES = 5
SAMPLE_SECONDS = 60
_BLOCK_SECONDS = 7200  # all samples fall into one block of Prometheus
_START_SECONDS = 300
_FIXED = {
    "terrace_controller_leads": 1,
    "vllm:terrace_nodes_known": NODES,
    "sglang:terrace_nodes_known": NODES,
}
_FLAGS = ("up", "vllm:terrace_nodes_up", "sglang:terrace_nodes_up")  # 0 or 1
Labels = dict[str, str]


def copies_of(labels: Labels) -> Iterator[Labels]:
    """Half of the engines are vLLM. An engine has one rank, and is a client of one node."""
    name, job = labels["__name__"], labels["job"]
    if ":" in name:
        engine = name.partition(":")[0]
        count = NODES * ENGINES_OF_A_NODE // 2 if labels.get("tp_rank", "0") == "0" else 0
        yield from (labels | {"instance": f"{engine}-{number}"} for number in range(count))
    elif job == "terrace-controller":
        members = [{"node": f"node-{number}"} for number in range(NODES)]
        yield from (labels | each for each in (members if "node" in labels else [{}]))
    else:
        for host in range(INDEX_SERVICES if job == "terrace-index" else NODES):
            own = labels | {"instance": f"{job}-{host}"}
            if "tenant" in labels:
                own["tenant"] = f"tenant-{host % TENANTS}"
            clients = [{"client": f"engine-{host}-{each}"} for each in range(ENGINES_OF_A_NODE)]
            yield from (own | each for each in (clients if "client" in labels else [{}]))


def _values_of(name: str, draw: random.Random) -> list[int]:
    if name in _FIXED:
        return [_FIXED[name]] * SAMPLES
    if name in _FLAGS:
        return draw.choices((0, 1), k=SAMPLES)
    values = draw.choices(range(1, 10_000), k=SAMPLES)
    if name.endswith(("_total", "_bucket")):
        return [sum(values[: end + 1]) for end in range(SAMPLES)]
    return values


class LargeFleet:
    def __init__(self, originals: Iterable[Labels]) -> None:
        """`originals`: the series of one node, client, tenant and member, and of each service."""
        self._scratch = tempfile.TemporaryDirectory(prefix="terrace-fleet-")
        root = pathlib.Path(self._scratch.name)
        self.begin = (int(time.time()) // _BLOCK_SECONDS - 1) * _BLOCK_SECONDS
        self.end = self.begin + (SAMPLES - 1) * SAMPLE_SECONDS
        self._write(root / "samples", originals)
        command = ["promtool", "tsdb", "create-blocks-from", "openmetrics", "--quiet"]
        subprocess.run([*command, root / "samples", root / "series"], check=True)
        (root / "empty.yml").write_text("")
        address = f"127.0.0.1:{free_port()}"
        self.url = f"http://{address}"
        self._prometheus = subprocess.Popen([
            "prometheus", f"--config.file={root / 'empty.yml'}", "--log.level=error",
            f"--storage.tsdb.path={root / 'series'}", f"--web.listen-address={address}",
        ])  # fmt: skip
        try:
            until(self._answers, "Prometheus has started", _START_SECONDS)
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        self._prometheus.kill()
        self._prometheus.wait()
        self._scratch.cleanup()

    def answer(self, expression: str, *, is_instant: bool) -> dict:
        """With Prometheus' statistics. Without `is_instant`, it covers all samples."""
        if is_instant:
            return ask(self.url, "query", query=expression, time=self.end, stats="all")
        times = {"start": self.begin + SAMPLE_SECONDS, "end": self.end, "step": SAMPLE_SECONDS}
        return ask(self.url, "query_range", query=expression, stats="all", **times)

    def _answers(self) -> bool:
        try:
            return bool(self.answer("count(up)", is_instant=True)["result"])
        except OSError:
            return False

    def _write(self, path: pathlib.Path, originals: Iterable[Labels]) -> None:
        draw = random.Random(1)
        by_name = collections.defaultdict(list)
        for labels in originals:
            by_name[labels["__name__"]].append(labels)
        times = range(self.begin, self.end + 1, SAMPLE_SECONDS)
        with path.open("w") as file:
            for name, its in by_name.items():
                for copy in (copy for labels in its for copy in copies_of(labels)):
                    text = ",".join(f'{k}="{v}"' for k, v in copy.items() if k != "__name__")
                    samples = zip(_values_of(name, draw), times, strict=True)
                    file.writelines(f"{name}{{{text}}} {value} {at}\n" for value, at in samples)
            file.write("# EOF\n")
