"""vLLM 0.32 for CPUs: model runner V1, and what the release d893976 has stored with it."""

import json
import os
import pathlib
import subprocess
import sys

import pytest
from conftest import ROOT
from locate_service import locate
from several_nodes import keys_on
from test_vllm_tier_model import engine as engine_with_tier
from vllm_checks import before_next_load, engine_on, scheduler_of, store, vllm_log
from vllm_engine import BLOCK_TOKENS, FULL, prompt, write_model
from vllm_reuse import ask, joined, random_tokens

LEAD, DOCUMENTS = random_tokens(0, 20), [random_tokens(i, 70) for i in (1, 2)]
# It runs with the released package, and this folder's helpers.
RELEASED = """
import json, sys, types
from test_vllm_tier_model import engine as engine_with_tier, finish_stores
from vllm_checks import store
from vllm_engine import Engine, prompt
from vllm_reuse import ingest
import terrace
model, endpoint, other, lead, documents, package = json.loads(sys.argv[1])
assert terrace.__file__.startswith(package)
answers = []
for options, arguments in (
    ({}, {}), ({"kv_form": "exact", "endpoints": other}, {"dtype": "bfloat16"}),
):
    engine = Engine(model, {"endpoints": endpoint, **options}, **arguments)
    answers.append(store(engine, [prompt(0)]).tokens)
    ingest(engine, lead, documents)
    engine.close()
engine = engine_with_tier(model, types.SimpleNamespace(endpoint=other))
engine.answer([prompt(0)])
finish_stores(engine)
engine.close()
print("RESULT", json.dumps(answers))
"""


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("models") / "Tiny-1B")


@pytest.mark.parametrize("layerwise", [False, True])
def test_a_hit_and_a_node_that_dies_before_the_load(model, own_node, layerwise):
    with vllm_log() as log, engine_on(own_node, model, {"layerwise": layerwise}) as engine:
        assert not engine.llm.llm_engine.vllm_config.use_v2_model_runner
        right = store(engine, [prompt(0)]).tokens
        answer = engine.answer([prompt(0)])
        assert (answer.cached, answer.tokens) == ([FULL], right)
        before_next_load(engine, own_node.kill)
        assert engine.answer([prompt(0)]).tokens == right
        assert engine.counters()["blocks_load_failed"] == FULL // BLOCK_TOKENS
    (line,) = [each for each in log if "Terrace features" in each]
    assert ("loading by layer" in line.partition("Off")[0]) == layerwise


def store_with_the_release(model, nodes, folder):
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", "d893976:python", "terrace"])
    subprocess.run(["tar", "-xC", folder], input=archive, check=True)
    here = pathlib.Path(__file__).parent
    path = os.pathsep.join(map(str, [folder, here, here.parents[1]]))
    given = json.dumps([model, *(each.endpoint for each in nodes), LEAD, DOCUMENTS, str(folder)])
    run = subprocess.run(
        [sys.executable, "-c", RELEASED, given], env=os.environ | {"PYTHONPATH": path}, cwd=folder,
        text=True, capture_output=True, check=False,
    )  # fmt: skip
    assert "RESULT" in run.stdout, run.stderr[-3000:]
    return json.loads(run.stdout.partition("RESULT")[2].splitlines()[0])


def test_engines_read_what_the_release_has_stored(model, own_node, node, tmp_path):
    """The second node has the coded blocks, and those of the tier."""
    right, _ = store_with_the_release(model, (own_node, node), tmp_path)
    with engine_on(own_node, model) as engine:
        answer = store(engine, [prompt(0)])
        assert (answer.cached, answer.tokens) == ([FULL], right)
        service = scheduler_of(engine).connector._scheduler._service
        (own,), (former,) = service.groups, service._legacy_groups
        assert len(keys_on(own_node, former.namespace)) == FULL // BLOCK_TOKENS, "it is only read"
        runs, single = (len(keys_on(own_node, own.namespace, runs)) for runs in (True, False))
        assert (runs, runs * own.run_blocks + single) == (1, FULL // BLOCK_TOKENS)
        tokens, ranges = joined(LEAD, DOCUMENTS[::-1], [5])
        assert ask(engine, tokens, {"documents": ranges}, only=[]).reuse["tokens_loaded"] == 140
    with locate(own_node.endpoint, "--deadline-ms", "10s") as find:
        found = find(token_ids=prompt(0)["prompt_token_ids"], model="Tiny-1B")
        assert (found["namespace"], found["nodes"][0]["tokens"]) == (own.namespace.name, FULL)
    with engine_on(own_node, model, max_model_len=2048) as engine:
        assert engine.answer([prompt(0)]).cached == [FULL], "the blocks have moved with their use"
    with engine_on(node, model, {"kv_form": "exact"}, dtype="bfloat16") as engine:
        assert engine.answer([prompt(0)]).cached == [FULL]
        assert engine.counters()["blocks_loaded_from_parts"] == FULL // BLOCK_TOKENS
    engine = engine_with_tier(model, node)
    answer = engine.answer([prompt(0)])
    engine.close()
    assert (answer.cached, answer.tokens) == ([FULL], right)
