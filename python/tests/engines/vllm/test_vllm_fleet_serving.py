"""A short case of the fleet benchmark guards the computed tokens and the writes to the drives."""

import itertools
import json
import pathlib
import random
import subprocess
import sys

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm_internals.identity import release

if release() < (0, 36):
    pytest.skip("the engine without a model needs vLLM 0.36", allow_module_level=True)

BENCHMARK = pathlib.Path(__file__).parents[3] / "benchmarks/fleet_serving.py"
BLOCK_TOKENS = 512
SYSTEM_BLOCKS = 8


def generated_trace():
    """Conversations behind one system prompt, which together exceed the fleet's DRAM."""
    draw = random.Random(1)
    for session, turn in itertools.product(range(1, 100), range(20)):
        own = 120 + 4 * turn
        first = 1000 * session
        blocks = f"0-{SYSTEM_BLOCKS - 1},{first}-{first + own - 1}"
        tokens = (SYSTEM_BLOCKS + own) * BLOCK_TOKENS
        fields = 20 * turn, 0, turn, session, tokens, draw.randrange(200, 800), blocks
        yield "\t".join(map(str, fields))


def test_busy_replicas_compute_no_stored_token_and_copy_no_conversation(tmp_path):
    trace = tmp_path / "generated.kvt"
    trace.write_text("\n".join(generated_trace()))
    case = "--models 8b --routers in-turn --users 16 --seconds 100 --fill 0 --rounds 1 --json"
    command = [sys.executable, BENCHMARK, trace, *case.split(), "--caches", "terrace", "unlimited"]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    figures = {name.rpartition(", ")[2]: value for name, value in report["figures"].items()}
    assert figures["terrace: loads_plain"] > 30, figures
    assert figures["terrace: controller_reports"] > 0, figures
    assert figures["terrace: computed"] <= 1.03 * figures["unlimited: computed"], figures
    assert 0 < figures["terrace: blocks_written"] <= 1.1 * figures["terrace: blocks_saved"], figures
