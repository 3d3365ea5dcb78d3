"""The metrics of the servers, which run for that. Those that need an RDMA card or a client of the
index service come from the sources."""

import contextlib
import dataclasses
import functools
import hashlib
import json
import pathlib
import re
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator

from manual.pages import ROOT
from manual.python_api import constant_of

_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
_PORTS = ("--control-port", "0", "--metrics-port", "0")
_JOIN_SECONDS = 60


@dataclasses.dataclass(frozen=True)
class Metric:
    kind: str
    labels: tuple[str, ...]
    meaning: str


Metrics = dict[str, Metric]


@contextlib.contextmanager
def _server(program: pathlib.Path, *flags: str) -> Iterator[dict[str, int]]:
    """Yields its ports. ValueError has the last line of a server that does not start."""
    environment = {"AWS_ACCESS_KEY_ID": "none", "AWS_SECRET_ACCESS_KEY": "none"}
    command = [str(program), *_PORTS, *flags]
    with (
        tempfile.TemporaryFile("w+") as log,
        subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=log) as process,
    ):
        try:
            assert process.stdout
            if not (ready := process.stdout.readline()):
                process.wait()
                log.seek(0)
                raise ValueError(f"{program.name} does not start: {log.read().splitlines()[-1:]}")
            yield json.loads(ready)
        finally:
            process.kill()


def _scrape(ports: dict[str, int]) -> Metrics:
    with _DIRECT.open(f"http://127.0.0.1:{ports['metrics_port']}/metrics", timeout=30) as answer:
        text = answer.read().decode()
    metrics = {}
    for name, meaning, kind, samples in re.findall(
        r"(?m)^# HELP (\S+) (.*)\n# TYPE \S+ (\S+)\n((?:[^#].*\n)*)", text
    ):
        labels = set(re.findall(r'[{,](\w+)="', samples)) - {"le", "quantile"}
        metrics[name] = Metric(kind, tuple(sorted(labels)), meaning)
    if len(metrics) != text.count("# TYPE "):
        raise ValueError("a metric has no HELP")
    return metrics


def _tls_flags(folder: str) -> list[str]:
    key, certificate = f"{folder}/key", f"{folder}/certificate"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-nodes", "-subj", "/CN=server"]
    command += ["-pkeyopt", "ec_paramgen_curve:prime256v1", "-keyout", key, "-out", certificate]
    command += ["-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run(command, check=True, capture_output=True)
    return ["--tls-key", key, "--tls-certificate", certificate]


def _node(programs: pathlib.Path, *flags: str) -> contextlib.AbstractContextManager[dict[str, int]]:
    usual = ("--dev", "--data-port", "0", "--dram-bytes", "64MiB")
    return _server(programs / "terraced", *usual, *flags)


def _of_node(programs: pathlib.Path, *flags: str) -> Metrics:
    with (
        tempfile.TemporaryDirectory(prefix="terrace-manual-") as data,
        _node(programs, "--data-directory", data, "--nvme-bytes", "64MiB", *flags) as ports,
    ):
        return _scrape(ports)


def _of_bucket(programs: pathlib.Path) -> Metrics | None:
    """None: the node was built without S3."""
    with socket.socket() as closed:  # bound but not listening, like a server that is down
        closed.bind(("127.0.0.1", 0))
        bucket = f"http://127.0.0.1:{closed.getsockname()[1]}/bucket"
        limits = ("--shared-bytes-max", "1GiB", "--shared-timeout-ms", "1000")
        try:
            return _of_node(programs, "--shared-s3", bucket, *limits)
        except ValueError as problem:
            if "libcurl" in str(problem):
                return None
            raise


def _of_cluster(programs: pathlib.Path, tls: list[str], folder: str) -> tuple[Metrics, Metrics]:
    """Of a controller, and of a node that has joined it."""
    pathlib.Path(token := f"{folder}/token").write_text("a token of the manual")
    flags = ["--token-sha256", hashlib.sha256(b"a token of the manual").hexdigest()]
    flags += ["--data-directory", f"{folder}/controller", *tls]
    with _server(programs / "terrace-controller", *flags) as controller:
        flags = ["--join", f"127.0.0.1:{controller['control_port']}", "--controller-ca", tls[-1]]
        flags += ["--controller-token-file", token, "--controller-period-ms", "100"]
        with _node(programs, *flags) as node:
            of_members = {"terrace_controller_member_state", "terrace_controller_reports_total"}
            end = time.monotonic() + _JOIN_SECONDS
            while not of_members <= (metrics := _scrape(controller)).keys():
                if time.monotonic() > end:
                    raise ValueError("the node does not join the controller")
                time.sleep(0.1)
            return metrics, _scrape(node)


def _function(path: str, name: str) -> str:
    """Its source, with adjacent string literals joined."""
    found = re.search(rf"(?ms)^void {name}\(.*?^\}}", (ROOT / path).read_text())
    if not found:
        raise ValueError(f"{path} has no function {name}")
    return re.sub(r'"\s+"', "", found[0])


def _of_rdma() -> Metrics:
    counters, gauges = _function("server/node/metrics/metrics.cc", "add_rdma").split("}},", 1)
    return {
        f"terrace_transport_{name}{suffix}": Metric(kind, ("transport",), meaning)
        for part, kind, suffix in ((counters, "counter", "_total"), (gauges, "gauge", ""))
        for name, meaning in re.findall(r'\{"(\w+)",\s+"(.*?)",', part)
    }


def _of_index_tenants() -> Metrics:
    source = _function("server/index/index_metrics.cc", "add_index_tenant")
    kinds = {"gauge": ("tenant",), "counter": ("reason", "tenant")}
    return {
        name: Metric(kind, kinds[kind], meaning)
        for kind, name, meaning in re.findall(r'(gauge|counter)\("(\w+)",\s+"(.*?)",', source)
    }


def _of_adapter(engine: str, counters: dict[str, str]) -> Metrics:
    """`counters`: their meanings by name. The other metrics are the same in each adapter."""
    tables = (
        (constant_of("terrace.engines.core.counters", "TIER_COUNTERS"), "counter", ("tier",)),
        (counters, "counter", ()),
        (constant_of("terrace.engines.core.counters", "GAUGES"), "gauge", ()),
    )
    return {
        f"{engine}:terrace_{name}": Metric(kind, labels, text)
        for meanings, kind, labels in tables
        for name, text in meanings.items()
    }


def _of_connector() -> Metrics:
    return _of_adapter("vllm", constant_of("terrace.engines.core.counters", "COUNTERS"))


def _of_linker() -> Metrics:
    counters = constant_of("terrace.engines.core.counters", "COUNTERS")
    names = constant_of("terrace.engines.sglang.linker.metrics", "NAMES")
    own = constant_of("terrace.engines.sglang.linker.metrics", "OWN_COUNTERS")
    return _of_adapter("sglang", {name: counters[name] for name in names} | own)


@functools.cache
def collect(programs: pathlib.Path) -> dict[str, Metrics | None]:
    """By "node", "controller", "index", "connector" and "linker", and by the options that add
    metrics to a node. None: this build lacks the option."""
    with tempfile.TemporaryDirectory(prefix="terrace-manual-") as folder:
        tls = _tls_flags(folder)
        controller, member = _of_cluster(programs, tls, folder)
        with _server(programs / "terrace-index", "--dev", *tls) as ports:
            index = _scrape(ports) | _of_index_tenants()
        optional = {"tls_certificate": _of_node(programs, *tls), "join": member}
    node = _of_node(programs)

    def without(others: Metrics, metrics: Metrics | None) -> Metrics | None:
        return metrics and {name: each for name, each in metrics.items() if name not in others}

    further = {**optional, "shared_s3": _of_bucket(programs), "rdma": _of_rdma()}
    return {
        "node": {name: each for name, each in node.items() if "_vectors_" not in name},
        **{option: without(node, metrics) for option, metrics in further.items()},
        "controller": without(node, controller),
        "index": {name: each for name, each in index.items() if "_vectors_" in name},
        "connector": _of_connector(),
        "linker": _of_linker(),
    }
