"""The benchmark of the adapters' calls uses their internals, so a change there can break it."""

import json
import pathlib
import subprocess
import sys

BENCHMARK = pathlib.Path(__file__).parents[3] / "benchmarks/engine_shapes.py"


def test_each_adapter_saves_and_loads_a_short_prompt():
    """The benchmark fails unless it loads the bytes that it saved."""
    paths = ("cpu-shm", "host-shm")
    options = ("--paths", *paths, "--tokens", "512", "--rounds", "1", "--json")
    report = json.loads(subprocess.check_output([sys.executable, BENCHMARK, *options]))
    for path in paths:
        assert report["figures"][f"{path}: load of large chunks, GB/s"] > 0
