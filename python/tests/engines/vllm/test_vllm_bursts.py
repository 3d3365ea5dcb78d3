"""A KV cache that is full of loads while their node is lost. The oracle is the same engine before
anything is stored."""

import random
import time
from dataclasses import replace

import pytest
import terrace
from matrix.engine import fill_with_noise
from support.waiting import until
from vllm_checks import engine_on, scheduler_of, store
from vllm_engine import write_model
from vllm_reuse import forget, random_tokens, sampling

IDLE_STEPS_MAX = 500  # in a row, with no request running


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    """Five layers with a window to one without, as in Gemma 3."""
    return write_model(tmp_path_factory.mktemp("model"), window=64, windows=5, layers=6)


def answers_of(engine, each_step=lambda: None):
    """By request. Ends early if the engine stands still."""
    core, answers, idle = engine.llm.llm_engine, {}, 0
    while core.has_unfinished_requests() and idle < IDLE_STEPS_MAX:
        answers |= {o.request_id: list(o.outputs[0].token_ids) for o in core.step() if o.finished}
        idle = 0 if scheduler_of(engine).running else idle + 1
        time.sleep(0.005 if idle else 0)
        each_step()
    return answers


@pytest.mark.parametrize("admits_all", [False, True])
def test_a_node_that_restarts_before_a_burst_of_loads(model, own_node, admits_all):
    """With `admits_all` this is the canary: vLLM's scheduler then stands still."""
    prompts = [{"prompt_token_ids": random_tokens(number, 500)} for number in range(10)]
    sizes = {"num_gpu_blocks_override": 200, "max_num_seqs": 16, "max_model_len": 512}
    with engine_on(own_node, model, {"staging_mib": 64}, **sizes) as engine:
        side = scheduler_of(engine).connector._scheduler
        right = store(engine, prompts, tokens=1).tokens
        assert engine.answer(prompts, tokens=1).cached == [480] * len(prompts)
        forget(engine)
        engine.answer([{"prompt_token_ids": [5]}], tokens=1, keep_cache=True)  # reads the weights
        if admits_all:
            side._planner._admission.admits = lambda *_: True
        for number, prompt in enumerate(prompts):
            engine.llm.llm_engine.add_request(str(number), prompt, sampling())
        lookups = [side._lookups.current(state) for state in side._states.values()]
        until(lambda: all(lookup.answer for lookup in lookups), "lookups end")
        own_node.restart()
        answers = answers_of(engine)
        assert engine.counters()["blocks_load_failed"] > 0
    assert answers == ({} if admits_all else {str(i): each for i, each in enumerate(right)})


@pytest.mark.parametrize("window", [None, 64])
def test_shared_prefixes_with_cancels_and_lost_blocks(tmp_path, own_node, window):
    """Every third load asks for a block that no node has. A dense model loads by layer."""
    draw, stems = random.Random(1), [random_tokens(number, 260) for number in range(3)]
    prompts = [
        {"prompt_token_ids": stem[:length] + random_tokens(length, more)}
        for stem in stems
        for length, more in ((65, 0), (127, 15), (160, 0), (257, 30))
    ]
    sizes = {"max_model_len": 320, "max_num_batched_tokens": 128, "num_gpu_blocks_override": 30}
    options = {"layerwise": True, "staging_mib": 8}
    with engine_on(own_node, write_model(tmp_path, window=window), options, **sizes) as engine:
        right = store(engine, prompts, tokens=3).tokens
        forget(engine)
        engine.llm.collective_rpc(fill_with_noise)
        side, core = scheduler_of(engine).connector._scheduler, engine.llm.llm_engine
        work, order = side.build_metadata, draw.choices(range(len(prompts)), k=40)

        def losing(output):
            planned = work(output)
            for load in (each for each in planned.loads if draw.random() < 1 / 3):
                blocks = load.blocks.pop(index := draw.randrange(len(load.blocks)))
                hashes = blocks.hashes.unpack()
                hashes[draw.randrange(len(hashes))] = draw.randbytes(32)
                load.blocks.insert(index, replace(blocks, hashes=terrace.Names.of(hashes)))
            return planned

        def cancel_some():
            if draw.random() < 0.1 and (running := scheduler_of(engine).running):
                cancelled.add(name := draw.choice(running).request_id.split("-")[0])
                core.abort_request([name])

        side.build_metadata, cancelled = losing, set()
        for name, number in enumerate(order):
            core.add_request(str(name), prompts[number], sampling(max_tokens=3))
        answers = answers_of(engine, cancel_some)
        counters = engine.counters()
    assert answers == {str(i): right[n] for i, n in enumerate(order) if str(i) not in cancelled}
    assert cancelled
    assert counters["blocks_load_failed"] > 0 < counters["blocks_loaded"]
