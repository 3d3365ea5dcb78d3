"""The check of the weights runs beside the model, and no KV passes it unchecked."""

import contextlib
import os
import subprocess
import sys
import threading

import pytest
import vllm_engine  # noqa: F401 (sets the environment)

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm.internals.identity import release

if release() < (0, 36):
    pytest.skip("the engine without a model needs vLLM 0.36", allow_module_level=True)
from model_free.engine import Model, terrace
from model_free.patterns import Patterns
from model_free.stepper import Stepper, fix_timers
from terrace.engines.core.identity.weights import WeightSamples
from terrace.engines.vllm.connector.worker import worker
from vllm_checks import PATIENT, forked, vllm_log
from vllm_reuse import random_tokens

STORED_TOKENS = 512
PROMPT = random_tokens("prompt", STORED_TOKENS + 1)
HANG_SECONDS = 120


@pytest.fixture
def gate(monkeypatch):
    """Checks wait for this event before they read the weights."""
    event = threading.Event()
    event.set()
    read = WeightSamples.were_written

    def read_later(samples):
        assert threading.current_thread() is not threading.main_thread()
        assert event.wait(HANG_SECONDS)
        return read(samples)

    monkeypatch.setattr(WeightSamples, "were_written", read_later)
    fix_timers(monkeypatch)
    return event


def close_briefly(gate):
    gate.clear()
    threading.Timer(0.5, gate.set).start()


@contextlib.contextmanager
def started(node, errors=0, **arguments):
    transfer = terrace([node], **PATIENT)
    arguments |= {"blocks": 300, "max_model_len": 4096}
    with Stepper(Model((None,)), transfer, [node], **arguments) as engine:
        Patterns(engine)
        engine.serve(engine.request([1]))  # so that it knows its weights
        engine.drain()
        yield engine
        engine.drain()
        assert engine.counters["unexpected_errors"] == errors


def negate_weights(engine):
    next(engine.workers[0].get_model().parameters()).data.neg_()


def replace_weights(engine, factor=-1):
    weight = next(engine.workers[0].get_model().parameters())
    weight.data = factor * weight.data


def last_metadata(engine):
    return engine.in_flight[-1].output.kv_connector_metadata


def hits(engine):
    request = engine.request(PROMPT, params={"max_offload_tokens": 0})
    computed = engine.serve(request)["prefill tokens"]
    assert computed in (0, len(PROMPT))
    return not computed


def is_stored(node):
    with started(node) as engine:
        return hits(engine)


def compute_prompt(engine):
    request = engine.add(engine.request(PROMPT, 10))
    engine.until(lambda: request.num_computed_tokens)
    assert last_metadata(engine).prepares_saves
    return request


@pytest.mark.parametrize("is_trained", [False, True])
@forked
def test_a_save_waits_for_its_check_and_the_steps_do_not(own_node, gate, is_trained):
    with started(own_node) as engine, started(own_node) as other:
        request = compute_prompt(engine)
        gate.clear()
        engine.until(lambda: last_metadata(engine).saves)
        answered = request.num_output_tokens
        engine.until(lambda: request.num_output_tokens > answered + 3)
        assert not hits(other)
        if is_trained:
            negate_weights(engine)
        gate.set()
        engine.drain()
        assert engine.blocks_in_use() == 0
    assert is_stored(own_node) != is_trained


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("is_trained", [False, True])
@forked
def test_a_load_that_outruns_its_check_waits_for_it(own_node, gate, is_trained, is_busy):
    with started(own_node) as engine:
        compute_prompt(engine)
    with started(own_node) as engine:
        if is_busy:
            engine.add(engine.request([2], 100, params={"max_offload_tokens": 0}))
            engine.step()
        if is_trained:
            negate_weights(engine)
        close_briefly(gate)
        assert hits(engine) != is_trained
        assert engine.counters["bytes_loaded"] > 0


@forked
def test_the_model_starts_before_the_check_ends(own_node, gate):
    with started(own_node) as engine:
        forward = engine.forward
        engine.forward = lambda *given: gate.set() or forward(*given)
        gate.clear()
        compute_prompt(engine)
    assert is_stored(own_node)


@pytest.mark.parametrize("train", [negate_weights, replace_weights])
@forked
def test_weights_that_return_during_the_answer_leave_no_kv(own_node, gate, train):
    with started(own_node) as engine:
        train(engine)
        close_briefly(gate)
        compute_prompt(engine)
        train(engine)
    assert not is_stored(own_node)


@forked
def test_weights_that_only_move_end_no_saves(own_node, gate):
    with started(own_node) as engine:
        replace_weights(engine, factor=1)
        compute_prompt(engine)
    assert is_stored(own_node)


@forked
def test_the_step_after_a_move_is_checked_too(own_node, gate):
    with vllm_log() as log, started(own_node, max_num_batched_tokens=STORED_TOKENS // 2) as engine:
        replace_weights(engine, factor=1)
        compute_prompt(engine)
        negate_weights(engine)
        engine.step()
        assert last_metadata(engine).prepares_saves
        assert not last_metadata(engine).identify
        negate_weights(engine)
    assert any("stores nothing until the prefix cache is reset" in line for line in log), log
    assert not is_stored(own_node)


@forked
def test_a_worker_that_cannot_open_its_caches_keeps_no_thread(own_node, monkeypatch):
    monkeypatch.setattr(worker, "open_caches", lambda *_: 1 / 0)
    with Stepper(Model((None,)), terrace([own_node]), [own_node], blocks=300, max_model_len=4096):
        assert "terrace-weights" not in {thread.name for thread in threading.enumerate()}


@forked
def test_an_engine_sleeps_only_after_the_check(own_node, gate):
    with started(own_node) as engine:
        compute_prompt(engine)
        close_briefly(gate)
        engine.until(lambda: last_metadata(engine).saves)
        engine.workers[0].connector.unregister_kv_caches()
        assert gate.is_set()
    assert is_stored(own_node)


def test_checks_go_on_after_the_main_thread():
    program = """if True:
        import threading
        from terrace.engines.vllm.connector.worker.weight_check import WeightCheck

        def serve(check):
            threading.main_thread().join()
            print(check.if_passed(lambda: threading.current_thread().name).result())

        threading.Thread(target=serve, args=[WeightCheck()]).start()"""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    output = subprocess.check_output([sys.executable, "-c", program], env=environment, text=True)
    assert output.endswith("terrace-weights\n")


@forked
def test_a_check_that_cannot_read_turns_the_cache_off(own_node, gate):
    with vllm_log() as log, pytest.MonkeyPatch.context() as patch, started(own_node, 1) as engine:
        compute_prompt(engine)
        patch.setattr(WeightSamples, "were_written", lambda _: 1 / 0)
    assert any("the connector cannot read the model's weights" in line for line in log), log
    assert not is_stored(own_node)
