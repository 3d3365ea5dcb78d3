"""Which running engines share KV, with both adapters. The oracle is SGLang alone."""

from sglang_engine import Engine, hicache, linker, write_model  # before sglang

# isort: split
import functools
import os
import shutil

import pytest
import safetensors.torch
import torch
import transformers
from deadlines import PATIENT
from matrix.processes import in_own_process
from sglang.srt.managers.io_struct import RpcReqOutput, UpdateWeightFromDiskReqInput
from sglang.srt.managers.scheduler import Scheduler
from vllm_models import SIZES
from vllm_reuse import random_tokens

PROMPT = random_tokens(1, 403)
OTHER = random_tokens(2, 403)
STORED = 384
SHORT_TOKENS = 130  # HiCache looks up no such prompt
WEIGHT = "model.layers.0.self_attn.o_proj.weight"
LAST_RANKS_COLUMNS = slice(-64, None)  # with one rank or two
HOST_CACHE = {"enable_hierarchical_cache": True, "hicache_ratio": 2}
both_adapters = pytest.mark.parametrize("adapter", [linker, hicache])


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return in_own_process(write_model, tmp_path_factory.mktemp("model"), "dense")


@pytest.fixture(scope="module")
def trained(folder, tmp_path_factory):
    """The folder of the weights that every update gives."""
    copy = shutil.copytree(folder, tmp_path_factory.mktemp("trained") / "model")

    def write():
        tensors = safetensors.torch.load_file(f"{folder}/model.safetensors")
        tensors[WEIGHT][:, LAST_RANKS_COLUMNS].neg_()
        safetensors.torch.save_file(tensors, copy / "model.safetensors", {"format": "pt"})

    in_own_process(write)
    return str(copy)


def start(folder, **options):
    """An RPC then writes the update into the last rank's memory, or reverts it."""

    def train(scheduler, _request):
        if torch.distributed.get_rank() == torch.distributed.get_world_size() - 1:
            weight = scheduler.tp_worker.model_runner.model.get_parameter(WEIGHT)
            weight.data[:, LAST_RANKS_COLUMNS].neg_()
        torch.distributed.barrier()
        return RpcReqOutput(success=True, message="")

    Scheduler.handle_rpc_request = train
    return Engine(folder, page_size=64, **options)


@functools.cache
def alone(folder):
    """The answers to PROMPT and OTHER."""
    return in_own_process(lambda: start(folder).ask_all([PROMPT, OTHER]))


def hit(engine, prompt, right):
    answer = engine.ask(prompt)
    assert answer.equals(right[[PROMPT, OTHER].index(prompt)])
    return answer.cached


def update(engine, route, trained):
    if route == "disk":
        assert engine.sglang.update_weights_from_disk(trained)[0]
    elif route == "tensor":
        tensor = safetensors.torch.load_file(f"{trained}/model.safetensors")[WEIGHT]
        engine.sglang.begin_weight_update()
        assert engine.sglang.update_weights_from_tensor([(WEIGHT, tensor.clone())])[0]
        engine.sglang.end_weight_update()
    else:
        engine.sglang.collective_rpc("train")
        engine.flush()


def attach(engine, node):
    extra = hicache(node.endpoint, **PATIENT)["hicache_storage_backend_extra_config"]
    assert engine.call("attach_hicache_storage", "dynamic", extra, "wait_complete").success


@both_adapters
@pytest.mark.parametrize("ranks", [1, 2])
def test_replicas_share_if_their_weights_in_memory_are_equal(
    folder, trained, own_node, tmp_path, *, adapter, ranks
):
    options = {"tp_size": ranks, **adapter(own_node.endpoint, **PATIENT)}
    old = alone(folder)
    new = alone(trained)
    assert not old[0].equals(new[0])

    def first():
        engine = start(folder, **options)
        assert hit(engine, PROMPT, old) == 0
        update(engine, "disk", trained)
        engine.ask(PROMPT[:5], flush=False)  # as a health check
        assert hit(engine, PROMPT, new) == 0
        # Without a flush, SGLang continues the KV of the other weights.
        engine.ask(OTHER[:SHORT_TOKENS], flush=False)
        engine.sglang.collective_rpc("train")
        assert not engine.ask(OTHER).equals(old[1])
        assert hit(engine, PROMPT, old) == STORED

    def second():
        os.environ.update(SGLANG_LOG_MS="1", SGLANG_IMAGE_TAG="other", SGLANG_ROPE_CACHE_FP32="0")
        engine = start(str(shutil.copytree(folder, tmp_path / "copy")), **options)
        assert hit(engine, PROMPT, old) == STORED
        assert hit(engine, OTHER, old) == 0
        update(engine, "trainer", trained)
        engine.ask(PROMPT[:5], flush=False)
        assert hit(engine, PROMPT, new) == STORED
        assert hit(engine, OTHER, new) < SHORT_TOKENS

    in_own_process(first)
    in_own_process(second)


@pytest.mark.parametrize(("ranks", "route"), [(1, "tensor"), (2, "disk")])
def test_a_backend_that_is_attached_late(folder, trained, own_node, ranks, route):
    old = alone(folder)
    new = alone(trained)

    def after_an_update():
        engine = start(folder, tp_size=ranks, **HOST_CACHE)
        update(engine, route, trained)
        attach(engine, own_node)
        assert hit(engine, PROMPT, new) == 0

    def after_a_trainer_without_a_flush():
        engine = start(folder, tp_size=ranks, **HOST_CACHE)
        engine.ask(OTHER[:SHORT_TOKENS], flush=False)
        engine.sglang.collective_rpc("train")
        attach(engine, own_node)
        assert not engine.ask(OTHER).equals(new[1])
        assert hit(engine, PROMPT, new) == STORED
        engine.ask(OTHER[:SHORT_TOKENS])
        assert hit(engine, OTHER, new) < SHORT_TOKENS

    def with_the_files_weights():
        engine = start(folder, tp_size=ranks, **HOST_CACHE)
        engine.ask(PROMPT[:SHORT_TOKENS], flush=False)
        attach(engine, own_node)
        assert hit(engine, OTHER, old) == 0

    def from_the_start():
        engine = start(folder, tp_size=ranks, **hicache(own_node.endpoint, **PATIENT))
        assert hit(engine, PROMPT, old) == 0
        assert hit(engine, OTHER, old) == STORED
        assert engine.call("detach_hicache_storage").success
        update(engine, route, trained)
        attach(engine, own_node)
        assert hit(engine, PROMPT, new) == STORED

    in_own_process(after_an_update)
    in_own_process(after_a_trainer_without_a_flush)
    in_own_process(with_the_files_weights)
    in_own_process(from_the_start)


def test_a_late_backend_distrusts_the_cache_after_an_update(folder, trained, own_node, tmp_path):
    """The weights equal their files, but SGLang's cache has KV of the earlier files."""
    own = str(shutil.copytree(folder, tmp_path / "model"))
    new = alone(trained)

    def update_in_place():
        engine = start(own, **HOST_CACHE)
        engine.ask(PROMPT[:SHORT_TOKENS], flush=False)
        os.remove(f"{own}/model.safetensors")
        shutil.copy2(f"{trained}/model.safetensors", own)
        request = UpdateWeightFromDiskReqInput(model_path=own, flush_cache=False)
        assert engine.call("update_weights_from_disk", request, None)[0]
        attach(engine, own_node)
        assert not engine.ask(PROMPT).equals(new[0])
        engine.ask(PROMPT[:SHORT_TOKENS])
        engine.ask(OTHER)

    def read():
        engine = start(trained, **hicache(own_node.endpoint, **PATIENT))
        assert hit(engine, PROMPT, new) < SHORT_TOKENS
        assert hit(engine, OTHER, new) == STORED

    in_own_process(update_in_place)
    in_own_process(read)


def test_the_linker_notices_an_update_of_a_buffer(own_node, tmp_path, monkeypatch):
    """The checkpoint of Apertus has values of its activation function that are no parameters."""
    from sglang.srt.models.apertus import ApertusForCausalLM
    from sglang.srt.models.registry import ModelRegistry

    monkeypatch.setitem(ModelRegistry.models, "ApertusForCausalLM", ApertusForCausalLM)
    old = str(tmp_path / "old")
    new = str(tmp_path / "new")

    def write():
        torch.manual_seed(1)
        config = transformers.ApertusConfig(**SIZES, num_hidden_layers=2, num_key_value_heads=2)
        model = transformers.ApertusForCausalLM(config)
        model.save_pretrained(old)
        model.model.layers[0].mlp.act_fn.beta.fill_(-3)
        model.save_pretrained(new)

    def serve():
        engine = start(old, **linker(own_node.endpoint, **PATIENT))
        engine.ask(PROMPT)
        update(engine, "disk", new)
        assert [hit(engine, PROMPT, right) for _ in range(2)] == [0, STORED]

    in_own_process(write)
    right = alone(new)
    in_own_process(serve)


@both_adapters
def test_a_variable_separates_engines_unless_it_is_ignored(folder, own_node, adapter):
    right = alone(folder)

    def serve(variables, **options):
        os.environ.update(variables)
        engine = start(folder, **adapter(own_node.endpoint, **PATIENT, **options))
        return hit(engine, PROMPT, right)

    changed = {"SGLANG_ROPE_CACHE_FP32": "1"}
    assert in_own_process(serve, {}) == 0
    assert in_own_process(lambda: serve(changed, ignore_options=list(changed))) == STORED
    assert in_own_process(serve, changed) == 0


def test_the_linker_counts_the_variables_of_state_layers(own_node, tmp_path):
    folder = in_own_process(write_model, tmp_path, "gdn")

    def hits(variables):
        os.environ.update(variables)
        engine = start(folder, **linker(own_node.endpoint, **PATIENT))
        return [engine.ask(PROMPT).cached for _ in range(2)]

    assert in_own_process(hits, {}) == [0, STORED]
    assert in_own_process(hits, {"SGLANG_MAMBA_OF_A_PLUG_IN": "1"}) == [0, STORED]
