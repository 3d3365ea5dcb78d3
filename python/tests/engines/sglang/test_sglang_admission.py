"""Loads beside the batch, under SGLang's real scheduler without a model. Each forward pass checks
the KV of the prefix that it finds."""

from sglang_linker_rig import DEVICE_TOKENS, Engine, in_engine, tokens  # before sglang

# isort: split
import functools
import itertools
import random
import time
from unittest import mock

import pytest
import torch
from matrix.processes import in_own_process
from sglang.srt.managers import io_struct
from sglang_scheduler import Scheduler
from slow_link import SlowLink
from support.waiting import step_until
from terrace.engines.sglang.linker import admission
from terrace.engines.sglang.linker.loads import Loads

HIT_TOKENS = 4096


@pytest.fixture(autouse=True)
def _steps_wait_for_lookups(monkeypatch):
    """So that a busy machine changes no count of steps."""
    monkeypatch.setattr(admission, "_LOOKUP_WAIT_SECONDS", 30)


HIT = tokens(0, HIT_TOKENS)


@pytest.mark.parametrize(("kind", "page"), [("dense", 1), ("dense", 64), ("window", 64)])
def test_a_burst_on_one_prefix_loads_one_copy(own_node, kind, page):
    def serve():
        engine = Engine(own_node.endpoint, kind, page_size=page)
        engine.store(HIT)
        answers = [engine.add([*HIT, 10 + i, *tokens(1 + i, 100)], 20) for i in range(32)]
        engine.drain()
        assert [each.cached for each in answers] == [HIT_TOKENS] * 32
        assert engine.counters["checked_tokens"] == 32 * HIT_TOKENS
        assert engine.counted["loads_plain"] == 1
        assert engine.counted["lookups"] <= 32

    in_own_process(serve)


@pytest.mark.parametrize(("arrivals", "first_lookups"), [(20, 20), (80, 22), (300, 4)])
def test_a_step_that_receives_many_requests_begins_fewer_lookups(own_node, arrivals, first_lookups):
    def serve():
        engine = Engine(own_node.endpoint, chunked_prefill_size=256)
        answers = [engine.add(tokens(1 + i, 70), 1) for i in range(arrivals)]
        engine.step()
        assert engine.counted["lookups"] == first_lookups
        engine.drain()
        assert engine.counted["lookups"] == arrivals
        assert all(each.tokens for each in answers)

    in_own_process(serve)


@pytest.mark.parametrize("page", [1, 64])
@pytest.mark.parametrize("prompt_tokens", [100, 330])
def test_a_burst_of_short_misses_takes_as_few_steps_as_alone(own_node, page, prompt_tokens):
    sizes = {"max_total_tokens": 1 << 17, "chunked_prefill_size": 8192, "max_running_requests": 256}

    def steps_of(start):
        engine = start(page_size=page, **sizes)
        answers = [engine.add(tokens(1 + i, prompt_tokens), 4) for i in range(250)]
        step_until(lambda: all(each.tokens for each in answers), engine.step, "all begin", 120)
        return engine.counters["steps"], dict(getattr(engine, "counted", {}))

    with_linker = functools.partial(Engine, own_node.endpoint, ours={"always_load": False})
    alone, _ = in_own_process(steps_of, Scheduler)
    steps, counted = in_own_process(steps_of, with_linker)
    assert steps == alone
    assert counted["lookups"] + counted.get("lookups_skipped", 0) == 250
    assert ("lookups_skipped" in counted) == (prompt_tokens < 256)


@in_engine
def test_a_request_without_a_lookup_gets_one_if_sglang_evicts_its_prefix(node):
    engine = Engine(node.endpoint)
    engine.add([*HIT, 5], 1)
    engine.drain()
    admission._PAGES_PER_STEP = 1
    engine.linker._admission._choice.is_short = lambda count: count < 256  # despite always_load
    engine.add(tokens(1, DEVICE_TOKENS - 512), 2)
    answer = engine.add([*HIT, *tokens(2, 100)], 500)
    engine.drain()
    assert engine.counted["lookups_skipped"] == 1
    assert engine.counted["loads_plain"] == 1
    assert answer.cached == HIT_TOKENS


@in_engine
def test_conversations_behind_one_system_prompt_load_it_once(node):
    engine = Engine(node.endpoint)
    prompts = [HIT + tokens(1 + i, 1024) for i in range(4)]
    engine.store(*prompts)
    _, held = engine.add_loading(prompts[0])
    answers = [engine.add([*prompt, 6], 2) for prompt in prompts[1:]]
    engine.until(lambda: engine.counted["loads_shared"] == 3)
    held.stop()
    engine.drain()
    assert [each.cached for each in answers] == [HIT_TOKENS + 1024] * 3
    assert 64 * engine.counted["blocks_loaded"] == HIT_TOKENS + 4 * 1024


@pytest.mark.parametrize("moment", ["lookup", "load"])
def test_answers_go_on_while_a_node_is_frozen(own_node, monkeypatch, moment):
    monkeypatch.setattr(admission, "_LOOKUP_WAIT_SECONDS", 0.005)

    def serve(node):
        deadline = {"find_deadline": 2} if moment == "lookup" else {"load_deadline": 2}
        engine = Engine(node.endpoint, ours=deadline)
        engine.store(HIT)
        running = engine.add(tokens(1, 10), 4000)
        engine.until(lambda: running.tokens)
        start = Loads.start
        if moment == "lookup":
            node.freeze()
        else:
            Loads.start = lambda *given, **how: (node.freeze(), start(*given, **how))
        hit = engine.add([*HIT, 6], 2)
        engine.until(lambda: engine.counted["lookups" if moment == "lookup" else "loads_plain"])
        before = running.tokens
        engine.steps(20)
        assert (running.tokens - before, hit.tokens) == (20, 0)
        engine.send(io_struct.AbortReq(rid=running.name))
        engine.until(lambda: hit.end)
        node.thaw()
        engine.drain()
        assert (hit.end["type"], hit.cached) == ("length", 0)
        assert engine.counted["lookups_failed" if moment == "lookup" else "blocks_load_failed"]

    in_own_process(serve, serves=own_node)


@pytest.mark.parametrize("kind", ["dense", "window"])
def test_a_hit_that_lacks_memory_costs_no_lookups_and_keeps_its_turn(own_node, kind):
    def serve():
        engine = Engine(own_node.endpoint, kind)
        engine.store(HIT)
        running = engine.add(tokens(1, DEVICE_TOKENS - 3000), 2000)
        engine.until(lambda: running.tokens and not engine.cache.linker.pending_publications)
        hit = engine.add([*HIT, 6], 2)
        small = engine.add(tokens(2, 100), 2)
        engine.steps(8)
        with mock.patch.object(
            engine.cache, "match_prefix", wraps=engine.cache.match_prefix
        ) as spy:
            engine.steps(128)
        assert spy.call_count <= 2
        assert (engine.counted["lookups"], engine.counted["loads_plain"]) == (2, 0)
        assert not small.tokens
        engine.drain()
        assert hit.cached == HIT_TOKENS
        assert engine.counted["lookups"] == 3

    in_own_process(serve)


@in_engine
def test_only_short_prompts_pass_a_load_that_ends_soon(node):
    engine = Engine(node.endpoint)
    engine.store(HIT)
    hit, held = engine.add_loading(HIT)
    short = engine.add(tokens(1, 500), 2)
    long = engine.add(tokens(2, 5000), 2)
    engine.until(lambda: short.end)
    engine.steps(20)
    held.stop()
    engine.drain()
    assert engine.begun == [short.name, hit.name, long.name]


@in_engine
def test_a_long_prompt_passes_a_load_that_is_overdue(node):
    engine = Engine(node.endpoint, ours={"find_deadline": 2})
    engine.store(HIT)
    hit, held = engine.add_loading(HIT)
    long = engine.add(tokens(2, 5000), 2)
    engine.until(lambda: long.end)
    held.stop()
    engine.drain()
    assert hit.cached == HIT_TOKENS


@in_engine
def test_a_prefix_that_sglang_evicts_during_the_wait_is_loaded(node):
    engine = Engine(node.endpoint)
    engine.add([*HIT, 5], 1)
    engine.drain()
    large = engine.add(tokens(1, DEVICE_TOKENS - 1000), 20)
    hit = engine.add([*HIT, 6], 2)
    engine.drain()
    assert engine.begun[1:] == [large.name, hit.name]
    assert hit.cached == HIT_TOKENS
    assert engine.counted["loads_plain"] == 1


@pytest.mark.parametrize("event", ["pause", "abort"])
def test_a_load_in_flight_makes_no_flush_fail(own_node, event):
    def serve():
        engine = Engine(own_node.endpoint)
        engine.store(HIT)
        hit, held = engine.add_loading(HIT)
        pause = io_struct.PauseGenerationReqInput(mode="retract")
        engine.send(pause if event == "pause" else io_struct.AbortReq(rid=hit.name))
        engine.send(io_struct.FlushCacheReqInput())
        engine.step()
        assert engine.replies[-1].success
        held.stop()
        engine.send(io_struct.ContinueGenerationReqInput())
        engine.drain()
        assert hit.cached == (HIT_TOKENS if event == "pause" else 0)

    in_own_process(serve)


@in_engine
def test_a_hit_that_was_found_before_new_weights_does_not_load(node):
    engine = Engine(node.endpoint)
    engine.store(HIT)
    running = engine.add(tokens(1, DEVICE_TOKENS - 3000), 100)
    engine.until(lambda: running.tokens)
    hit = engine.add([*HIT, 6], 2)
    waiters = engine.linker._admission._waiters
    engine.until(lambda: hit.name in waiters and waiters[hit.name].stored)
    with torch.no_grad():
        for weight in engine.sglang.tp_worker.model_runner.model.parameters():
            weight.add_(1)
    engine.drain()
    assert (hit.cached, engine.counted["loads_plain"]) == (0, 0)


@in_engine
def test_a_load_yields_its_memory_to_running_requests(node):
    engine = Engine(node.endpoint, schedule_conservativeness=0.01)
    engine.store(HIT)
    running = engine.add(tokens(1, DEVICE_TOKENS - HIT_TOKENS - 400), 600)
    engine.until(lambda: running.tokens)
    hit, held = engine.add_loading(HIT)
    assert running.tokens < 200
    engine.until(lambda: running.end)
    held.stop()
    engine.drain()
    assert (running.end["type"], running.tokens) == ("length", 600)
    assert (hit.cached, engine.counted["loads_plain"]) == (HIT_TOKENS, 2)


@in_engine
def test_a_step_begins_only_some_lookups_and_loads_of_a_burst(node):
    engine = Engine(node.endpoint, max_total_tokens=1 << 16, max_running_requests=128)
    prompts = [tokens(1 + i, 256) for i in range(100)]
    engine.store(*prompts)
    answers = [engine.add([*prompt, 6], 2) for prompt in prompts]
    begun = [0]
    while engine.open:
        engine.step()
        begun.append(engine.counted["lookups"] + engine.counted["loads_plain"])
    assert max(after - before for before, after in itertools.pairwise(begun)) <= 32
    assert [each.cached for each in answers] == [256] * 100


@in_engine
def test_a_loading_request_of_high_priority_preempts_only_once(node):
    engine = Engine(node.endpoint, enable_priority_scheduling=True, max_running_requests=4)
    engine.store(HIT)
    others = [engine.add(tokens(1 + i, 300), 300, priority=0) for i in range(4)]
    engine.until(lambda: all(each.tokens > 3 for each in others))
    requests = list(engine.sglang.running_batch.reqs)
    hit, held = engine.add_loading(HIT, priority=100)
    engine.steps(40)
    held.stop()
    engine.drain()
    assert hit.cached == HIT_TOKENS
    assert sum(each.retraction_count for each in requests) == 1


@in_engine
def test_a_waiting_turn_of_a_streaming_session_makes_no_flush_fail(node):
    engine = Engine(node.endpoint, pp_max_micro_batch_size=1)  # one request runs at a time
    engine.send(
        io_struct.OpenSessionReqInput(capacity_of_str_len=9999, session_id="s", streaming=True)
    )
    session = io_struct.SessionParams(id="s")
    engine.add(tokens(1, 1000), 3, session_params=session)
    engine.drain()
    others = [engine.add(tokens(2 + i, 100), 200) for i in range(2)]
    engine.until(lambda: others[0].tokens)
    turn = engine.add(tokens(9, 100), 3, session_params=session)
    engine.steps(5)
    assert not turn.tokens
    engine.send(io_struct.PauseGenerationReqInput(mode="retract"))
    engine.send(io_struct.FlushCacheReqInput())
    engine.step()
    assert engine.replies[-1].success


@pytest.mark.skipif(
    not hasattr(io_struct.OpenSessionReqInput, "attention_eviction"), reason="since SGLang 1.0.2"
)
@in_engine
def test_a_session_that_never_uses_the_tree_waits_for_no_load(node):
    engine = Engine(node.endpoint, "gdn", disable_overlap_schedule=True)
    stored = tokens(0, 1024)
    engine.store(stored)
    engine.sglang.session_controller.attention_eviction_supported = True  # as with MRoPE
    engine.send(
        io_struct.OpenSessionReqInput(
            capacity_of_str_len=99999, session_id="s", streaming=True, attention_eviction=True
        )
    )
    prompt = [*stored, 6]
    session = io_struct.SessionParams(id="s", mrope_positions=[list(range(len(prompt)))] * 3)
    turn = engine.add(prompt, 1, session_params=session)
    engine.until(lambda: turn.end or turn.name in engine.begun)
    assert turn.name in engine.begun, turn.end
    assert not engine.counted["lookups"]


@in_engine
def test_a_request_that_lacked_the_memory_of_a_load_goes_on_after_it(node):
    engine = Engine(node.endpoint, schedule_policy="lof")  # the longest answer first
    engine.store(HIT)
    running = engine.add(tokens(1, 10), 600)
    engine.until(lambda: running.tokens)
    _, held = engine.add_loading(HIT)
    large = engine.add(tokens(2, 12500), 10)
    engine.steps(5)
    held.stop()
    engine.until(lambda: large.tokens)
    assert not running.end


@pytest.mark.parametrize("policy", ["fcfs", "lpm", "random"])
def test_misses_take_as_many_steps_as_in_sglang_alone(own_node, policy):
    options = {"schedule_policy": policy, "max_running_requests": 8}

    def steps(is_alone):
        engine = Scheduler(**options) if is_alone else Engine(own_node.endpoint, **options)
        for number in range(120):
            engine.add(tokens(number, 130), 5 + number % 40)
        step_until(lambda: not engine.open, engine.step, "all have ended", 120)
        return engine.counters["steps"]

    assert in_own_process(steps, False) <= 1.15 * in_own_process(steps, True)


@pytest.mark.timed
def test_a_link_that_is_slower_than_prefill_is_not_waited_for_again():
    token_seconds = 5e-5

    class TimedEngine(Engine):
        def on_forward(self, chunks):
            time.sleep(0.002 + token_seconds * sum(map(len, chunks.values())))

    def serve(link):
        engine = TimedEngine(link.endpoint, ours={"always_load": False})
        engine.store(HIT)

        def cached():
            answer = engine.add([*HIT, 6], 2)
            engine.drain()
            engine.flush()
            return answer.cached

        assert cached() == HIT_TOKENS
        link.slow_down()
        for _ in range(4):
            cached()
        engine.counted.clear()
        assert cached() == 0
        assert engine.counted["loads_plain"] == 0

    with SlowLink("--dram-bytes", "64MiB") as link:
        link.slow_down = lambda: link.set_rate(16 / token_seconds / 4)
        in_own_process(serve, serves=link)


RANDOM_CASES = {
    "dense": ("dense", {"page_size": 1, "enable_mixed_chunk": True}),
    "longest prefix first": (
        "dense",
        {"schedule_policy": "lpm", "schedule_conservativeness": 0.01},
    ),
    "priorities": ("dense", {"enable_priority_scheduling": True, "max_running_requests": 3}),
    "no overlap": ("dense", {"disable_overlap_schedule": True, "schedule_policy": "random"}),
    "windows": ("window", {"page_size": 16}),
    "few states": ("gdn", {"max_mamba_cache_size": 16}),
}


@pytest.mark.parametrize("case", RANDOM_CASES)
def test_random_traffic_with_faults_ends_with_the_right_kv(own_node, monkeypatch, case):
    monkeypatch.setattr(admission, "_LOOKUP_WAIT_SECONDS", 0.0005)  # some answers miss their step
    kind, options = RANDOM_CASES[case]

    def serve():
        chance = random.Random(case)
        sizes = {"max_total_tokens": 6144, "chunked_prefill_size": 512}
        engine = Engine(own_node.endpoint, kind, **sizes | options)
        have_ended = Loads.have_ended
        failed_of = Loads._failed_of
        Loads.have_ended = lambda loads: have_ended(loads) and chance.random() < 0.3
        Loads._failed_of = lambda loads, transfer: (
            failed_of(loads, transfer) or (transfer.loads if chance.random() < 0.1 else [])
        )
        conversations = [HIT[:512] + tokens(1 + i, 1500) for i in range(12)]
        answers = []
        aborted = set()
        while len(answers) < 120:
            if chance.random() < 0.3 and len(engine.open) < 12:
                prompt = chance.choice(conversations)[: chance.choice([600, 1100, 2000])]
                more = {"priority": chance.choice([0, 50])} if case == "priorities" else {}
                answers.append(engine.add(prompt, chance.choice([1, 5, 60]), **more))
            if chance.random() < 0.02 and engine.open:
                aborted.add(name := chance.choice(list(engine.open)))
                engine.send(io_struct.AbortReq(rid=name))
            if chance.random() < 0.005:
                engine.send(io_struct.PauseGenerationReqInput(mode="retract"))
                engine.send(io_struct.FlushCacheReqInput())
                engine.send(io_struct.ContinueGenerationReqInput())
            engine.step()
        engine.drain()
        assert all(each.success for each in engine.replies if hasattr(each, "success"))
        assert all(each.end["type"] == "length" or each.name in aborted for each in answers)
        assert engine.counted["loads_plain"] >= 20

    in_own_process(serve)
