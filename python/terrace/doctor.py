"""`python -m terrace doctor`: does this Python have what an engine needs to use Terrace?"""

from __future__ import annotations

import argparse
import importlib.metadata
import json
import os
import platform
from dataclasses import asdict, dataclass
from typing import Any

from terrace.client import Client, version
from terrace.errors import Error

# engine -> the releases that were tested, first and last
ENGINES = {"vllm": ("0.30", "0.36"), "lmcache": ("0.5.6", "0.5.7"), "sglang": ("0.5.23", "1.0.2")}
EXAMPLES = """examples:
  python -m terrace doctor
  TERRACE_ENDPOINTS=10.0.0.1:7410 python -m terrace doctor --json

exit codes: 0 nothing is wrong, 1 something is"""


@dataclass(frozen=True)
class Check:
    """One line of the answer, as `terrace doctor` prints it."""

    check: str
    verdict: str  # ok, warn or fail
    found: str
    advice: str = ""


def _version_of(package: str) -> str | None:
    for name in (package, f"{package}-cpu"):  # vLLM's build for CPUs has a name of its own
        try:
            return importlib.metadata.version(name)
        except importlib.metadata.PackageNotFoundError:
            continue
    return None


def _numbers(text: str, count: int) -> list[int]:
    return [int("0" + "".join(filter(str.isdigit, part))) for part in text.split(".")[:count]]


def check_engine(engine: str, tested: tuple[str, str]) -> Check | None:
    """None: the engine is not installed."""
    found = _version_of(engine)
    if found is None:
        return None
    length = len(tested[0].split("."))
    if _numbers(tested[0], length) <= _numbers(found, length) <= _numbers(tested[1], length):
        return Check(engine, "ok", found)
    advice = f"tested: {tested[0]}" + (f" to {tested[1]}" if tested[0] != tested[1] else "")
    return Check(engine, "warn", found, f"{advice}; another release may have another interface")


def check_plugin() -> Check:
    """vLLM finds the connector through this entry point."""
    points = importlib.metadata.entry_points(group="vllm.general_plugins")
    if any(point.name == "terrace" for point in points):
        return Check("vllm plug-in", "ok", "vLLM finds the connector by its name")
    return Check(
        "vllm plug-in",
        "warn",
        "the package terrace is not installed here, only imported",
        "install Terrace's wheel or checkout with pip, or name the module: "
        '"kv_connector_module_path": "terrace.engines.vllm_connector"',
    )


def check_allocator() -> Check:
    """vLLM looks for exactly this text in this variable."""
    if "expandable_segments:True" not in os.environ.get("PYTORCH_CUDA_ALLOC_CONF", ""):
        return Check("vllm allocator", "ok", "no expandable_segments in PYTORCH_CUDA_ALLOC_CONF")
    return Check(
        "vllm allocator",
        "warn",
        "PYTORCH_CUDA_ALLOC_CONF has expandable_segments:True, with which vLLM refuses connectors",
        "remove it, or start vLLM with --enable-cumem-allocator",
    )


def check_nodes() -> list[Check]:
    """Opens a client as the engines do, from the environment."""
    try:
        with Client(open_timeout=2.0, wait_for_node=True) as client:
            return [
                Check(f"node {node.endpoint}", "ok", f"{node.version}, {node.data_path}")
                if node.up
                else Check(f"node {node.endpoint}", "fail", "does not answer", "start it")
                for node in client.nodes()
            ]
    except (Error, ValueError) as error:
        advice = "start a node (terraced --dev), or set TERRACE_ENDPOINTS and TERRACE_TOKEN_FILE"
        return [Check("nodes", "fail", str(error), advice)]


def all_checks() -> list[Check]:
    checks = [Check("terrace", "ok", f"{version()}, Python {platform.python_version()}")]
    engines = [found for name, tested in ENGINES.items() if (found := check_engine(name, tested))]
    checks += engines or [
        Check("engines", "warn", "none", "install vllm, lmcache or sglang into this environment")
    ]
    if any(engine.check == "vllm" for engine in engines):
        checks += [check_plugin(), check_allocator()]
    return checks + check_nodes()


def run(options: argparse.Namespace) -> int:
    checks = all_checks()
    if options.lines:  # for `terrace doctor --engine`
        for check in checks:
            fields = (check.verdict, check.check, check.found, check.advice)
            print("\t".join(" ".join(field.split()) for field in fields))
        return 0
    if options.json:
        print(json.dumps({"checks": [asdict(check) for check in checks]}))
    else:
        for check in checks:
            print(f"{check.verdict:5} {check.check:14} {check.found}")
            if check.advice:
                print(f"      {check.advice}")
    return 1 if any(check.verdict == "fail" for check in checks) else 0


def add_command(commands: Any) -> None:
    parser = commands.add_parser(
        "doctor",
        help="check this Python's engines and the nodes",
        description=__doc__,
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    parser.add_argument("--lines", action="store_true", help=argparse.SUPPRESS)
    parser.set_defaults(run=run)
