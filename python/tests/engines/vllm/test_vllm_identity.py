"""Engines share KV if, and only if, their options, weights and adapters are the same. The oracle is
an engine without a connector."""

import json
import os
import pathlib
import shutil
from unittest import mock

import pytest
from families.models import write_family
from support.waiting import until
from vllm_checks import engine_on, store, tokens_without_connector, vllm_log
from vllm_engine import FULL, prompt, write_model  # before vllm: it sets the environment
from vllm_models import write_adapter, write_eagle

pytest.importorskip("vllm", reason="run it with tools/check-engines")
import torch
from vllm import envs

ONE = [prompt(0)]
YARN = {
    "rope_type": "yarn", "factor": 4.0, "original_max_position_embeddings": 4096, "rope_theta": 1e4,
}  # fmt: skip


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("first") / "model")


def train(model, folder, tensor):
    """A copy of the model in which one tensor has changed."""
    from safetensors.torch import load_file, save_file

    shutil.copytree(model, folder)
    weights = load_file(f"{model}/model.safetensors")
    torch.manual_seed(2)
    weights[tensor] += 0.1 * torch.randn_like(weights[tensor])
    save_file(weights, folder / "model.safetensors")
    return str(folder)


NGRAM = {"method": "ngram", "num_speculative_tokens": 3, "prompt_lookup_max": 3}
# Each differs from vLLM's default.
HARMLESS = {
    "gpu_memory_utilization": 0.5, "kv_cache_memory_bytes": 32 << 20, "max_num_seqs": 3,
    "max_num_batched_tokens": 8192, "enable_chunked_prefill": False, "seed": 7,
    "served_model_name": "other", "enforce_eager": True, "data_parallel_size": 2,
    "async_scheduling": False, "optimization_level": 0, "max_model_len": 1024,
    "load_format": "safetensors", "trust_remote_code": True, "enable_lora": True,
    "speculative_config": NGRAM, "moe_backend": "triton", "all2all_backend": "deepep_low_latency",
    "attention_config": {"flash_attn_version": 2}, "performance_mode": "throughput",
    "renderer_num_workers": 2, "kv_cache_dtype": "bfloat16", "enable_prefix_caching": False,
    "enable_sleep_mode": True, "max_logprobs": 3, "enable_prompt_embeds": True,
}  # fmt: skip
HARMFUL = {
    "hf_overrides": {"rope_parameters": YARN}, "dtype": "float16", "kv_cache_dtype": "fp8",
    "load_format": "dummy", "tensor_parallel_size": 2, "block_size": 128,
    "attention_config": {"use_non_causal": True}, "additional_config": {"option_of_a_plug_in": 1},
}  # fmt: skip


def settings(folder, ignored=(), **arguments):
    """After vLLM has derived all that it derives from the arguments."""
    from terrace.engines.vllm.internals.identity import vllm_settings
    from vllm.engine.arg_utils import EngineArgs
    from vllm.model_executor.models import registry

    registry._run_in_subprocess = lambda call: call()
    arguments = {"model": folder, "dtype": "bfloat16", "skip_tokenizer_init": True} | arguments
    return vllm_settings(
        EngineArgs(**json.loads(json.dumps(arguments))).create_engine_config(), ignored
    )


def test_only_options_that_may_change_the_kv_are_in_the_identity(model, tmp_path):
    usual = settings(model)
    assert [n for n, value in HARMLESS.items() if settings(model, **{n: value}) != usual] == []
    assert [n for n, value in HARMFUL.items() if settings(model, **{n: value}) == usual] == []
    assert settings(model, kv_cache_dtype="fp8") == settings(model, kv_cache_dtype="fp8_e4m3")
    assert settings(model, enable_lora=True, max_lora_rank=64) == usual
    assert settings(model, enable_lora=True, lora_target_modules=["o_proj"]) != usual
    assert settings(model, speculative_config=write_eagle(tmp_path)) != usual


def test_the_length_and_remote_code_count_where_the_model_depends_on_them(model, tmp_path):
    factors = {"short_factor": [1.0] * 16, "long_factor": [2.0] * 16, "rope_theta": 1e4}
    longrope = {"rope_type": "longrope", "original_max_position_embeddings": 1024, **factors}
    for change, name, values in (
        ({"rope_parameters": longrope}, "max_model_len", (1024, 2048)),
        (
            {"auto_map": {"AutoTokenizer": ["own.Tokenizer", None]}},
            "trust_remote_code",
            (False, True),
        ),
    ):
        folder = shutil.copytree(model, tmp_path / name)
        config = json.loads(pathlib.Path(model, "config.json").read_text())
        (folder / "config.json").write_text(json.dumps(config | change))
        first, second = (settings(str(folder), **{name: value}) for value in values)
        assert first != second, name


@pytest.mark.parametrize("name", ["additional_config.plug_in", "plug_in", "--plug-in", "plug*"])
def test_an_operator_names_an_option_to_ignore(model, name):
    own = {"additional_config": {"plug_in": 1}}
    assert settings(model, [name], **own) == settings(model, [name])
    assert settings(model, [name], additional_config={"other": 1}) != settings(model, [name])


def test_engines_that_differ_harmlessly_share_and_others_say_why_not(model, own_node, tmp_path):
    with engine_on(own_node, model) as engine:
        right = store(engine, ONE).tokens
    copy = str(shutil.copytree(model, tmp_path / "another name"))
    harmless = {
        name: HARMLESS[name]
        for name in (
            "seed", "max_num_seqs", "kv_cache_memory_bytes", "async_scheduling", "performance_mode",
            "speculative_config", "load_format", "trust_remote_code",
        )
    }  # fmt: skip
    harmless |= {"max_model_len": 2048, "enforce_eager": False, "compilation_config": {"mode": 0}}
    plug_in = {"additional_config": {"option_of_a_plug_in": 1}}
    for folder, options, arguments, field in (
        (copy, {}, harmless, ""),
        (model, {"ignore_options": ["option_of_a_plug_in"]}, plug_in, ""),
        (copy, {}, plug_in, "additional_config.option_of_a_plug_in"),
        (model, {}, {"hf_overrides": {"rope_parameters": YARN}}, "hf_config.rope_parameters"),
        (model, {}, {"load_format": "dummy"}, "weights"),
    ):
        with vllm_log() as log, engine_on(own_node, folder, options, **arguments) as engine:
            answer = engine.answer(ONE)
            assert answer.cached == [0 if field else FULL], arguments
            if field:
                until(lambda field=field: any(field in each for each in differences(log)), field)
            else:
                assert (answer.tokens, differences(log)) == (right, [])


def differences(log):
    return [line.partition("fields differ: ")[2] for line in log if "shares no KV" in line]


def test_a_trainer_that_writes_the_weights_itself_and_resets_nothing(model, own_node):
    """Without its own prefix cache, vLLM needs no reset."""

    def train(some):
        for name, weight in some.named_parameters():
            if "o_proj" in name:
                weight.data.neg_()

    two, uncached = [prompt(0), prompt(1)], {"enable_prefix_caching": False}
    with engine_on(None, model, **uncached) as plain:
        old = plain.answer(two).tokens
        plain.llm.apply_model(train)
        new = plain.answer(two).tokens
    assert old[0] != new[0]
    with engine_on(own_node, model, **uncached) as engine:
        store(engine, ONE)
        assert engine.answer(ONE, keep_cache=True).cached == [FULL]
        engine.llm.apply_model(train)
        assert store(engine, two, keep_cache=True).tokens == new
    with engine_on(own_node, model) as engine:
        answer = engine.answer(two)
        assert (answer.cached, answer.tokens) == ([FULL, 0], old)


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


HARMLESS_VARIABLES = {
    "VLLM_PORT": "8123",
    "VLLM_API_KEY": "secret",
    "VLLM_SERVER_DEV_MODE": "1",
    "VLLM_USAGE_SOURCE": "production-docker-image",
    "VLLM_ENGINE_READY_TIMEOUT_S": "3600",
    "VLLM_RAISE_ON_LOGIT_NANS": "1",
    "VLLM_ROUTER_SERVICE_HOST": "router",  # of Kubernetes
    "VLLM_ROUTER_PORT_8000_TCP_PROTO": "tcp",
    "VLLM_FLOAT32_MATMUL_PRECISION": "highest",  # the default
    "VLLM_SSM_CONV_STATE_LAYOUT": "SD",  # the default, which vLLM itself sets on some CPUs
    "VLLM_USE_DEEP_GEMM_E8M0": "1",  # the default, which vLLM itself sets for some models
}
HARMFUL_VARIABLES = {
    "VLLM_SSM_CONV_STATE_LAYOUT": "DS",
    "VLLM_ROCM_SHUFFLE_KV_CACHE_LAYOUT": "1",
    "VLLM_FLOAT32_MATMUL_PRECISION": "medium",
    "VLLM_MOE_ROUTING_SIMULATION_STRATEGY": "uniform_random",
    "VLLM_USE_DEEP_GEMM_E8M0": "0",
    "VLLM_OF_A_PLUG_IN": "1",
}


def test_only_variables_that_may_change_the_kv_are_in_the_identity(model):
    usual = settings(model)
    assert "environment" not in usual
    with mock.patch.dict(os.environ, HARMLESS_VARIABLES):
        assert settings(model) == usual
    for name, text in HARMFUL_VARIABLES.items():
        with mock.patch.dict(os.environ, {name: text}):
            assert list(settings(model)["environment"]) == [name]
            assert settings(model, [name]) == usual


def test_the_variables_that_vllm_sets_for_its_workers_are_not_in_the_identity(model):
    from vllm.v1.executor.multiproc_executor import set_multiprocessing_worker_envs

    with mock.patch.dict(os.environ), mock.patch.object(torch, "set_num_threads"):
        del os.environ["OMP_NUM_THREADS"]
        before = set(os.environ)
        set_multiprocessing_worker_envs(2)
        assert any(name.startswith("VLLM_") for name in set(os.environ) - before)
        assert "environment" not in settings(model)


def test_an_engine_with_another_environment_shares_nothing(own_node, tmp_path):
    """This variable makes vLLM send tokens to random experts."""
    folder = write_family(tmp_path, "Qwen3-MoE")
    name = "VLLM_MOE_ROUTING_SIMULATION_STRATEGY"
    right = tokens_without_connector(folder, ONE)
    with mock.patch.dict(os.environ, {name: "uniform_random"}):
        envs.disable_envs_cache()
        with engine_on(own_node, folder) as engine:
            assert store(engine, ONE).tokens != right
            assert engine.answer(ONE).cached == [FULL]
    envs.disable_envs_cache()
    with vllm_log() as log, engine_on(own_node, folder) as engine:
        answer = engine.answer(ONE)
        assert (answer.cached, answer.tokens) == ([0], right)
        until(lambda: any(name in each for each in differences(log)), "the log names the variable")


@pytest.mark.parametrize("has_map", [True, False])
def test_moved_experts_keep_their_keys_and_trained_ones_do_not(tmp_path, own_node, has_map):
    """vLLM balances experts only across several GPUs, so the test moves them itself. This rank has
    the first four slots of eight. `has_map`: vLLM says which expert is in which slot."""
    from terrace.engines.vllm.connector.worker.weights import Weights
    from vllm.distributed.eplb.eplb_state import EplbLayerState
    from vllm.model_executor.layers.fused_moe.runner.moe_runner import MoERunner

    state = EplbLayerState(logical_to_physical_map=torch.arange(8)[:, None])
    all_experts = []  # each weight of the rank, with its values for all eight

    def start_as_with_balancing(weights, engine, start=Weights.__init__):
        engine.moving = "experts"
        start(weights, engine)
        for name, weight in engine.models[0].named_parameters():
            if ".experts." in name:
                all_experts.append((weight.data, torch.cat([weight.data, -weight.data])))

    def hits_with(*slots):
        state.logical_to_physical_map = torch.tensor(slots).argsort()[:, None]
        for weight, values in all_experts:
            weight.copy_(values[list(slots[:4])])
        return engine.answer(ONE).cached == [FULL]

    with (
        mock.patch.object(Weights, "__init__", start_as_with_balancing),
        mock.patch.object(MoERunner, "eplb_state", state if has_map else None),
        engine_on(own_node, write_family(tmp_path, "Qwen3-MoE")) as engine,
    ):
        store(engine, ONE)
        assert hits_with(3, 0, 1, 2, 4, 5, 6, 7)
        assert hits_with(4, 5, 6, 0, 1, 2, 3, 7)
        if has_map:
            assert hits_with(1, 2, 3, 7, 4, 5, 6, 0), "no expert has stayed"
        _, of_one_layer = all_experts[-1]
        of_one_layer[7 if has_map else slice(None)] *= 1.01
        assert not hits_with(7, 0, 1, 2, 3, 4, 5, 6)
