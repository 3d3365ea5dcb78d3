"""Engines share KV if, and only if, their options, weights and adapters are the same. The oracle is
an engine without a connector."""

import shutil

import pytest
from vllm_checks import engine_on, store, vllm_log
from vllm_engine import FULL, prompt, write_model  # before vllm: it sets the environment
from vllm_models import write_adapter

pytest.importorskip("vllm", reason="run it with tools/check-engines")

ONE = [prompt(0)]
YARN = {
    "rope_type": "yarn", "factor": 4.0, "original_max_position_embeddings": 4096, "rope_theta": 1e4,
}  # fmt: skip


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("first") / "model")


def train(model, folder, tensor):
    """A copy of the model in which one tensor has changed."""
    import torch
    from safetensors.torch import load_file, save_file

    shutil.copytree(model, folder)
    weights = load_file(f"{model}/model.safetensors")
    torch.manual_seed(2)
    weights[tensor] += 0.1 * torch.randn_like(weights[tensor])
    save_file(weights, folder / "model.safetensors")
    return str(folder)


def test_options_that_change_the_kv_separate_and_others_do_not(model, own_node, tmp_path):
    with engine_on(own_node, model) as engine:
        store(engine, ONE)
    copy = str(shutil.copytree(model, tmp_path / "model"))
    harmless = {"seed": 7, "max_num_seqs": 3, "kv_cache_memory_bytes": 32 << 20}
    for folder, arguments, cached in (
        (copy, harmless | {"served_model_name": "other"}, FULL),
        (model, {"hf_overrides": {"rope_parameters": YARN}}, 0),
        (model, {"load_format": "dummy"}, 0),
        (model, {"additional_config": {"option_of_a_plug_in": 1}}, 0),
    ):
        with engine_on(own_node, folder, **arguments) as engine:
            assert engine.answer(ONE).cached == [cached], arguments


def test_new_weights_in_a_running_engine(model, own_node, tmp_path):
    new = train(model, tmp_path / "model", "model.layers.0.self_attn.k_proj.weight")
    two = [prompt(0), prompt(1)]
    with engine_on(None, new) as plain:
        right = plain.answer(two).tokens

    def update(engine):
        engine.llm.collective_rpc("reload_weights", kwargs={"weights_path": new})

    with engine_on(own_node, model) as engine, vllm_log() as log:
        old = store(engine, ONE).tokens
        assert old != right[:1]
        assert engine.llm.reset_prefix_cache(reset_connector=True)
        assert engine.answer(ONE).cached == [FULL], "the weights are still the same"
        # Without a reset vLLM keeps KV of the old weights, and computes on top of it.
        update(engine)
        store(engine, [prompt(0, 500), prompt(1)], keep_cache=True)
        assert any("stores nothing until" in line for line in log)
        answer = store(engine, two)
        assert (answer.cached, answer.tokens) == ([0, 0], right)

    with engine_on(own_node, model) as engine:
        answer = engine.answer([prompt(0, 500), prompt(1)])
        assert answer.cached == [FULL, 0], "nothing new is under the old weights' keys"
        update(engine)
        answer = engine.answer(two)
        assert (answer.cached, answer.tokens) == ([FULL, FULL], right), "the same update shares"
        # As a trainer does that writes to the parameters itself: one value.
        engine.llm.apply_model(lambda m: m.model.embed_tokens.weight.data[9, 9].add_(1e-3))
        assert engine.answer(two).cached == [0, 0]


def test_an_adapter_that_is_trained_again(model, own_node, tmp_path):
    from vllm.lora.request import LoRARequest

    settings = {"enable_lora": True, "max_lora_rank": 8, "dtype": "bfloat16"}
    adapter = LoRARequest("support", 1, write_adapter(tmp_path / "adapter", seed=1))
    with engine_on(own_node, model, **settings) as engine:
        store(engine, ONE)
        first = store(engine, ONE, lora=adapter)
        assert first.cached == [0]
        assert engine.answer(ONE, lora=adapter).cached == [FULL]
        write_adapter(tmp_path / "adapter", seed=2)
        # The engine still has the old adapter. Its KV must not get the new one's keys.
        assert store(engine, ONE, lora=adapter).tokens == first.tokens
    with engine_on(own_node, model, **settings) as engine:
        second = store(engine, ONE, lora=adapter)
        assert second.cached == [0]
        assert second.tokens != first.tokens
        assert engine.answer(ONE, lora=adapter).cached == [FULL]
