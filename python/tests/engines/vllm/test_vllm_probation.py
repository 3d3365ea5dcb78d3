"""Side passes begin only when they are asked for, and a wrong or failed one costs no token. The
oracle is vLLM's own prefill. Each engine has a process of its own."""

import pathlib
import re
from unittest import mock

import pytest
import torch
import vllm_engine  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from families import beside
from families.engines import FamilyEngine, check, new_node, slow_node
from families.models import write_family
from matrix.faults import wrap
from matrix.processes import in_own_process
from terrace.engines.core.features import Refusal
from terrace.engines.vllm.internals.model_tensors import ModelTensors
from terrace.engines.vllm.internals.ranks import MODELS_WITH_VOTES
from terrace.engines.vllm.internals.side_pass import engine_refusal
from vllm_checks import forked, without_jumps, worker_side
from vllm_models import write_longcat
from vllm_reuse import random_tokens, sampling
from vllm_watch import watched_model

BESIDE = "extra passes beside loads"
PROMPT = random_tokens(1, 200)
# The first request stores the document, and later ones load it. It stays at its place, so its KV is
# exact. A stored prefix would come before it.
DOCUMENTS = {"documents": [[10, 190]], "repair": "none", "store": True, "repair_anew": True}
NO_SAVES = {"max_offload_tokens": 0}
OWN_EXCHANGE = r"allreduce|symm_mem|device_communicator|minimax_rms_norm|from vllm\.models"


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    vllm_engine.import_engine()
    folder = tmp_path_factory.mktemp("model")
    return in_own_process(lambda: write_family(folder, "Qwen3", num_hidden_layers=4))


def is_side_pass():
    from vllm.forward_context import get_forward_context

    return get_forward_context().skip_compiled


def in_side_passes(module, call):
    """call(arguments) may return other arguments."""
    return module.register_forward_pre_hook(
        lambda _, given: call(*given) if is_side_pass() else None
    )


@forked
def test_the_first_documents_set_them_up_beside_a_running_answer(model):
    with new_node() as node, watched_model() as watch, FamilyEngine(model, node) as engine:
        right, other = engine.alone(PROMPT), engine.alone(PROMPT[:150], 24)
        assert (other.cached, watch.calls_by_connector) == (128, 0)
        front = engine.llm.llm_engine
        front.add_request("cancelled", {"prompt_token_ids": PROMPT}, sampling(DOCUMENTS))
        while not engine.side._probation.request:
            front.step()
        front.abort_request(["cancelled"])
        assert engine.llm.reset_prefix_cache()
        engine.core.pause_scheduler(mode="abort")
        while engine.scheduler.has_requests() or engine.core.batch_queue:
            front.step()
        assert not engine.scheduler.requests, "a paused engine gets no new trial"
        engine.core.resume_scheduler()
        front.add_request("other", {"prompt_token_ids": PROMPT[:150]}, sampling(max_tokens=24))
        (running,), engine.params = engine.scheduler.requests.values(), DOCUMENTS
        for loaded in (0, 180):
            check(said := engine.alone({"prompt_token_ids": PROMPT, "cache_salt": "new"}), right)
            assert (said.reuse["error"], said.reuse["tokens_loaded"]) == ("", loaded)
        assert list(running.output_token_ids) == other.tokens
        assert watch.calls_by_connector
        assert not watch.changed_tensors()
        assert BESIDE not in engine.side.features


@forked
def test_a_trial_passes_all_queues_and_fails_no_reset(model):
    """With this limit, vLLM keeps the requests that may load in a queue of their own."""
    limits = {"max_num_seqs": 2, "max_num_inflight_kv_loads": 2}
    with new_node() as node, FamilyEngine(model, node, **limits) as engine:
        front, probation = engine.llm.llm_engine, engine.side._probation
        front.add_request("cancelled", {"prompt_token_ids": PROMPT}, sampling(DOCUMENTS))
        while not engine.scheduler.running:
            front.step()
        assert [each.request_id for each in engine.scheduler.running] == [probation.request]
        front.abort_request(["cancelled"])
        assert engine.llm.reset_prefix_cache()
        assert engine.scheduler.deferred_frees, "the trial's step was still in flight"
        for i in range(12):
            front.add_request(str(i), {"prompt_token_ids": random_tokens(i, 40)}, sampling())
        while not probation.is_over:
            assert engine.scheduler.get_num_unfinished_requests() > 2, "trials pass the queue"
            front.step()
        engine.forget()
        pool = engine.scheduler.kv_cache_manager.block_pool
        assert pool.get_num_free_blocks() == len(pool.blocks) - 1


@forked
def test_a_layer_whose_kv_is_zero_passes(model):
    with new_node() as node, watched_model() as watch, FamilyEngine(model, node) as engine:
        watch.model.model.layers[1].self_attn.qkv_proj.weight.data.zero_()
        engine.params = NO_SAVES
        right, engine.params = engine.alone(PROMPT), DOCUMENTS
        check(said := engine.alone(PROMPT), right)
        assert (said.reuse["error"], engine.side.features.why_off("the cache")) == ("", "")


@forked
def test_a_model_with_further_inputs_is_refused(tmp_path):
    folder = write_longcat(tmp_path)
    with new_node() as node, FamilyEngine(folder, node, beside.OPTIONS, load_format="dummy") as it:
        it.alone([5])
        assert "further inputs" in it.side.features.why_off("documents")
        assert "loads" in it.side.features


@forked
def test_a_model_whose_further_inputs_are_unknown_fails_the_trial(model):
    """Its side passes agree with each other, but not with vLLM's runner."""
    with (
        new_node() as node,
        watched_model() as watch,
        FamilyEngine(model, node, beside.OPTIONS) as engine,
    ):
        embedding = watch.model.model.embed_tokens
        embedding.register_forward_hook(lambda *seen: None if is_side_pass() else seen[2] + 0.1)
        engine.alone([5])
        assert "differs from that of vLLM's own pass" in engine.side.features.why_off("documents")
        assert "loads" in engine.side.features


CHANGES = {
    "buffer": lambda m: setattr(m, "table", m.table.half()),
    "parameter": lambda m: setattr(m, "weight", torch.nn.Parameter(m.weight.clone())),
    "data": lambda m: setattr(m.weight, "data", m.weight.data.half()),
    "attribute": lambda m: setattr(m, "scale", None),
    "deleted": lambda m: delattr(m, "scale"),
    "element": lambda m: m.spaces.pop(),
    "list": lambda m: setattr(m, "spaces", [torch.zeros(9)]),
    "tuple": lambda m: setattr(m, "pair", (m.scale.half(), 1)),
    "backend": lambda m: setattr(m.impl, "sinks", m.impl.sinks.half()),
    "contents": lambda m: m.table.mul_(2),
}


@pytest.mark.parametrize("change", CHANGES)
def test_each_kind_of_changed_tensor_is_put_back(change):
    layer = torch.nn.Linear(2, 2)
    layer.register_buffer("table", torch.tensor([1.0, torch.nan]))
    layer.scale, layer.spaces, layer.pair = torch.ones(()), [torch.ones(3)], (torch.ones(1), 1)
    layer.impl = lambda: None
    layer.impl.sinks = torch.ones(2)

    def state():
        own = layer.weight, layer.table, layer.scale, *layer.spaces, layer.pair[0], layer.impl.sinks
        return [(id(each), each.data_ptr(), repr(each)) for each in own]

    before, tensors = state(), ModelTensors(torch.nn.Sequential(layer))
    tensors.keep(contents=True)
    tensors.restore()
    tensors.keep(contents=True)
    CHANGES[change](layer)
    with pytest.raises(Refusal, match="has put it back"):
        tensors.restore()
    assert state() == before


@pytest.mark.parametrize("fault", ["tensor", "values"])
@forked
def test_a_fault_that_the_trial_did_not_show_ends_them(model, fault):
    with (
        without_jumps(),
        slow_node() as node,
        watched_model() as watch,
        FamilyEngine(model, node, beside.OPTIONS) as engine,
    ):
        link, layer = beside.EvenLink(engine, node), watch.model.model.layers[1]
        link.slow_down_passes()
        rope = layer.self_attn.rotary_emb
        if fault == "tensor":
            in_side_passes(layer.mlp, lambda _: setattr(rope, "cos_sin_cache", -rope.cos_sin_cache))
        else:
            in_side_passes(layer.mlp, lambda inputs: inputs * 1.1)
        engine.errors_expected = 1
        link.ask()
        why = "cos_sin_cache" if fault == "tensor" else "differs from that of vLLM's own pass"
        assert why in engine.side.features.why_off(BESIDE)
        assert not watch.changed_tensors()
        calls = watch.calls_by_connector
        assert link.ask(slowness=1000)["blocks_loaded"] == 24
        assert watch.calls_by_connector == calls


@pytest.mark.parametrize("are_refused", [False, True])
@forked
def test_an_engine_that_they_have_changed_stores_nothing(model, are_refused):
    """Documents begin the probation, while other requests wait for a place in the batch."""
    with (
        new_node() as node,
        watched_model() as watch,
        FamilyEngine(model, node, max_num_seqs=2) as engine,
    ):
        mlp, passes, saved_later = watch.model.model.layers[1].mlp, [], []
        in_side_passes(mlp, lambda _: passes.append(1))
        mlp.register_forward_hook(
            lambda *seen: -seen[2] if passes and (are_refused or not is_side_pass()) else None
        )
        wrap(worker_side()._saves, "start", lambda *_: saved_later.extend(passes))
        front = engine.llm.llm_engine
        front.add_request("documents", {"prompt_token_ids": PROMPT}, sampling(DOCUMENTS))
        for i in range(12):
            front.add_request(str(i), {"prompt_token_ids": random_tokens(i, 40)}, sampling())
        while "the cache" in engine.side.features:
            assert engine.scheduler.get_num_unfinished_requests() > 2, "trials pass the queue"
            front.step()
        engine.forget()
        assert "restart vLLM" in engine.side.features.why_off("the cache")
        assert not saved_later


@forked
def test_ranks_get_them_only_for_models_whose_collectives_are_known(model):
    """The ranks of MiniMax-M2 reduce Q and K in a kernel of their own."""
    from vllm.model_executor.models.minimax_m2 import MiniMaxM2ForCausalLM

    with new_node() as node, FamilyEngine(model, node):
        worker = worker_side()._extra_passes._engine
        with mock.patch.object(worker.ranks, "count", 2):
            assert not engine_refusal(worker)
            worker.models[0] = object.__new__(MiniMaxM2ForCausalLM)
            assert "MiniMaxM2ForCausalLM with tensor parallelism" in engine_refusal(worker)
        assert not engine_refusal(worker)


def test_the_known_models_name_no_kernel_that_exchanges_data():
    import vllm

    def has_own_exchange(name):
        path = pathlib.Path(vllm.__file__).parent / "model_executor/models" / name
        files = [*path.rglob("*.py"), *path.parent.glob(f"{name}.py")]
        code = re.sub("#.*", "", "".join(file.read_text() for file in files))
        return bool(re.search(OWN_EXCHANGE, code))

    assert has_own_exchange("minimax_m2")
    assert not list(filter(has_own_exchange, MODELS_WITH_VOTES))


def fail_once(worker, rank, where):
    """In the next side pass of this rank."""
    from vllm.distributed import get_tp_group

    model, parts = worker.get_model().model, getattr(worker_side()._extra_passes, "_parts", None)
    owner, name = {
        "before": (parts and parts.side, "run"),
        "inside": (model.layers[1].mlp, "forward"),
        "collective": (get_tp_group().device_communicator, "all_reduce"),
        "last layer": (parts and parts.side, "write"),
        "placing": (parts and worker_side()._extra_passes._documents.placer, "place"),
        "between": (parts and parts.client, "load_blocks"),
    }[where]
    usual = getattr(owner, name)

    def failing(*given, **named):
        if where in ("inside", "collective") and not is_side_pass():
            return usual(*given, **named)
        setattr(owner, name, usual)
        worker.has_failed = True
        raise (ValueError if where == "between" else torch.OutOfMemoryError)("injected")

    worker.has_failed = False
    if worker.rank == rank:
        setattr(owner, name, failing)


def has_failed(worker):
    return worker.has_failed


@pytest.mark.parametrize("moment", ["trial", "later"])
@forked
def test_a_failure_on_one_rank_pairs_no_collectives(model, moment):
    with (
        new_node() as node,
        FamilyEngine(model, node, tensor_parallel_size=2, max_num_batched_tokens=128) as engine,
    ):
        engine.params = NO_SAVES
        right, other, faults = engine.alone(PROMPT), engine.alone([5, 6], 6), ["inside"]
        engine.params = DOCUMENTS
        if moment == "later":
            assert not engine.alone(PROMPT).reuse["error"]
            engine.params = DOCUMENTS | NO_SAVES | {"store": False}
            faults = ["placing", "last layer", "inside", "before", "collective", "between"]
        for number, where in enumerate(faults, 1):
            engine.llm.collective_rpc(fail_once, args=(number % 2, where))
            short = {"prompt_token_ids": [5, 6]}
            engine.llm.llm_engine.add_request(where, short, sampling(max_tokens=6))
            (running,) = engine.scheduler.requests.values()
            check(said := engine.alone(PROMPT), right)
            assert sum(engine.llm.collective_rpc(has_failed)) == 1, where
            assert ("failed" in said.reuse["error"]) == (where != "collective"), said.reuse
            assert list(running.output_token_ids) == other.tokens
        if moment == "later":
            engine.errors_expected = 2 * 6
            # The other jobs of the same step need equal budgets on both ranks.
            engine.llm.collective_rpc(fail_once, args=(1, "last layer"))
            engine.params = DOCUMENTS
            errors = [s.reuse["error"] for s in engine.ask([PROMPT[i:] for i in (1, 2, 3)], 1)]
            assert sum(map(bool, errors)) == 1, errors
            check(said := engine.alone(PROMPT), right)
            assert (said.reuse["error"], said.reuse["tokens_loaded"]) == ("", 180)


@forked
def test_a_failure_on_one_rank_in_an_overlapped_load_costs_no_token(model):
    with (
        without_jumps(),
        slow_node() as node,
        FamilyEngine(model, node, beside.OPTIONS, tensor_parallel_size=2) as engine,
    ):
        link, other = beside.EvenLink(engine, node), engine.alone([5, 6], 12)
        engine.llm.collective_rpc(fail_once, args=(1, "inside"))
        for attempt in range(5):  # the measured speed of the link decides whether a load overlaps
            short = {"prompt_token_ids": [5, 6]}
            engine.llm.llm_engine.add_request(str(attempt), short, sampling(max_tokens=12))
            (running,) = engine.scheduler.requests.values()
            link.ask()
            assert list(running.output_token_ids) == other.tokens
            if any(engine.llm.collective_rpc(has_failed)):
                break
        assert sum(engine.llm.collective_rpc(has_failed)) == 1
        engine.errors_expected = 2
