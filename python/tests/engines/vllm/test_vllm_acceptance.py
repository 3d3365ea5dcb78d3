"""A step that vLLM rejects leaves no KV on the nodes. The oracle is an engine without a connector.

Each test spoils one step of the model. vLLM's own checks find that, and a new engine then serves
the same prompts."""

import functools
import os
import types
from unittest import mock

import pytest
from vllm_engine import import_engine, write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
import torch
from families.engines import FamilyEngine, check, stored_bytes
from families.models import write_family
from matrix.processes import in_own_process
from model_free.engine import terrace
from vllm_checks import PATIENT, settle, vllm_log, worker_side
from vllm_models import write_state_model
from vllm_reuse import ingest, joined, random_tokens, sampling

STEP_TOKENS = 256
PROMPT = random_tokens("prompt", 2 * STEP_TOKENS - 20)  # two steps, a tail and a partial block
GOOD = random_tokens("good", 100)
WRITERS = {
    "experts": functools.partial(write_family, family="Qwen3-MoE"),
    "windows": functools.partial(write_model, window=64),
    "states": write_state_model,
    "dense": functools.partial(write_model, kv_heads=4),
}
ERRORS = {"lost peer": "Fault detected in EP", "NaN": "NaN"}
VARIABLES = {"NaN": "VLLM_RAISE_ON_LOGIT_NANS", "counted NaN": "VLLM_COMPUTE_NANS_IN_LOGITS"}


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    """Gives the folder of a kind of model, and its answer without a connector."""
    import_engine()

    @functools.cache
    def model(kind):
        folder = in_own_process(WRITERS[kind], tmp_path_factory.mktemp(kind))
        return folder, in_own_process(answers, folder, None)[1]

    return model


def start(folder, node, options=(), **arguments):
    defaults = {"max_num_batched_tokens": STEP_TOKENS, "enable_prefix_caching": True}
    return FamilyEngine(folder, node, options, **defaults | arguments)


def answers(folder, node, options=()):
    with start(folder, node, options) as engine:
        return engine.alone(GOOD), engine.alone(PROMPT, 4)


def start_checking(fault, *given, **arguments):
    """An engine in which vLLM looks for this fault. It has stored GOOD."""
    from vllm.v1.worker.gpu.sample import sampler

    sampler.get_num_nans = lambda logits: logits.isnan().sum(-1)  # Triton's interpreter cannot
    if fault in VARIABLES:
        os.environ[VARIABLES[fault]] = "1"
    engine = start(*given, **arguments)
    engine.alone(GOOD)
    return engine


def spoil_step(worker, fault, bad_step):
    from vllm.v1.worker.gpu import async_utils

    steps = []

    def spoil(_module, _given, result):
        steps.append(None)
        factor = 0 if fault == "lost peer" else torch.nan
        return result * factor if len(steps) == bad_step else result

    layer = worker.get_model().model.layers[0]
    (getattr(layer, "mlp", None) or layer.feed_forward).register_forward_hook(spoil)
    if fault == "lost peer":  # stands in for the all-to-all library
        worker.model_runner.check_ep_fault = True
        async_utils.get_ep_all2all_manager = lambda: types.SimpleNamespace(
            query_fault=lambda: torch.tensor(len(steps) == bad_step),
            query_active_mask=lambda: torch.tensor([0, 1]),
        )


def fail_a_step(engine, fault, bad_step, prompts=(PROMPT,)):
    engine.llm.collective_rpc(spoil_step, args=(fault, bad_step))
    with pytest.raises(RuntimeError, match=ERRORS[fault]):
        engine.ask(list(prompts), 4)


def hit_of_new_engine(model, node, options=()):
    folder, right = model
    good, said = in_own_process(answers, folder, node, options)
    assert good.cached > 0
    check(said, right)
    return said.cached


@pytest.mark.parametrize(
    ("kind", "fault", "bad_step", "arguments"),
    [
        ("experts", "lost peer", 1, {}),
        ("experts", "NaN", 2, {}),
        ("experts", "lost peer", 2, {"async_scheduling": False}),
        ("windows", "lost peer", 2, {}),
        ("states", "lost peer", 2, {}),
    ],
)
def test_only_the_steps_before_a_rejected_one_hit(  # noqa: PLR0917
    models, own_node, kind, fault, bad_step, arguments
):
    def fail():
        with start_checking(fault, model[0], own_node, **arguments) as engine:
            fail_a_step(engine, fault, bad_step)

    model = models(kind)
    in_own_process(fail)
    accepted = (bad_step - 1) * STEP_TOKENS
    # Windows and states need not have a checkpoint at the end of the last accepted step.
    assert hit_of_new_engine(model, own_node) in (
        {accepted} if kind == "experts" else {0, accepted}
    )


def test_a_connector_that_does_not_wait_gives_wrong_tokens(models, own_node):
    """The canary of the other tests."""

    def fail():
        from terrace.engines.vllm.connector.scheduler import acceptance

        acceptance._verdict_on = lambda *_: acceptance.Verdict.ACCEPTED
        with start_checking("lost peer", model[0], own_node) as engine:
            fail_a_step(engine, "lost peer", 2)

    model = models("experts")
    in_own_process(fail)
    with pytest.raises(AssertionError, match="WRONG ANSWER"):
        hit_of_new_engine(model, own_node)


def test_a_hit_on_blocks_that_another_request_is_computing_is_not_saved(models, own_node):
    def fail():
        with start_checking("lost peer", model[0], own_node) as engine:
            fail_a_step(engine, "lost peer", 1, [PROMPT[:200], PROMPT[:210]])
            assert len(engine.scheduler.running) == 2

    model = models("experts")
    in_own_process(fail)
    assert hit_of_new_engine(model, own_node) == 0


@pytest.mark.parametrize("fault", ["lost peer", "counted NaN"])
def test_a_prefill_engine_hands_over_nothing_of_a_bad_step(models, own_node, fault):
    """vLLM counts the NaNs of a last step only after it has ended the request."""

    def fail():
        with start_checking(fault, folder, own_node, {"role": "prefill"}) as engine:
            before = stored_bytes(own_node)
            if fault in ERRORS:
                fail_a_step(engine, fault, 1, [PROMPT[:200]])
                return before
            engine.llm.collective_rpc(spoil_step, args=(fault, 1))
            with vllm_log() as log:
                engine.llm.generate({"prompt_token_ids": PROMPT[:200]}, sampling(), use_tqdm=False)
                settle(engine)
            assert engine.counters()["requests_with_nans"] == 1
            assert any("NaN in its logits" in line for line in log)
            return before

    folder, _ = models("experts")
    assert 0 < in_own_process(fail) == stored_bytes(own_node)


@pytest.mark.parametrize(("policy", "hit"), [("recompute", 480), ("abort", STEP_TOKENS)])
def test_an_engine_that_recovers_saves_only_what_it_computes_again(models, own_node, policy, hit):
    def fail_and_recover():
        from vllm.v1.fault_tolerance.engine_core_sentinel import EngineCoreSentinel

        with start_checking("lost peer", model[0], own_node) as engine:
            fail_a_step(engine, "lost peer", 2)
            core = engine.core
            process = mock.Mock(scheduler=core.scheduler, batch_queue=core.batch_queue)
            parallel = mock.Mock()
            parallel.fault_tolerance_config.request_failure_policy = policy
            sentinel = EngineCoreSentinel(process, parallel)
            sentinel.on_fault(RuntimeError())
            sentinel._drain_batch_queue()
            settle(engine)

    model = models("experts")
    in_own_process(fail_and_recover)
    assert hit_of_new_engine(model, own_node) == hit


def test_a_caller_that_ignores_the_error_gets_nothing_saved(models, own_node):
    """The outputs of the later steps must not count for the failed one."""

    def fail_and_go_on():
        with start_checking("lost peer", model[0], own_node) as engine:
            fail_a_step(engine, "lost peer", 1, [PROMPT * 2])
            settle(engine)

    model = models("experts")
    in_own_process(fail_and_go_on)
    assert hit_of_new_engine(model, own_node) == 0


@pytest.mark.parametrize("policy", ["fail", "recompute"])
def test_a_failed_load_of_another_connector_is_not_saved(models, own_node, policy):
    def start_beside_it(policy):
        ours = {"kv_role": "kv_both", **terrace([own_node], **PATIENT)}
        other = {
            "kv_role": "kv_both",
            "kv_connector": "FailingConnector",
            "kv_connector_module_path": "failing_connector",
        }
        transfer = {
            "kv_role": "kv_both",
            "kv_connector": "MultiConnector",
            "kv_load_failure_policy": policy,
            "kv_connector_extra_config": {"connectors": [other, ours]},
        }
        return start(folder, None, kv_transfer_config=transfer)

    def fail():
        with start_beside_it(policy) as engine:
            engine.alone(GOOD)
            how = sampling({"fails": True})
            (output,) = engine.llm.generate({"prompt_token_ids": PROMPT}, how, use_tqdm=False)
            assert (output.outputs[0].finish_reason == "error") == (policy == "fail")
            engine.forget()

    def read():
        with start_beside_it("recompute") as engine:
            assert engine.alone(GOOD).cached > 0
            return engine.alone(PROMPT, 4)

    folder, right = models("experts")
    in_own_process(fail)
    said = in_own_process(read)
    check(said, right)
    assert (said.cached > 0) == (policy == "recompute")


def test_weights_that_return_before_the_save_are_noticed(models, own_node):
    """An engine in the caller's process takes no step between two calls."""

    def negate(model):
        model.model.layers[0].self_attn.o_proj.weight.data.neg_()

    def answer_with_other_weights():
        with start_checking("", model[0], own_node, enable_prefix_caching=False) as engine:
            engine.ask([[5]], 1)
            engine.llm.apply_model(negate)
            engine.ask([PROMPT[:200]], 1)
            engine.llm.apply_model(negate)
            settle(engine)

    model = models("experts")
    in_own_process(answer_with_other_weights)
    assert hit_of_new_engine(model, own_node) == 0


def test_a_document_with_nan_is_not_stored(models, own_node):
    def fail():
        with start_checking("NaN", folder, own_node) as engine:
            ingest(engine, [], [GOOD])
            before = stored_bytes(own_node)
            engine.llm.collective_rpc(spoil_step, args=("NaN", 1))
            tokens, ranges = joined([], [PROMPT[:100]], [])
            engine.params = {"documents": ranges, "ingest": "memory"}
            with pytest.raises(RuntimeError, match="NaN"):
                engine.ask([tokens], 1)
            assert not worker_side()._extra_passes.jobs
            return before

    folder, _ = models("dense")
    assert 0 < in_own_process(fail) == stored_bytes(own_node)
