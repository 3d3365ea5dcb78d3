"""Jumps under vLLM's real scheduler, with real nodes and without a model. The link and the steps
have a simulated time, so the tests count. Patterns check the KV of every request that begins or
resumes, and a block holds noise until its load has arrived."""

import collections
import contextlib
import itertools
import math
import os
import random
from unittest import mock

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm.internals.identity import release

if release() < (0, 36):
    pytest.skip("jumps need vLLM 0.36", allow_module_level=True)

import torch
from model_free.engine import Model, terrace
from model_free.patterns import Patterns
from model_free.stepper import Stepper, fix_timers
from several_nodes import alone
from simulated_link import Link, Timeline
from terrace.engines.core import features
from terrace.engines.vllm.connector.scheduler import jumps, planner
from terrace.engines.vllm.internals import needs
from terrace.local_node import LocalNode
from vllm.config import KVEventsConfig
from vllm.v1.core.sched.interface import PauseState

BLOCK, RUN, STEP, STORED, WINDOW = 16, 256, 1024, 8192, 128
TOKEN_SECONDS, STEP_SECONDS, EMPTY_SECONDS = 2.5e-4, 0.01, 0.001
MODELS = {"dense": Model((None,) * 2), "hybrid": Model((WINDOW, WINDOW, None))}
both_models = pytest.mark.parametrize("model", MODELS)


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    fix_timers(monkeypatch)


class Rig(Stepper):
    def __init__(self, node, model, options=(), **arguments):
        self.link, self._loaded = None, {}
        given = {"find_deadline": 10, "load_deadline": 10, "store_deadline": 10, **dict(options)}
        usual = {"blocks": 4000, "block_size": BLOCK, "max_model_len": 2 * STORED}
        usual["max_num_batched_tokens"] = STEP
        super().__init__(MODELS[model], terrace([node], **given), [node], **usual | arguments)
        self.node, self.side, self._model = node, self.connector._scheduler, MODELS[model]
        self.patterns, self.link = Patterns(self), Link(self.connector, None)
        self.link.on_end = self._end_load
        self.side._report_prefill = lambda *_: None
        self.side._client.report_compute(STORED, prefill_seconds(STORED))
        self.time = Timeline(
            self.scheduler, self.link, lambda n: prefill_seconds(n) or EMPTY_SECONDS
        )
        self.set_link(0.001)

    def __exit__(self, *error):
        super().__exit__(*error)
        assert any(error) or not (self.counters["unexpected_errors"] or self.blocks_in_use())

    def set_link(self, ratio, believed=None):
        """The time to load STORED tokens, in times that to compute them."""
        checkpoint = WINDOW * self._model.windows.count(WINDOW)
        token = prefill_seconds(STORED) / (STORED + checkpoint)
        self.link.seconds_of = lambda tokens, whole: (tokens + whole * checkpoint) * token * ratio
        self.link.tell_rate([self.node], self._model.token_bytes() / token / (believed or ratio))

    def begin_step(self):
        step = super().begin_step()
        self._spoil_new_loads()
        return step

    def _pages(self):
        return [each.view(torch.uint8) for w in self.workers for each in w.tensors.values()]

    def _spoil_new_loads(self):
        new = [
            t for t in (self.link.transfers() if self.link else ()) if t.name not in self._loaded
        ]
        if new:
            self.threads.settle()
            # All threads also sleep while a load waits for a timer, or between two looks at them.
            for loads in (worker.connector._worker.loads for worker in self.workers):
                for loading in list(loads._in_flight):
                    loads.loaded(loading, loading.operation.wait())
        for transfer in new:
            ids = [block for each in transfer.load.blocks for block in each.ids]
            self._loaded[transfer.name] = ids, [each[ids] for each in self._pages()]
            for pages in self._pages():
                pages[ids] = 0xAA

    def _end_load(self, transfer, has_arrived):
        ids, kept = self._loaded.pop(transfer.name)
        for pages, own in zip(self._pages(), kept, strict=True):
            pages[ids] = own if has_arrived else 0xBB

    def store(self, *prompts):
        for prompt in prompts:
            self.add(self.request(prompt, 1))
            self.drain()
            self.forget()

    def ask(self, *prompts):
        """Returns the seconds to each first token. The counters have what these requests add."""
        assert not self.counters["unexpected_errors"]
        self.counters.clear()
        began, self.prefill_tokens = self.time.now, 0
        requests = [self.add(self.request(prompt, 1)) for prompt in prompts]
        self.drain()
        self.forget()
        assert not any(request.num_preemptions for request in requests)
        return [self.time.first_tokens[request.request_id] - began for request in requests]

    def erase_runs(self, prompt, runs):
        hashes, lead = self.request(prompt).block_hashes, self.side._service.groups[0]
        names = [hashes[(run + 1) * RUN // BLOCK - 1] + bytes(2) for run in runs]
        with alone(self.node, lead.namespace, runs=True) as there:
            there.erase(lead.namespace.raw_keys(names)).wait().check()

    def ways(self):
        return {way for way in ("plain", "by_layer", "with_jump") if self.counters[f"loads_{way}"]}


def prefill_seconds(count):
    return count * TOKEN_SECONDS + math.ceil(count / STEP) * STEP_SECONDS


def tokens(seed, count):
    return random.Random(seed).choices(range(10, 1000), k=count)


PROMPT = tokens(1, STORED + 9)
PREFILL = prefill_seconds(len(PROMPT))


@contextlib.contextmanager
def stored_on(node, model="dense", options=(), **arguments):
    with Rig(node, model, options, **arguments) as rig:
        rig.store(PROMPT)
        yield rig


@both_models
def test_each_link_gets_its_way_and_beats_loading_and_computing(own_node, model):
    with stored_on(own_node, model) as rig:
        for ratio in (0.02, 0.1, 0.3, 1, 3, 10):
            rig.set_link(ratio)
            (seconds,) = rig.ask(PROMPT)
            loading = ratio * prefill_seconds(STORED) + prefill_seconds(9)
            assert rig.ways() == {"plain" if ratio == 0.02 else "with_jump"}
            assert rig.counters["tokens_loaded_dram"] == len(PROMPT) - rig.prefill_tokens, ratio
            assert seconds < min(loading, PREFILL) * (1 / 1.8 if ratio == 1 else 1.1), ratio
            # A split that is known beforehand, and of any number of tokens.
            assert seconds < 1.1 * (PREFILL * ratio / (1 + ratio) + 2 * STEP_SECONDS), ratio
        assert rig.patterns.blocks_checked > 5 * STORED // BLOCK


@both_models
@pytest.mark.parametrize(("ratio", "believed"), [(1, 0.1), (1, 10), (3, 0.3), (0.5, 5), (1, 0.001)])
def test_the_meeting_point_follows_the_real_link(own_node, model, ratio, believed):
    with stored_on(own_node, model, {"layerwise": False}) as rig:
        rig.set_link(ratio, believed)
        (seconds,) = rig.ask(PROMPT)
        waited = 0.08 * ("plain" in rig.ways())
        assert seconds < PREFILL * (1.2 * ratio / (1 + ratio) + waited)


@both_models
@pytest.mark.parametrize("fault", ["stalls_at", "fails_at"])
def test_a_fault_at_any_moment_costs_only_computing_on(own_node, model, fault):
    with stored_on(own_node, model) as rig:
        for ratio, share in itertools.product((0.02, 0.1, 1, 10), (0, 0.1, 0.5, 0.95)):
            rig.set_link(ratio)
            rig.side._planner._offers._late_nodes._paused.clear()
            setattr(rig.link, fault, rig.time.now + share * PREFILL * ratio / (1 + ratio))
            (seconds,) = rig.ask(PROMPT)
            setattr(rig.link, fault, math.inf)
            assert rig.prefill_tokens > len(PROMPT) * ratio / (1 + ratio)
            assert seconds < 1.1 * PREFILL, (ratio, share)


def beside_answers(rig, count, *prompts):
    """Serves the prompts while so many answers run. The counters have what the prompts add."""
    answers = [rig.add(rig.request([number + 1] * 5, 4000)) for number in range(count)]
    rig.until(lambda: all(each.num_output_tokens for each in answers))
    rig.counters.clear()
    rig.prefill_tokens = 0
    requests = [rig.add(rig.request(prompt, 1)) for prompt in prompts]
    rig.until(lambda: all(each.is_finished() for each in requests))
    for answer in answers:
        rig.abort(answer)
    rig.drain()
    rig.forget()


@both_models
def test_beside_running_answers_a_hit_takes_no_gpu_time(own_node, model):
    with stored_on(own_node, model) as rig:
        rig.ask(PROMPT)  # so that a load by layer would be allowed
        for seed, ratio in enumerate((0.005, 0.3, 2)):
            rig.set_link(ratio)
            beside_answers(rig, 3, PROMPT[:STORED] + tokens(seed + 2, 70))
            assert (rig.ways(), rig.prefill_tokens) == ({"plain"}, 70), ratio


def test_beside_running_answers_a_hit_jumps_if_its_load_makes_too_little_progress(own_node):
    with stored_on(own_node) as rig:
        rig.set_link(20, believed=0.1)
        began = rig.time.now
        beside_answers(rig, 1, PROMPT)
        assert rig.ways() == {"plain", "with_jump"}
        assert rig.time.now - began < 2.3 * PREFILL


def test_beside_running_answers_a_silent_node_costs_one_further_prefill(own_node):
    with stored_on(own_node) as rig:
        rig.set_link(3.5)
        began = rig.link.stalls_at = rig.time.now
        beside_answers(rig, 4, PROMPT)
        assert "plain" in rig.ways()
        assert rig.time.now - began < 2.2 * PREFILL


def test_a_short_deadline_causes_no_load_by_layer_before_a_single_token(own_node):
    with stored_on(own_node, options={"layerwise": True}) as rig:
        rig.set_link(0.035)
        with mock.patch.dict(vars(rig.side._options.common), load_deadline=0.05):
            rig.ask(PROMPT[: STORED + 1])
        assert "by_layer" in rig.ways()
        assert rig.prefill_tokens > 1


def test_a_load_is_not_late_because_later_ones_share_its_link(own_node):
    others = [tokens(seed, STORED + 9) for seed in range(2, 7)]
    with stored_on(own_node) as rig:
        rig.store(*others)
        rig.set_link(0.03)
        rig.add(rig.request(PROMPT, 1))
        rig.until(rig.link.transfers)
        rig.ask(*others)
        assert (rig.counters["loads_late"], rig.prefill_tokens) == (0, 6 * 9)


def test_an_overtaken_load_counts_as_late_if_its_request_ends_in_that_step(own_node):
    with Rig(own_node, "dense") as rig:
        rig.store(PROMPT)
    with Rig(own_node, "dense", async_scheduling=False, max_num_batched_tokens=2 * STORED) as rig:
        rig.set_link(1)
        rig.link.stalls_at = rig.time.now
        request = rig.add(rig.request(PROMPT, 1))
        while not request.is_finished():  # vLLM plans no step ahead
            rig.begin_step()
            rig.threads.settle()
            rig.end_step()
        rig.drain()
        assert rig.ways() == {"with_jump"}
        assert rig.counters["loads_late"] == 1
        assert rig.counters["tokens_computed_beside_loads"] == STORED


def test_a_load_holds_no_miss_back(own_node):
    with stored_on(own_node) as rig:
        rig.set_link(0.2)
        hit, miss = rig.ask(PROMPT, tokens(2, 100))
        assert rig.ways() == {"plain"}
        assert miss == pytest.approx(prefill_seconds(100))
        assert hit > 0.2 * prefill_seconds(STORED)


def test_many_hits_on_a_slow_link_leave_the_gpu_no_idle_time(own_node):
    prompts = [tokens(seed, 2 * STEP + 9) for seed in range(6)]
    with Rig(own_node, "dense") as rig:
        rig.store(*prompts)
        rig.set_link(2)
        assert max(rig.ask(*prompts)) < 6 * prefill_seconds(2 * STEP)
        assert rig.ways() == {"plain", "with_jump"}


def test_a_burst_on_one_prefix_shares_a_plain_load_over_a_slow_link(own_node):
    with stored_on(own_node) as rig:
        rig.set_link(1.5)
        beside_answers(rig, 1, *([*PROMPT, number] for number in range(4)))
        assert (rig.counters["blocks_loaded"], rig.prefill_tokens) == (STORED // BLOCK, 4 * 10)


def test_users_see_a_hit_and_events_with_known_parents(own_node):
    events = KVEventsConfig(enable_kv_cache_events=True, publisher="null")
    with stored_on(own_node, options={"announced_blocks": 0}, kv_events_config=events) as rig:
        rig.set_link(1)
        rig.store(PROMPT[:100])
        rig.ask()
        rig.add(rig.request(PROMPT[:100], 1))  # for vLLM's own cache
        published, outputs, update = [], [], rig.scheduler.update_from_output
        rig.scheduler.kv_event_publisher.publish = lambda batch: published.extend(batch.events)
        rig.drain()

        def noting(*given):
            outputs.extend((result := update(*given)).values())
            return result

        rig.scheduler.update_from_output = noting
        rig.ask(PROMPT)
    jumped = len(PROMPT) - 96 - rig.prefill_tokens
    assert 0.4 * STORED < jumped == STORED - 96 - rig.counters["tokens_computed_beside_loads"]
    (answer,) = (one for each in outputs for one in each.outputs)
    own = answer.prefill_stats
    assert (own.num_local_cached_tokens, own.num_external_cached_tokens) == (96, jumped)
    assert "PREEMPTED" not in {event.type.name for event in answer.events}
    stats = [each.scheduler_stats for each in outputs]
    assert sum(each.prefix_cache_stats.hits for each in stats) == 96
    assert sum(each.num_preempted_reqs for each in stats) == 0
    external = [each.connector_prefix_cache_stats for each in stats]
    assert sum(sum(each.hits_by_source.values()) for each in external) == jumped
    known = {None}
    for event in (each for each in published if hasattr(each, "parent_block_hash")):
        assert event.parent_block_hash in known
        known.update(event.block_hashes)
    assert len(known) == 1 + STORED // BLOCK


@both_models
def test_a_prompt_whose_front_is_evicted_gets_its_back(own_node, model):
    with stored_on(own_node, model) as rig:
        for prompt in (PROMPT, PROMPT + tokens(2, 600)):  # a next turn must search its checkpoint
            rig.erase_runs(PROMPT, range(10))
            rig.ask(prompt)
            assert rig.prefill_tokens == 10 * RUN + len(prompt) - STORED
            rig.ask(PROMPT)
            assert (rig.ways(), rig.prefill_tokens) <= ({"plain", "by_layer"}, 9), "stored again"


def test_a_jump_takes_over_behind_the_block_that_a_plain_load_has_lost(own_node):
    with stored_on(own_node) as rig:
        allocated = rig.side.allocated

        def erasing(request, count):
            if count:
                rig.erase_runs(PROMPT, [8])
            allocated(request, count)

        rig.side.allocated = erasing
        request = rig.add(rig.request(PROMPT, 1))
        cached = request.prefill_stats
        rig.prefill_tokens = 0
        rig.drain()
        assert rig.ways() == {"plain", "with_jump"}
        assert cached.num_cached_tokens == len(PROMPT) - rig.prefill_tokens > STORED - 2 * RUN


def test_a_dense_prompt_computes_only_its_gaps(own_node):
    with stored_on(own_node) as rig:
        rig.erase_runs(PROMPT, [8, 9, 20])
        rig.ask(PROMPT)
        assert (rig.counters["loads_plain"], rig.counters["loads_with_jump"]) == (1, 2)
        assert 3 * RUN + 9 <= rig.prefill_tokens < 4 * RUN


@pytest.mark.parametrize("is_front_slow", [True, False])
def test_the_part_of_a_prompt_in_a_slow_tier_is_computed(own_node, is_front_slow):
    """The answers say that half of the blocks are on NVMe, which is 100 times too slow."""
    from terrace.engines.core.search.prefix_search import PrefixSearch
    from terrace.operation import _abi

    half, answer = STORED // BLOCK // 2, PrefixSearch.answer
    slow = range(half) if is_front_slow else range(half, 2 * half)

    def with_nvme(search, limit):
        infos, size = bytearray(search.lead.packed_infos), _abi.KEY_INFO.size
        for block in slow:
            code, _, *more = _abi.KEY_INFO.unpack_from(infos, block * size)
            _abi.KEY_INFO.pack_into(infos, block * size, code, 1 << 2, *more)
        search.lead.packed_infos = bytes(infos)
        return answer(search, limit)

    with stored_on(own_node) as rig, mock.patch.object(PrefixSearch, "answer", with_nvme):
        rate = MODELS["dense"].token_bytes() / TOKEN_SECONDS / 100
        rig.link.tell_rate([own_node], 1e5 * rate, nvme=rate)
        rig.ask(PROMPT)
        assert rig.counters["blocks_loaded"] >= half
        assert rig.ways() == ({"with_jump"} if is_front_slow else {"plain", "with_jump"})
        assert rig.prefill_tokens <= STORED // 2 + 9


@both_models
def test_a_burst_on_one_prefix_jumps_once(own_node, model):
    with stored_on(own_node, model) as rig:
        rig.set_link(1)
        seconds = rig.ask(*(PROMPT + [number] * 5 for number in range(6)))
        assert rig.counters["loads_with_jump"] == 1
        assert rig.counters["blocks_loaded"] < 1.1 * STORED // BLOCK
        assert max(seconds) < PREFILL / 1.7


@pytest.mark.parametrize("policy", ["fcfs", "priority"])
def test_a_jump_keeps_its_place_before_a_later_miss(own_node, policy):
    with stored_on(own_node, scheduling_policy=policy) as rig:
        rig.set_link(1)
        began, hit = rig.time.now, rig.add(rig.request(PROMPT + tokens(3, 3 * STEP), 1, priority=1))
        rig.step()
        miss = rig.add(rig.request(tokens(2, STORED), 1, priority=0))
        rig.drain()
        assert rig.ways() == {"with_jump"}
        seconds = [rig.time.first_tokens[each.request_id] - began for each in (hit, miss)]
        assert seconds[0] < PREFILL / 2 + prefill_seconds(5 * STEP) < seconds[1]


def test_an_engine_that_was_busy_a_moment_ago_jumps_only_over_a_slow_link(own_node, monkeypatch):
    monkeypatch.setattr(planner, "_BUSY_SECONDS", math.inf)
    with stored_on(own_node) as rig:
        rig.set_link(0.1)
        rig.ask(PROMPT)
        assert rig.ways() == {"with_jump"}
        rig.ask(tokens(2, 10), tokens(3, 10))
        for ratio, way in (0.1, "plain"), (1, "with_jump"):
            rig.set_link(ratio)
            rig.ask(PROMPT)
            assert rig.ways() == {way}


@pytest.mark.parametrize("moment", [0, 0.2])
def test_a_silent_node_delays_a_briefly_idle_engine_by_less_than_a_prefill(
    own_node, monkeypatch, moment
):
    monkeypatch.setattr(planner, "_BUSY_SECONDS", math.inf)
    with stored_on(own_node) as rig:
        rig.ask(tokens(2, 10), tokens(3, 10))
        rig.set_link(0.24)
        rig.link.stalls_at = rig.time.now + moment * PREFILL
        (seconds,) = rig.ask(PROMPT)
        assert "plain" in rig.ways()
        assert PREFILL < seconds < 1.75 * PREFILL


def test_a_front_takes_no_time_from_waiting_prefills_unless_the_link_is_too_slow(own_node):
    with stored_on(own_node) as rig:
        for seed, (ratio, way) in enumerate([(0.5, "plain"), (10, "with_jump")]):
            rig.set_link(ratio)
            rig.ask(PROMPT, *(tokens((seed + 1) * 10 + number, 2000) for number in range(2)))
            assert rig.ways() == {way}


@pytest.mark.parametrize(
    ("options", "ratio", "rest", "way"),
    [
        ({}, 0.005, 70, "by_layer"),
        ({}, 0.005, 9, "plain"),  # its step would not hide the load
        ({}, 0.005, 2000, "plain"),  # a failure would waste too much
        ({"layerwise": False}, 0.005, 70, "plain"),
        ({"layerwise": True}, 0.5, 2000, "by_layer"),
        ({"layerwise": True}, 3, 9, "with_jump"),
        ({"always_load": True}, 0.3, 70, "plain"),
        ({"always_load": True, "layerwise": True}, 3, 9, "by_layer"),
        ({"side_pass": False}, 1, 9, "with_jump"),
    ],
)
def test_the_rates_and_the_options_choose_the_way(own_node, options, ratio, rest, way):
    with stored_on(own_node, options=options) as rig:
        rig.ask(PROMPT)
        assert rig.ways() == {"by_layer" if options.get("layerwise") else "plain"}, "a first load"
        rig.set_link(ratio)
        rig.ask(PROMPT[:STORED] + tokens(2, rest))
        assert rig.ways() == {way}


@pytest.mark.parametrize("cause", ["_clip_prefill_chunk_end", "prefix caching", "chunked prefill"])
def test_an_engine_that_cannot_jump_loads(own_node, monkeypatch, cause):
    has = features._has
    monkeypatch.setattr(features, "_has", lambda owner, name: name != cause and has(owner, name))
    arguments = {f"enable_{cause.replace(' ', '_')}": False} if " " in cause else {}
    with stored_on(own_node, max_num_batched_tokens=2 * STORED, **arguments) as rig:
        rig.set_link(0.5)
        rig.ask(PROMPT)
        assert cause in rig.side.features.why_off(needs.JUMPS)
        assert (rig.ways(), rig.prefill_tokens) == ({"plain"}, 9)


@pytest.mark.parametrize("name", ["pieces_of", "piece_to_load", "Jumps._advance", "Jumps._jump"])
def test_an_unexpected_error_costs_only_the_hit(own_node, name):
    with stored_on(own_node) as rig, mock.patch(f"{jumps.__name__}.{name}", side_effect=KeyError):
        rig.set_link(1)
        rig.ask(PROMPT)
        assert (rig.counters.pop("unexpected_errors"), rig.prefill_tokens) == (1, len(PROMPT))


@pytest.mark.parametrize("rest", [9, 1500])
def test_two_jumps_that_meet_in_one_step_both_keep_their_places(own_node, rest):
    other = tokens(2, STORED + 9)
    with stored_on(own_node, max_num_seqs=2) as rig:
        rig.store(other)
        for prompt in (PROMPT, other):
            rig.erase_runs(prompt, [0])
        hits = [prompt[:STORED] + tokens(3, rest) for prompt in (PROMPT, other)]
        first, second, later = rig.ask(*hits, tokens(4, 20))
        assert rig.counters["loads_with_jump"] == 2
        assert first <= second < min(PREFILL / 2, later + prefill_seconds(2 * rest))


def test_a_stalled_jump_does_not_lose_its_steps_to_a_later_miss(own_node):
    with stored_on(own_node) as rig:
        rig.set_link(1)
        for seed, share in enumerate((0.25, 0.47)):
            began, hit = rig.time.now, rig.add(rig.request(PROMPT, 1))
            rig.link.stalls_at = began + share * PREFILL
            rig.step()
            rig.add(rig.request(tokens(seed + 2, 2 * STORED - 100), 1))
            rig.drain()
            rig.forget()
            assert rig.time.first_tokens[hit.request_id] - began < 1.1 * PREFILL


def test_with_a_threshold_a_short_request_passes_one_that_waits_for_a_jump(own_node):
    with stored_on(own_node, long_prefill_token_threshold=256) as rig:
        rig.set_link(3)
        *_, seconds = rig.ask(PROMPT, [*PROMPT, 5], tokens(2, 20))
        assert (rig.counters["loads_with_jump"], rig.counters["loads_shared"]) == (1, 1)
        assert seconds < prefill_seconds(STEP)


def test_a_pause_of_all_requests_does_not_wait_for_a_stalled_node(own_node):
    with stored_on(own_node) as rig:
        rig.set_link(1)
        request, rig.link.stalls_at = rig.add(rig.request(PROMPT, 1)), 0
        rig.until(lambda: rig.side._jumps.loads)
        rig.scheduler.set_pause_state(PauseState.PAUSED_ALL)
        assert len(rig.until(lambda: not rig.scheduler.has_requests())) < 10
        rig.scheduler.set_pause_state(PauseState.UNPAUSED)
        rig.link.stalls_at = math.inf
        rig.drain()
        assert (request.is_finished(), rig.counters["loads_with_jump"]) == (True, 2)


def test_a_pause_lets_a_jump_end(own_node):
    with stored_on(own_node) as rig:
        rig.set_link(1)
        request = rig.add(rig.request(PROMPT, 1))
        rig.until(lambda: rig.side._jumps.loads)
        rig.scheduler.set_pause_state(PauseState.PAUSED_NEW)
        rig.drain()
        assert request.is_finished()
        assert rig.counters["tokens_computed_beside_loads"] < 0.6 * STORED


@both_models
def test_a_jump_in_a_cache_that_just_fits_preempts_nothing(own_node, model):
    windows = 2 * (2 * STEP + 2 * WINDOW) // BLOCK * (model == "hybrid")
    sizes = {"blocks": STORED // BLOCK + 8 + windows, "max_model_len": STORED + 32}
    with stored_on(own_node, model, **sizes) as rig:
        for ratio, believed in ((1, 1), (10, 0.1)):
            rig.set_link(ratio, believed)
            (seconds,) = rig.ask(PROMPT)
            assert seconds < PREFILL * (1.2 * ratio / (1 + ratio))


def has_met_enough_jumps(seen, counters):
    has_events = seen.total() >= 10 and all(seen[k] >= 2 for k in ("cancels", "resets", "faults"))
    return (
        has_events and counters["loads_with_jump"] > 5 and counters["tokens_computed_beside_loads"]
    )


def in_turmoil(rig, draw):
    """Requests on three prefixes meet cancellations, resets, faults and a lack of blocks."""
    prefixes, requests, seen = [tokens(n, 3072) for n in range(3)], [], collections.Counter()
    rig.store(*([*prefix, 5] for prefix in prefixes))
    while not has_met_enough_jumps(seen, rig.counters):
        assert rig.steps < 50_000, f"too few steps have a jump: {seen}"
        event, waiting = draw.random(), [each for each in requests if not each.is_finished()]
        jumping = [state.request.theirs for state, _ in rig.side._jumps.backs()]
        if event < 0.15 and len(waiting) < 8:
            prompt = draw.choice(prefixes) + tokens(draw.random(), draw.choice((1, 9, 300)))
            requests.append(rig.add(rig.request(prompt, 20, priority=draw.randrange(3))))
        elif event < 0.19 and jumping:
            seen["cancels"] += 1
            rig.abort(draw.choice(jumping))
        elif event < 0.22 and jumping:
            seen["resets"] += 1
            assert rig.scheduler.reset_prefix_cache(reset_running_requests=True)
        elif event < 0.28 and jumping:
            seen["faults"] += 1
            setattr(rig.link, draw.choice(("stalls_at", "fails_at")), rig.time.now)
        elif event < 0.4:
            rig.link.stalls_at = rig.link.fails_at = math.inf
            rig.set_link(draw.choice((0.5, 1, 3)), draw.choice((1, 3)))
            rig.forget()
        rig.step()
    rig.link.stalls_at = rig.link.fails_at = math.inf
    rig.drain()
    assert all(each.is_finished() for each in requests)


@both_models
@pytest.mark.parametrize("seed", range(20 if os.environ.get("TERRACE_LONG_RUN") else 2))
def test_faults_cancels_and_resets_give_right_kv_and_leak_no_block(model, seed):
    arguments = {"blocks": 700, "max_num_batched_tokens": 256, "max_model_len": 4096}
    arguments |= {"scheduling_policy": "priority", "tensor_parallel_size": 2} if seed % 2 else {}
    with LocalNode("--dram-bytes", "256MiB") as node, Rig(node, model, **arguments) as rig:
        in_turmoil(rig, random.Random(seed))
    assert rig.counters["loads_with_jump"] > 5
    assert rig.counters["tokens_computed_beside_loads"] > 0


@pytest.mark.parametrize("safeguard", ["fail", "_keep"])
def test_the_patterns_notice_a_block_that_has_not_arrived(own_node, safeguard):
    keep = jumps.Jumps._keep

    def free_at_once(self, jump, count):
        for loan in jump.loans[count:]:
            if loan.name in self.loads:
                self._pool.free(loan.blocks)
                loan.blocks = []
        keep(self, jump, count)

    def fail_and_cancel(rig):
        rig.set_link(1)
        request = rig.add(rig.request(PROMPT, 1))
        rig.until(lambda: rig.side._jumps.loads)
        if safeguard == "_keep":  # the next request gets the blocks of the cancelled pieces
            rig.abort(request)
            rig.add(rig.request(tokens(2, STORED), 1))
            rig.drain()
            rig.add(rig.request(tokens(2, STORED), 1))
        rig.link.fails_at = rig.time.now
        rig.drain()

    with stored_on(own_node) as rig:
        fail_and_cancel(rig)
    broken = {"fail": lambda *_: None, "_keep": free_at_once}[safeguard]
    with (
        mock.patch.object(jumps.Jumps, safeguard, broken),
        pytest.raises(AssertionError, match="WRONG KV"),
        stored_on(own_node, options={"namespace": "broken"}) as rig,
    ):
        fail_and_cancel(rig)
