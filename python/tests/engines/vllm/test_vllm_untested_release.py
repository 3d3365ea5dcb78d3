"""A release of vLLM that has not run gets plain loads and saves, and its objects stay as they are.

vLLM calls itself by the next number here. The oracle is an engine without a connector."""

import contextlib
import functools
import inspect
import itertools
import re
import sys
import textwrap

import pytest
from vllm_engine import write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
import torch
import vllm
from families import jump
from families.engines import FamilyEngine, check
from matrix.processes import in_own_process
from model_free.engine import Model, terrace
from model_free.patterns import Patterns
from model_free.stepper import Stepper
from vllm_checks import PATIENT, forked, settle, vllm_log
from vllm_models import write_state_model
from vllm_reuse import random_tokens

NEXT_RELEASE = "0.37.0"
OVERRIDE = {"allow_untested_release": True}
SYSTEM = random_tokens("system", 300)
PROMPT = SYSTEM + random_tokens("question", 100)
WRITERS = {
    "dense": write_model,
    "windows": functools.partial(write_model, window=64),
    "states": write_state_model,
}
# Edits of the private code of vLLM's scheduler. Every name that the connector probes stays.
EDITS = {
    "keywords": (
        r"(self\._clip_prefill_chunk_end\(\s*request), ([\w.]+), (\w+)",
        r"\1, num_computed_tokens=\2, num_new_tokens=\3",
    ),
    "renamed parameter": (r"(?<![.\w])drop_stale_output", "drop_output"),
}


@pytest.fixture(autouse=True)
def next_release(monkeypatch):
    monkeypatch.setattr(vllm, "__version__", NEXT_RELEASE)


def watch_writes():
    """Returns a set that gets each attribute that Terrace sets on one of vLLM's objects."""
    from vllm.v1.core import block_pool, kv_cache_manager, kv_cache_utils
    from vllm.v1.core.sched import output, scheduler
    from vllm.v1.request import Request

    written = set()

    def noting(write):
        def note(self, name, value):
            if sys._getframe(1).f_globals["__name__"].startswith("terrace."):
                written.add(name)
            write(self, name, value)

        return note

    for kind in (
        scheduler.Scheduler,
        output.SchedulerOutput,
        kv_cache_manager.KVCacheManager,
        kv_cache_utils.KVCacheBlock,
        block_pool.BlockPool,
        Request,
        torch.nn.Module,
    ):
        kind.__setattr__ = noting(kind.__setattr__)
    return written


def converse(folder, node, options=()):
    """Three turns, and another conversation behind the same system prompt."""
    written = watch_writes()
    with (
        vllm_log() as log,
        FamilyEngine(folder, node, options, enable_prefix_caching=True) as engine,
    ):
        prompt, answers = PROMPT, []
        for turn in range(3):
            answers.append(engine.alone(prompt, 4))
            prompt = [*prompt, *answers[-1].tokens, *random_tokens(turn, 70)]
        answers.append(engine.alone(SYSTEM + random_tokens("other", 100)))
    return answers, written, [line for line in log if line.startswith("Terrace")]


@pytest.mark.parametrize("kind", WRITERS)
@forked
def test_a_restarted_engine_hits_and_no_object_of_vllm_changes(tmp_path, own_node, kind):
    folder = in_own_process(WRITERS[kind], tmp_path)
    right, _, _ = in_own_process(converse, folder, None)
    for _ in range(2):
        answers, written, log = in_own_process(converse, folder, own_node)
        for said, expected in zip(answers, right, strict=True):
            check(said, expected)
        assert all(said.cached > len(SYSTEM) for said in answers[1:3])
        assert written == set()
        assert re.search(f"On: the cache, loads.*{NEXT_RELEASE} is not.*allow_untested", log[0])
    assert all(said.cached > len(SYSTEM) for said in answers)


@forked
def test_the_option_overrides_that_and_the_log_names_it(tmp_path, own_node):
    options = OVERRIDE | jump.OPTIONS
    _, written, log = converse(write_model(tmp_path), own_node, options)
    assert {"schedule", "reset_prefix_cache", "allocate_slots", "load_weights"} <= written
    assert "Because allow_untested_release is true" in log[0]


def edit_scheduler(pattern, replacement):
    from vllm.v1.core.sched import scheduler

    for name, method in list(vars(scheduler.Scheduler).items()):
        if inspect.isfunction(method) and re.search(pattern, source := inspect.getsource(method)):
            made = {}
            exec(textwrap.dedent(re.sub(pattern, replacement, source)), vars(scheduler), made)
            setattr(scheduler.Scheduler, name, made[name])


@pytest.mark.parametrize("edit", EDITS)
@forked
def test_an_edit_of_private_code_does_not_end_the_engine(tmp_path, own_node, edit):
    def serve_on_slow_link(options):
        with FamilyEngine(folder, own_node, jump.OPTIONS | options, **jump.ARGUMENTS) as engine:
            link = jump.EvenLink(engine, own_node, prompt=random_tokens(options, 1033), stored=1024)
            link.ask()

    folder = in_own_process(write_model, tmp_path)
    edit_scheduler(*EDITS[edit])
    in_own_process(serve_on_slow_link, {})
    with pytest.raises(AssertionError):  # the canary
        in_own_process(serve_on_slow_link, OVERRIDE)


@forked
def test_a_changed_call_of_the_block_pool_costs_only_the_cache(tmp_path, own_node):
    from vllm.v1.core.block_pool import BlockPool

    def touch_with_new_argument(pool, blocks, touch=BlockPool.touch):
        if sys._getframe(1).f_globals["__name__"].startswith("terrace."):
            raise TypeError("touch() lacks an argument")
        touch(pool, blocks)

    BlockPool.touch = touch_with_new_argument
    answers, _, log = converse(write_model(tmp_path), own_node)
    assert not any(said.cached for said in answers)
    assert re.search("caches nothing.*touch", log[0])


@forked
@pytest.mark.parametrize("last_prompt", [PROMPT, [5, 6]], ids=["filled cache", "empty cache"])
def test_a_reset_reveals_a_small_edit_of_the_weights(tmp_path, own_node, last_prompt):
    def edit(model):
        model.model.embed_tokens.weight.data[PROMPT[9], 9] += 1

    with FamilyEngine(write_model(tmp_path), own_node) as engine:
        engine.alone(PROMPT)
        assert engine.alone(PROMPT).cached > 0
        engine.ask([last_prompt], 1)
        settle(engine)
        engine.llm.apply_model(edit)
        assert engine.llm.reset_prefix_cache()
        assert [engine.alone(PROMPT).cached > 0 for _ in range(2)] == [False, True]


@contextlib.contextmanager
def engine_without_model(node, windows, **options):
    transfer = terrace([node], **PATIENT, **options)
    with Stepper(Model(windows), transfer, [node], blocks=300, max_model_len=4096) as engine:
        yield engine, Patterns(engine)
        assert not engine.counters["unexpected_errors"]


@pytest.mark.parametrize("windows", [(None,), (128, None)], ids=["dense", "windows"])
@forked
def test_a_pending_save_does_not_make_a_reset_fail(own_node, windows):
    with engine_without_model(own_node, windows) as (engine, _):
        for steps, answer in itertools.product(range(3), (1, 100)):
            request = engine.add(engine.request(random_tokens((steps, answer), 600), answer))
            engine.until(request.is_finished)
            assert engine.connector.has_pending_push_work()
            for _ in range(steps):
                engine.step()
            assert engine.scheduler.reset_prefix_cache()
        engine.drain()
        assert engine.counters["blocks_saved"] > 0


@pytest.mark.parametrize("windows", [(None,), (128, None)], ids=["dense", "windows"])
@forked
def test_a_full_engine_on_a_late_device_stores_the_right_blocks(own_node, windows):
    """No save holds its blocks, and vLLM soon gives them to the next requests."""

    def check_that_saves_are_read():
        assert all(save.gathered for save in engine.workers[0].connector._worker._saves)

    prompts = [random_tokens(number, 600 + 50 * number) for number in range(16)]
    with engine_without_model(own_node, windows, test_device="test:20") as (engine, patterns):
        engine.threads.settle = check_that_saves_are_read  # so no step waits for other threads
        for _ in range(2):
            for number, prompt in enumerate(prompts):
                engine.add(engine.request(prompt, 2 + number % 3))
            engine.drain()
            engine.forget()
        assert engine.counters["loads_plain"] >= len(prompts) // 2
        assert patterns.blocks_checked > 0
        assert engine.blocks_in_use() == 0
