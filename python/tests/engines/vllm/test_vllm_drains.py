"""Conversations behind a system prompt hit after their node was drained and removed. The oracle is
vLLM without a connector, for the answers and for the hits."""

import pytest
from vllm_engine import write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from cluster_rig import Cluster
from families.engines import FamilyEngine, check
from vllm_models import write_state_model
from vllm_reuse import random_tokens

NODES = 4
SYSTEM = random_tokens(0, 256)
# Each answer completes a block. Some complete the conversation's first run too. The shortest come
# last, when the nodes know that their copies of the system prompt are shared. Until then, a client
# takes every prompt for the next turn of a conversation whose only block is the system prompt.
QUESTION_TOKENS = [702, 606, 510, 286, 254, 253, 94, 30]
ANSWER_TOKENS = 5
MODELS = {
    "dense": (lambda folder: write_model(folder, layers=2), {}),
    "windows": (lambda folder: write_model(folder, window=128, layers=2), {}),
    "states": (write_state_model, {"block_size": 256, "prefix_match_unit": 32}),
}


@pytest.mark.parametrize("kind", MODELS)
def test_the_next_turns_hit_after_a_drain(tmp_path, kind):
    write, arguments = MODELS[kind]
    model = write(tmp_path)
    first = [SYSTEM + random_tokens(tokens, tokens) for tokens in QUESTION_TOKENS]
    # By default, vLLM's own cache keeps no window at the end of an answer.
    all_windows = {"prefix_cache_retention_interval": None} if kind == "windows" else {}
    with FamilyEngine(model, **arguments, **all_windows) as oracle:
        second, right = [], []
        for prompt in first:
            (answer,) = oracle.ask([prompt], ANSWER_TOKENS)
            second.append(prompt + answer.tokens + random_tokens(1, 50))
            right += oracle.ask(second[-1:], 2)
    with Cluster() as cluster:
        leaving = cluster.add(dram="64MiB")
        with FamilyEngine(model, leaving, **arguments) as engine:
            for prompt in first:
                engine.alone(prompt, ANSWER_TOKENS)
        for _ in range(NODES - 1):
            cluster.add(dram="64MiB")
        assert cluster.terrace("cluster", "drain", "n0")["ok"]
        assert cluster.terrace("cluster", "remove", "n0")["ok"]
        leaving.kill()
        with FamilyEngine(model, cluster.first(), **arguments) as engine:
            said = [engine.alone(prompt) for prompt in second]
    for ours, theirs in zip(said, right, strict=True):
        check(ours, theirs)
    assert [each.cached for each in said] == [each.cached for each in right]
