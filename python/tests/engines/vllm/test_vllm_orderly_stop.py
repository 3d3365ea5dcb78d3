"""A real vLLM server gets the signal to stop while only its own cache has the claimed prompts."""

import itertools
import json

import pytest
import terrace
import vllm_engine

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm.internals.identity import release

if release() < (0, 36):
    pytest.skip("claims need vLLM 0.36", allow_module_level=True)
from fleet_hosts import CONNECTOR, TINY
from terrace.evaluation.vllm_server import VllmServer, metric
from terrace.local_node import LocalNode
from vllm_checks import engine_on, forked
from vllm_reuse import random_tokens

# vLLM's cache holds 10 prompts, and the node about 14. So neither alone has a hit in a cycle.
PROMPTS = [random_tokens(number, 540) for number in range(18)]
STORED_TOKENS = 512
SIZES = ("--num-gpu-blocks-override", "175", "--max-num-batched-tokens", "256")
CYCLES = 5
NEWEST = 9


@forked
def test_a_server_saves_its_claimed_prompts_after_the_signal(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", terrace.__path__[0] + "/..")
    model = vllm_engine.write_model(tmp_path)
    arguments = (*TINY, *SIZES, "--kv-transfer-config", json.dumps(CONNECTOR))
    arguments += ("--shutdown-timeout", "30")
    with LocalNode("--dram-bytes", "16MiB", "--policy", "lru") as node:
        with VllmServer(model, 1024, node.endpoint, arguments=arguments) as server:
            for prompt in itertools.chain(*[PROMPTS] * CYCLES):
                request = {"model": "tiny", "prompt": prompt, "max_tokens": 4}
                server.call("/v1/completions", request)
            assert metric(node.metrics_port, "terrace_storage_claimed_evictions_total") > 0
            assert min(cached_tokens(node, model)) < STORED_TOKENS
        assert cached_tokens(node, model) == [STORED_TOKENS] * NEWEST


def cached_tokens(node, model):
    """Of the newest prompts, in another engine."""
    with engine_on(node, model, {"access": "load"}) as engine:
        prompts = [{"prompt_token_ids": each} for each in PROMPTS[-NEWEST:]]
        return engine.answer(prompts, 1).cached
