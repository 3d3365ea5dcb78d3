"""The README's way: vLLM's server finds the connector of an installed wheel by its entry point.
tools/check-wheel runs this outside the tree, without conftest.py, with the wheel on PYTHONPATH."""

import pathlib

import terrace
import vllm_engine
from terrace.engines.vllm_server import VllmServer
from terrace.local_node import LocalNode
from vllm_models import write_model_with_tokenizer


def test_the_server_loads_what_it_stored(tmp_path):
    assert pathlib.Path(__file__).parents[1] not in pathlib.Path(terrace.__file__).parents
    model = write_model_with_tokenizer(tmp_path)
    prompt = vllm_engine.prompt(1)["prompt_token_ids"]
    with (
        LocalNode("--dram-bytes", "64MiB") as node,
        VllmServer(model, 512, node.endpoint) as server,
    ):
        computed = server.complete(prompt, 8)
        assert computed["cached_tokens"] == 0
        assert computed["answer"]
        for _ in range(100):  # until the saves have arrived
            server.forget()
            loaded = server.complete(prompt, 8)
            assert loaded["answer"] == computed["answer"]
            if loaded["cached_tokens"] == vllm_engine.FULL:
                return
        raise AssertionError(f"the last request found {loaded['cached_tokens']} tokens")
