"""One step of an engine writes wrong KV, and SGLang rejects it. A new engine must hit only the KV
of earlier steps. The oracle is the same SGLang without the linker."""

from sglang_engine import Engine, linker, write_model  # before sglang

# isort: split
import contextlib
import os

import pytest
import terrace
from deadlines import PATIENT
from matrix.processes import FORK, in_own_process
from sglang.srt.managers.scheduler import Scheduler
from sglang.srt.model_executor.model_runner import ModelRunner
from vllm_models import SIZES
from vllm_reuse import random_tokens

CHUNK_TOKENS = 128
PROMPT = random_tokens(1, 3 * CHUNK_TOKENS + 70)
LONGER = PROMPT + random_tokens(2, 100)
OTHER = random_tokens(3, 100)
LAST_CHUNK = 4
# At level 3, SGLang keeps a state after each chunk.
OPTIONS = {
    "page_size": 64,
    "chunked_prefill_size": CHUNK_TOKENS,
    "hybrid_cache_checkpoints_level": 3,
}


def let_saves_run_before_each_step():
    """Every save that the linker allows reaches the node before the next step begins. So a wrong
    save cannot lose a race against the end of the engine."""
    for name in ("lookup_named", "save_named"):

        def start_and_wait(*given, start=getattr(terrace.Client, name), **how):  # noqa: B008
            operation = start(*given, **how)
            operation.wait()
            return operation

        setattr(terrace.Client, name, start_and_wait)
    run = Scheduler.run_batch

    def poll_and_run(scheduler, *given, **how):
        scheduler.tree_cache.check_hicache_events()
        return run(scheduler, *given, **how)

    Scheduler.run_batch = poll_and_run


def spoil_step(bad_step, sign, steps):
    """The step computes with wrong embeddings. `sign`: how SGLang notices it."""
    forward = ModelRunner.forward
    process = Scheduler.process_batch_result
    os.environ["SGLANG_ENABLE_NAN_LOGITS_CHECK"] = "1"

    def spoiling_forward(runner, *given, **how):
        steps.value += 1
        if steps.value != bad_step:
            return forward(runner, *given, **how)
        with runner.model.model.embed_tokens.register_forward_hook(lambda *call: -call[-1]):
            output = forward(runner, *given, **how)
        if sign == "NaN":
            output.logits_output.next_token_logits.fill_(float("nan"))
        return output

    def process_with_sign(scheduler, batch, result):
        if batch.forward_iter == bad_step and sign == "late error":
            raise RuntimeError("a GPU reports a failed assertion when SGLang waits for the result")
        if batch.forward_iter == bad_step and sign == "invalid token":
            result.next_token_ids = result.next_token_ids + SIZES["vocab_size"]
        process(scheduler, batch, result)

    ModelRunner.forward = spoiling_forward
    Scheduler.process_batch_result = process_with_sign


@pytest.fixture(scope="module", params=["dense", "gdn"])
def model_and_answer(request, tmp_path_factory):
    folder = in_own_process(write_model, tmp_path_factory.mktemp("model"), request.param)
    return folder, in_own_process(lambda: Engine(folder, **OPTIONS).ask(LONGER))


@pytest.mark.parametrize(
    ("sign", "bad_step", "stored_chunks"),
    # The NaN ends the engine before SGLang has processed the result of the step before it.
    [("NaN", LAST_CHUNK, 2), ("late error", 2, 1), ("invalid token", LAST_CHUNK, 3)],
)
def test_a_new_engine_hits_only_accepted_steps(
    model_and_answer, own_node, sign, bad_step, stored_chunks
):
    folder, right = model_and_answer
    options = OPTIONS | linker(own_node.endpoint, **PATIENT)
    steps = FORK.Value("i", lock=False)

    def serve_badly():
        let_saves_run_before_each_step()
        spoil_step(bad_step, sign, steps)
        engine = Engine(folder, **options)
        engine.ask(PROMPT, flush=False)
        assert not engine.ask(LONGER, flush=False).equals(right), "SGLang's tree has the wrong KV"
        for attaches in (False, True):  # SGLang offers its whole tree to the new linker
            engine.call("get_internal_state")
            assert engine.call("update_cache_linker", attaches).success
        engine.ask(LONGER + OTHER, flush=False)
        engine.ask(OTHER)
        assert engine.ask(OTHER).cached == 64

    dies = pytest.raises(AssertionError, match="the process died")
    with contextlib.nullcontext() if sign == "invalid token" else dies:
        in_own_process(serve_badly)
    assert steps.value >= bad_step
    answer = in_own_process(lambda: Engine(folder, **options).ask(LONGER))
    assert answer.equals(right)
    assert answer.cached == stored_chunks * CHUNK_TOKENS
