"""Engines read what release 0.3.0 has stored, unless its side passes could have damaged that KV.
Each engine has a process of its own."""

import functools
import os
import subprocess
import sys

import pytest
import torch
import vllm_engine  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from conftest import ROOT
from families.models import write_family
from matrix.processes import in_own_process
from vllm_checks import engine_on, store
from vllm_models import write_longcat

KEEPS_HITS = {"Qwen3 with a float32 table": False, "Qwen3": True}
if os.environ.get("TERRACE_LONG_RUN"):
    KEEPS_HITS |= {"gpt-oss": False, "LongCat": False}
    KEEPS_HITS |= dict.fromkeys(("Llama", "Gemma 3", "DeepSeek V3", "Qwen3-Next"), True)


def use_the_release(folder):
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", "7cf5025:python", "terrace"])
    subprocess.run(["tar", "-xC", folder], input=archive, check=True)
    for name in [name for name in sys.modules if name.split(".")[0] == "terrace"]:
        del sys.modules[name]
    sys.path.insert(0, str(folder))
    assert __import__("terrace").__file__.startswith(str(folder))


def hits(node, folder, kind, is_released):
    """Whether a prompt hits the first time, and the second time."""
    if is_released:
        use_the_release(folder)
    family, _, table = kind.partition(" with ")
    if table:
        from vllm.model_executor.models import qwen3

        qwen3.get_rope = functools.partial(qwen3.get_rope, dtype=torch.float32)
    if family == "LongCat":
        model, arguments = write_longcat(folder / "model"), {"load_format": "dummy"}
    else:
        model, arguments = write_family(folder / "model", family), {"dtype": "bfloat16"}
    with engine_on(node, model, {"side_pass": False}, **arguments) as engine:
        return [store(engine, [vllm_engine.prompt(0)], tokens=1).cached > [0] for _ in range(2)]


@pytest.mark.parametrize("kind", KEEPS_HITS)
def test_only_models_that_it_could_damage_lose_their_hits(own_node, tmp_path, kind):
    vllm_engine.import_engine()
    assert in_own_process(hits, own_node, tmp_path, kind, True) == [False, True]
    assert in_own_process(hits, own_node, tmp_path, kind, False) == [KEEPS_HITS[kind], True]
