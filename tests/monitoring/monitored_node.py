"""A real node with three tiers, a real Prometheus that reads it, and load from several tenants."""
import json
import pathlib
import subprocess
import sys
import tempfile
import urllib.error
import urllib.parse
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "python/tests"))  # for monitored_engines.py, which runs by itself
from support.ports import free_port
from support.servers import ANY_NODE_PORTS, Server
from support.waiting import until

RULES = ROOT / "deploy/prometheus/terrace.rules.yml"
QUERY_SECONDS = 120  # Prometheus' own limit
CONFIG = """
global: {{scrape_interval: {interval}, evaluation_interval: {interval}}}
rule_files: ["{rules}"]
scrape_configs: {jobs}
"""
# Tenant, client, durability, and the KV of one block. The tiers hold only a part of it all.
ENGINES = (
    ("chat", "engine-1", "memory", "layers=4,kv_heads=1,head_dim=32,tokens=512"),
    ("chat", "engine-2", "memory", "layers=4,kv_heads=1,head_dim=32,tokens=512"),
    ("agents", "engine-3", "shared", "layers=4,kv_heads=2,head_dim=32,tokens=512"),
)


def ask(server: str, path: str, **parameters: object) -> dict:
    """`data` of an answer of Prometheus. ValueError: it refuses the question."""
    url = f"{server}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
    try:
        with urllib.request.urlopen(url, timeout=QUERY_SECONDS) as answer:
            return json.load(answer)["data"]
    except urllib.error.HTTPError as refused:
        if refused.code == 503:  # Prometheus still starts
            raise
        raise ValueError(f"{parameters}: {refused.read().decode()}") from refused


class MonitoredNode:
    def __init__(self, programs: pathlib.Path, interval: str = "500ms",
                 other_jobs: dict[str, list[str]] | None = None) -> None:
        self.programs = programs
        self.asked_at: float | None = None  # Unix time that queries are about; None: now
        self.scratch = tempfile.TemporaryDirectory(prefix="terrace-monitoring-")
        root = pathlib.Path(self.scratch.name)
        (root / "shared").mkdir()
        self.node = Server(
            [programs / "terraced", "--dev", *ANY_NODE_PORTS,
             "--data-directory", root / "data", "--nvme-bytes", "128MiB",
             "--dram-bytes", "64MiB", "--slab-bytes", "8MiB", "--shared-directory", root / "shared",
             "--shared-bytes-max", "1GiB", "--shared-sweep-period-ms", "1000"])
        self.name = self.node.name
        ports = self.node.ready
        address = f"127.0.0.1:{free_port()}"
        targets = {"terrace": [f"127.0.0.1:{ports['metrics_port']}"], "prometheus": [address],
                   **(other_jobs or {})}
        jobs = [{"job_name": job, "static_configs": [{"targets": each}]}
                for job, each in targets.items()]
        config = root / "prometheus.yml"
        config.write_text(CONFIG.format(interval=interval, rules=RULES, jobs=json.dumps(jobs)))
        self.url = f"http://{address}"
        self.prometheus = subprocess.Popen(
            ["prometheus", f"--config.file={config}", f"--storage.tsdb.path={root / 'series'}",
             f"--web.listen-address={address}", "--log.level=error"])
        try:
            self.wait_for(lambda: self.value('up{job="terrace"}') == 1, "Prometheus reads the node")
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        self.prometheus.terminate()
        self.node.stop()
        self.prometheus.wait(timeout=30)
        self.scratch.cleanup()

    def wait_for(self, condition, what: str, seconds: float = 20) -> None:
        until(condition, what, seconds)

    def ask(self, path: str, **parameters: str) -> object:
        return ask(self.url, path, **parameters)

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        """Labels and value of each series of an expression, at `asked_at`."""
        at = {} if self.asked_at is None else {"time": str(self.asked_at)}
        result = self.ask("query", query=expression, **at)["result"]
        return [(series["metric"], float(series["value"][1])) for series in result]

    def value(self, expression: str) -> float | None:
        """The value of an expression with one series. None: it has no series, or more."""
        try:
            answer = self.query(expression)
        except OSError:  # Prometheus does not listen yet
            return None
        return answer[0][1] if len(answer) == 1 else None

    def start_load(self, seed: int, requests: int) -> list[subprocess.Popen]:
        """Every engine replays requests with common prefixes, at the same time."""
        return [subprocess.Popen(
            [self.programs / "terrace", "--node", self.name, "--tenant", tenant, "--client-name",
             client, "--json", "replay", "--trace", "generated", "--speed", "0", "--durability",
             durability, "--geometry", geometry, "--requests", str(requests), "--seed", str(seed)],
            stdout=subprocess.PIPE, text=True) for tenant, client, durability, geometry in ENGINES]

    def load(self, seed: int, requests: int) -> list[dict]:
        """The reports of the engines."""
        return [json.loads(engine.communicate()[0]) for engine in self.start_load(seed, requests)]
