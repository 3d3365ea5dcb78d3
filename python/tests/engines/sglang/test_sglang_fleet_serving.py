"""Short cases of the fleet benchmark with SGLang's scheduler."""

import json
import pathlib
import subprocess
import sys

BENCHMARK = pathlib.Path(__file__).parents[3] / "benchmarks/fleet_serving.py"


def measure(traffic, case):
    """Raises if Terrace misses a target."""
    options = f"{case} --engine sglang --models 8b --users 4 --seconds 10 --rounds 1 --json"
    report = subprocess.check_output([sys.executable, BENCHMARK, traffic, *options.split()])
    figures = json.loads(report)["figures"]
    return {name.rpartition(", ")[2]: value for name, value in figures.items()}


def test_hits_are_loaded_and_as_fast_as_with_the_host_cache():
    figures = measure("hits", "--caches terrace write-back none")
    assert figures["terrace: loads_plain"] > 30, figures
    assert figures["terrace: computed"] == figures["write-back: computed"] == 1, figures
    assert figures["none: computed"] > 100, figures


def test_a_frozen_node_stops_no_answers():
    figures = measure("hits", "--events frozen-node --caches terrace")
    assert figures["terrace: lookups_failed"] > 5, figures
    assert figures["terrace: requests"] > 5, figures


def test_a_new_replica_hits_in_sglangs_files_only_if_the_drives_are_shared():
    figures = measure("hits", "--replicas 2 --events new-replica --caches own-drives shared-drives")
    assert figures["shared-drives: blocks_loaded"] > 100, figures
    assert figures["shared-drives: computed"] == 1, figures
    assert figures["own-drives: computed"] > 100, figures
    assert figures["own-drives: blocks_written"] > 100, figures
