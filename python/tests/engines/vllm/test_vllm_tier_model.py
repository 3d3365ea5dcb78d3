"""The secondary tier "terrace" behind a real model: its answers depend on the loaded KV."""

import time

import pytest

pytest.importorskip(
    "vllm",
    reason="pip install --no-deps -r python/tests/requirements-vllm.txt",
    exc_type=ImportError,
)
from terrace.engines import vllm_plugin  # the released path: a test runs this file with 0.2.0
from vllm_engine import FULL, Engine, prompt, write_model
from vllm_models import write_adapter

PROMPTS = [prompt(i) for i in range(3)]


def engine(model, node, **arguments):
    """With an empty cache of its own."""
    vllm_plugin.register()  # as the installed package does
    return Engine(
        model,
        kv_transfer_config={
            "kv_connector": "OffloadingConnector",
            "kv_role": "kv_both",
            "kv_connector_extra_config": {
                "spec_name": "CpuTieringSpec",
                "spec_module_path": "cpu_tiering",
                "cpu_bytes_to_use": 32 << 20,
                "secondary_tiers": [{"type": "terrace", "endpoints": node.endpoint}],
            },
        },
        **arguments,
    )


def finish_stores(vllm):
    """vLLM passes KV on to the tier in later steps, so it needs something to do."""
    for _ in range(5):
        vllm.answer([prompt(99, tokens=20)])
        time.sleep(0.05)


def test_another_vllm_hits_until_the_node_dies(own_node, tmp_path):
    model = write_model(tmp_path)
    first = engine(model, own_node)
    computed = first.answer(PROMPTS)
    assert computed.cached == [0] * len(PROMPTS)
    finish_stores(first)
    first.close()

    second = engine(model, own_node)
    loaded = second.answer(PROMPTS)
    assert loaded.cached == [FULL] * len(PROMPTS)
    assert loaded.tokens == computed.tokens
    second.close()

    third = engine(model, own_node)
    own_node.kill()
    alone = third.answer(PROMPTS)
    assert alone.cached == [0] * len(PROMPTS)
    assert alone.tokens == computed.tokens
    third.close()


def test_options_adapters_and_resets_separate(own_node, tmp_path):
    from vllm.lora.request import LoRARequest

    model = write_model(tmp_path / "model")
    settings = {"enable_lora": True, "max_lora_rank": 8, "dtype": "bfloat16"}
    adapter = LoRARequest("support", 1, write_adapter(tmp_path / "adapter", seed=1))
    first = engine(model, own_node, **settings)
    first.answer(PROMPTS[:2], lora=adapter)
    first.answer(PROMPTS[:2])
    finish_stores(first)
    first.close()

    other = engine(model, own_node, **settings, hf_overrides={"rms_norm_eps": 0.1})
    assert other.answer(PROMPTS[:1]).cached == [0]
    other.close()

    second = engine(model, own_node, **settings)
    assert second.answer(PROMPTS[:1], lora=adapter).cached == [FULL]
    write_adapter(tmp_path / "adapter", seed=2)
    assert second.answer(PROMPTS[1:2], lora=adapter).cached == [0]
    assert second.answer(PROMPTS[:1]).cached == [FULL]
    assert second.llm.reset_prefix_cache(reset_connector=True)
    assert second.answer(PROMPTS[1:2]).cached == [0]
    second.close()
