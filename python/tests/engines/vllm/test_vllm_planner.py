"""The connector under vLLM's real scheduler, with real nodes and without a model. The oracle is the
same scheduler without a connector. The tests count steps, blocks and tokens."""

import contextlib
import itertools
import random
import time
from unittest import mock

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm.internals.identity import release

if release() < (0, 36):
    pytest.skip("the engine without a model needs vLLM 0.36", allow_module_level=True)

from model_free.engine import Model, terrace
from model_free.patterns import Patterns
from model_free.stepper import Stepper, fix_timers
from terrace.engines.vllm.connector.scheduler import request_lookups, save_queue
from terrace.local_node import LocalNode
from vllm.v1.core.sched.interface import PauseState
from vllm_checks import PATIENT

BLOCK = 16
MODELS = {"dense": Model((None,) * 2), "hybrid": Model((128, 128, None))}
both_models = pytest.mark.parametrize("model", MODELS)


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    fix_timers(monkeypatch)


@contextlib.contextmanager
def engine_on(node, model="dense", options=None, **arguments):
    """`node` None: without a connector."""
    transfer = node and terrace([node], **PATIENT | {"store_deadline": 10} | (options or {}))
    defaults = {"blocks": 4000, "block_size": BLOCK, "max_model_len": 8192}
    with Stepper(
        MODELS.get(model, model), transfer, [node] if node else [], **defaults | arguments
    ) as engine:
        yield engine
        assert not engine.counters["unexpected_errors"]


def tokens(seed, count):
    return random.Random(seed).choices(range(10, 1000), k=count)


def store(engine, *prompts):
    for prompt in prompts:
        engine.add(engine.request(prompt, 1))
        engine.drain()
    engine.forget()


def computed(engine, prompt, **more):
    tokens_before = engine.prefill_tokens
    engine.add(engine.request(prompt, 1, **more))
    engine.drain()
    return engine.prefill_tokens - tokens_before


def order_of(engine, requests):
    return sorted(range(len(requests)), key=lambda i: engine.first_step[requests[i].request_id])


@both_models
def test_only_a_hit_starts_late(own_node, model):
    with engine_on(own_node, model) as engine:
        other = engine.add(engine.request(tokens(0, 40), 5000))
        engine.until(lambda: other.num_output_tokens)
        prompt = tokens(1, 4101)
        miss, local = (engine.serve(engine.request(prompt)) for _ in range(2))
        engine.forget()
        hit = engine.serve(engine.request(prompt))
    assert miss["late steps"] == local["late steps"] == 0
    assert hit["late steps"] <= 2
    assert (local["prefill tokens"], hit["prefill tokens"]) == (5, 5)


@both_models
@pytest.mark.parametrize("policy", ["fcfs", "priority"])
def test_requests_begin_in_the_order_of_vllm(own_node, model, policy):
    draw, orders = random.Random(1), []
    prompts = [tokens(number, draw.choice((40, 300, 3000))) for number in range(40)]
    priorities = [draw.randrange(4) * (policy == "priority") for _ in prompts]
    for node in (None, own_node):
        with engine_on(node, model, max_num_seqs=1, scheduling_policy=policy) as engine:
            store(engine, *prompts[::2])
            requests = [
                engine.add(engine.request(prompt, 3, priority=priority))
                for prompt, priority in zip(prompts, priorities, strict=True)
            ]
            engine.drain()
            orders.append(order_of(engine, requests))
    assert orders[0] == orders[1]
    assert engine.counters["blocks_loaded"] > 0


def test_only_the_head_of_a_long_queue_is_looked_up(own_node):
    with engine_on(own_node, max_num_seqs=4, max_num_batched_tokens=2048) as engine:
        for number in range(500):
            engine.add(engine.request(1000, 20 if number else 3))
        for _ in range(15):
            engine.step()
        assert len(engine.first_step) == 5
        assert engine.counters["lookups"] <= 5 + 8


@both_models
def test_a_prefix_of_twelve_requests_is_loaded_once_and_saved_once(own_node, model):
    def burst(engine):
        peak = 0
        for number in range(12):
            engine.add(engine.request(tokens(0, 2048) + [number] * 5, 4))
        while engine.scheduler.has_unfinished_requests():
            engine.step()
            peak = max(peak, engine.blocks_in_use())
        engine.drain()
        engine.forget()
        return peak

    with engine_on(None, model) as engine:
        right = burst(engine)
    with engine_on(own_node, model) as engine:
        burst(engine)
        once = 2048 // BLOCK + (0 if model == "dense" else 2 * 128 // BLOCK)
        assert engine.counters["blocks_saved"] == once
        assert burst(engine) <= right
        assert (engine.counters["blocks_loaded"], engine.counters["blocks_saved"]) == (once, once)


def test_loads_do_not_preempt_answers(own_node):
    preemptions = []
    for node in (None, own_node):
        with engine_on(node, blocks=300, max_model_len=2048) as engine:
            prompts = [tokens(number, 1030) for number in range(8)]
            store(engine, *prompts)
            answers = [engine.add(engine.request(tokens(-n, 15), 40)) for n in range(1, 41)]
            engine.step()
            for prompt in prompts:
                engine.add(engine.request(prompt, 2))
            engine.drain()
            preemptions.append(sum(each.num_preemptions for each in answers))
    assert preemptions[1] <= preemptions[0]
    assert engine.counters["blocks_loaded"] >= 8 * 1024 // BLOCK


@both_models
def test_failed_loads_do_not_wait_for_each_other(own_node, model):
    with engine_on(own_node, model) as engine:
        prompts = [tokens(number, 600) for number in range(4)]
        store(engine, *prompts)
        requests = [engine.add(engine.request(prompt, 1)) for prompt in prompts]
        engine.threads.settle()
        own_node.kill()
        # The client gives up the node after 0.1 s, which unpaced empty steps could outnumber.
        steps = engine.until(lambda: time.sleep(0.01) or all(r.is_finished() for r in requests))
    assert engine.counters["blocks_load_failed"] >= 4 * 592 // BLOCK
    assert len(steps) < 50


@both_models
def test_a_burst_larger_than_the_save_ring_is_stored_whole(own_node, model):
    wide = Model(MODELS[model].windows, head_bytes=32)
    prompts = [tokens(number, 1029) for number in range(12)]  # 12 MiB, or 9
    with engine_on(own_node, wide, {"staging_mib": 2}) as engine:
        for prompt in prompts:
            engine.add(engine.request(prompt, 1))
        engine.drain()
        engine.forget()
        assert [computed(engine, prompt) for prompt in prompts] == [5] * 12
        assert not engine.counters["blocks_save_abandoned"]


def test_a_dropped_save_is_repeated(own_node):
    wide, prompts = Model((None,) * 2, head_bytes=32), [tokens(number, 1029) for number in range(4)]
    with engine_on(own_node, wide, {"staging_mib": 2}) as engine:
        own_node.freeze()  # so the ring stays full
        with mock.patch.object(engine.connector._scheduler._lookups, "answer_of") as answer_of:
            answer_of.return_value = request_lookups.Answer()
            for prompt in prompts:
                request = engine.add(engine.request(prompt, 1, params={"max_load_tokens": 0}))
                engine.until(request.is_finished)
            engine.until(lambda: engine.counters["blocks_save_dropped"])
        own_node.thaw()
        engine.drain()
        engine.forget()
        assert engine.counters["blocks_save_repeated"] > 0
        assert [computed(engine, prompt) for prompt in prompts] == [5] * 4


@both_models
@pytest.mark.parametrize("steps", range(1, 5))
def test_a_reset_in_a_pause_succeeds_as_without_a_connector(own_node, model, steps):
    with engine_on(own_node, model) as engine:
        patterns, prompts = Patterns(engine), [tokens(number, 600) for number in range(4)]
        store(engine, *prompts[:3])
        requests = [engine.add(engine.request(prompt, 8)) for prompt in prompts]
        for _ in range(steps):
            engine.step()
        engine.scheduler.set_pause_state(PauseState.PAUSED_ALL)
        engine.drain()
        assert engine.scheduler.reset_prefix_cache(reset_running_requests=True)
        engine.scheduler.set_pause_state(PauseState.UNPAUSED)
        engine.drain()
        assert [each.num_output_tokens for each in requests] == [8] * 4
        assert engine.blocks_in_use() == 0
        engine.forget()
        assert [computed(engine, prompt) for prompt in prompts] == [8] * 4
        assert patterns.blocks_checked > 0


@pytest.mark.parametrize("policy", ["fcfs", "priority"])
def test_a_reset_during_a_load_that_fills_most_of_the_cache(own_node, policy):
    with engine_on(own_node, blocks=200, max_model_len=2560, scheduling_policy=policy) as engine:
        prompts = [tokens(0, 1700) + tokens(1, 9), tokens(0, 1700) + tokens(2, 400)]
        store(engine, *prompts)
        running = engine.add(engine.request(prompts[0], 30))
        engine.until(lambda: running.num_output_tokens)
        loading = engine.add(engine.request(prompts[1], 2, priority=1))
        engine.until(lambda: loading.status.name == "WAITING_FOR_REMOTE_KVS")
        engine.scheduler.set_pause_state(PauseState.PAUSED_ALL)
        engine.drain()
        assert engine.scheduler.reset_prefix_cache(reset_running_requests=True)
        engine.scheduler.set_pause_state(PauseState.UNPAUSED)
        for _ in range(100):
            engine.step()
        assert running.is_finished()
        assert loading.is_finished()


def test_an_idle_engine_sends_its_backlog_after_a_slow_save(own_node, monkeypatch):
    monkeypatch.setattr(save_queue, "_RESULT_SECONDS", 0)
    wide, prompts = Model((None,) * 2, head_bytes=32), [tokens(number, 1029) for number in range(6)]
    with engine_on(own_node, wide, {"staging_mib": 2}) as engine:
        requests = [engine.add(engine.request(prompt, 1)) for prompt in prompts]
        engine.until(lambda: requests[-1].request_id in engine.first_step)
        own_node.freeze()
        for _ in range(20):
            engine.step()
        assert engine.scheduler.has_requests()
        own_node.thaw()
        engine.drain()
        engine.forget()
        assert [computed(engine, prompt) for prompt in prompts] == [5] * 6


@pytest.mark.parametrize(("length", "answer"), [(600, 100), (760, 600)])
def test_the_next_turn_hits_the_answer_of_a_decode_engine(own_node, length, answer):
    prompt = tokens(0, length)
    with engine_on(own_node, options={"role": "prefill"}) as engine:
        store(engine, prompt)
    with engine_on(own_node, options={"role": "decode"}) as engine:
        engine.add(engine.request(prompt, answer))
        engine.drain()
        assert (engine.counters["handovers"], engine.prefill_tokens) == (1, 0)
    with engine_on(own_node) as engine:
        assert computed(engine, prompt + [7] * answer + [9] * 10) < 10 + BLOCK + 1


def test_a_request_limits_its_load_and_its_saves(own_node):
    first, second = tokens(1, 2000), tokens(2, 2000)
    with engine_on(own_node) as engine:
        computed(engine, first)
        computed(engine, second, params={"max_offload_tokens": 700})
        for prompt, limit, loaded in (
            (first, 0, 0), (first, 600, 512), (first, 10**9, 1984), (second, None, 688),
        ):  # fmt: skip
            engine.forget()
            params = {"max_load_tokens": limit, "max_offload_tokens": 0}
            assert (
                loaded
                <= 2000 - computed(engine, prompt, params=params)
                <= min(limit or loaded, 1984)
            )


def test_a_long_prefill_with_windows_resumes_at_a_checkpoint_after_a_preemption(own_node):
    with engine_on(own_node, "hybrid", blocks=9000, max_model_len=1 << 16) as engine:
        Patterns(engine)
        request = engine.add(engine.request(tokens(1, 60_000), 1))
        engine.until(lambda: request.num_computed_tokens > 50_000)
        engine.end_step()
        engine.scheduler.running.remove(request)
        engine.scheduler._preempt_request(request, time.monotonic())
        engine.forget()
        engine.prefill_tokens = 0
        engine.drain()
        assert engine.prefill_tokens == 60_000 - (32 << 10)


def test_a_waiting_request_finds_its_hit_in_dram_and_vllm_learns_the_tier(tmp_path):
    disk = ("--data-directory", str(tmp_path), "--nvme-bytes", "256MiB")
    prompts = [tokens(number, 1029) for number in range(2)]
    with LocalNode("--dram-bytes", "64MiB", *disk) as node:
        with engine_on(node) as engine:
            store(engine, *prompts)
        node.stop()
        node.start()
        with engine_on(node, max_num_seqs=1) as engine:
            hook, sources = engine.connector._scheduler.hit_sources, []
            engine.connector._scheduler.hit_sources = lambda *given: (
                sources.append(tiers := hook(*given)) or tiers
            )
            engine.add(engine.request(prompts[0], 50))
            engine.add(engine.request(prompts[1], 1))
            engine.drain()
            assert engine.counters["blocks_prefetched"] >= 1024 // BLOCK
            served = engine.workers[0].connector._worker._caches.client
            assert served.statistics()["bytes_from_views"] > 0
            engine.forget()
            computed(engine, prompts[1])
    assert [sources[0], sources[-1]] == [{"disk": 1024, "host": 0}, {"disk": 0, "host": 1024}]


@pytest.mark.parametrize("ranks", [1, 8])
def test_a_long_prompt_finds_the_last_stored_window_of_its_history(own_node, ranks):
    """It is too long to ask for all its windows."""
    history, limits = tokens(1, 60_000), {"blocks": 16_000, "max_model_len": 65_536}
    with engine_on(own_node, "hybrid", tensor_parallel_size=ranks, **limits) as engine:
        store(engine, history[:20_005], history[:41_013])
        for length, hit in ((60_000, 41_008), (41_000, 20_000)):
            engine.forget()
            params = {"max_offload_tokens": 0}
            assert computed(engine, history[:length], params=params) == length - hit


@pytest.mark.parametrize(("model", "ranks"), [("dense", 1), ("hybrid", 1), ("hybrid", 2)])
def test_each_request_finds_its_own_kv_in_a_full_cache(own_node, model, ranks):
    """Turns of conversations with shared beginnings, cancels, preemptions and a restart."""
    draw, sizes = (
        random.Random(ranks),
        {"blocks": 100 if model == "dense" else 200, "max_model_len": 1024},
    )
    histories = [tokens(number % 3, 100) + tokens(number, 240) for number in range(12)]
    with engine_on(own_node, model, tensor_parallel_size=ranks, **sizes) as engine:
        patterns, requests = Patterns(engine), []
        store(engine, *map(list, histories))  # hits after the restart depend on the reconnection
        for step in range(120):
            for _ in range(draw.choice((0, 0, 0, 0, 1, 3))):
                history = draw.choice([each for each in histories if len(each) < 900])
                answer = draw.choice((1, 20, 40))
                requests.append(engine.add(engine.request(list(history), answer)))
                history += [7] * draw.choice((0, answer)) + tokens(step, draw.randrange(1, 80))
            if draw.random() < 0.1 and engine.scheduler.requests:
                engine.abort(draw.choice(list(engine.scheduler.requests.values())))
            if step == 90:
                own_node.restart()
            engine.step()
        engine.drain()
        assert all(request.is_finished() for request in requests)
        assert engine.blocks_in_use() == 0
        assert min(engine.counters["blocks_loaded"], patterns.blocks_checked) > 50


def test_the_patterns_notice_a_load_into_other_blocks(own_node):
    with engine_on(own_node) as engine:
        Patterns(engine)
        store(engine, tokens(1, 600))
        side = engine.connector._scheduler
        build = side.build_metadata

        def reversing(output):
            metadata = build(output)
            for blocks in itertools.chain.from_iterable(load.blocks for load in metadata.loads):
                blocks.ids.reverse()
            return metadata

        side.build_metadata = reversing
        with pytest.raises(AssertionError, match="WRONG KV"):
            computed(engine, tokens(1, 600))
