"""A full node evicts what vLLM's cache holds, and the engine saves it again in time. vLLM's real
scheduler runs without a model, and every loaded block is compared with its pattern. The node
decides by itself when it asks for claims."""

import contextlib
import json
import random
import subprocess
import threading
import types
from concurrent.futures import Future
from unittest import mock

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm.internals.identity import release

if release() < (0, 36):
    pytest.skip("the engine without a model needs vLLM 0.36", allow_module_level=True)

from model_free.engine import Engine, Model, terrace
from model_free.patterns import Patterns, PatternsOfWeights
from model_free.stepper import Stepper, fix_timers
from support.metrics import scrape
from support.waiting import step_until, until
from terrace import programs
from terrace.engines.core.runs import RUN_TOKENS
from terrace.engines.vllm.connector.metadata import SaveOrder
from terrace.engines.vllm.connector.scheduler import claim_planner
from terrace.local_node import LocalNode
from vllm.v1.core.sched.interface import PauseState
from vllm_checks import PATIENT, vllm_log

BLOCK = 16
DOCUMENT_TOKENS = 2048
DOCUMENT_BLOCKS = DOCUMENT_TOKENS // BLOCK
QUESTION_TOKENS = 9
GATHER_SECONDS = 0.05  # of a slow device
NO_SAVES = {"max_offload_tokens": 0}
# vLLM's cache holds 12 documents, and the node 10 or 11. So neither alone has all of a document.
DOCUMENTS = 14
CACHED_DOCUMENTS = 12
CACHE_BLOCKS = CACHED_DOCUMENTS * DOCUMENT_BLOCKS
NODE = ("--dram-bytes", "24MiB", "--policy", "lru")  # the learned order would learn the cycle
MODELS = {
    "dense": Model((None,) * 2, head_bytes=32),
    "hybrid": Model((64, None) * 2, head_bytes=32),
}
both_models = pytest.mark.parametrize("model", MODELS)


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    fix_timers(monkeypatch)
    monkeypatch.setattr(claim_planner, "_WAIT_SECONDS", 600)  # beyond the stepper's patience
    monkeypatch.setattr(claim_planner, "_IN_LINE_SECONDS", 0)
    monkeypatch.setattr(claim_planner, "_STOP_SECONDS", 300)


@pytest.fixture
def node():
    with LocalNode(*NODE) as started:
        yield started


@contextlib.contextmanager
def engine_on(node, model="dense", shutdown_timeout=0, ranks=1, **options):
    transfer = terrace([node], **PATIENT | options, store_deadline=10, head_groups=2)
    sizes = dict(blocks=CACHE_BLOCKS, block_size=BLOCK, max_num_batched_tokens=512)
    sizes |= dict(shutdown_timeout=shutdown_timeout, tensor_parallel_size=ranks)
    longest = (CACHE_BLOCKS - 1) * BLOCK if model == "dense" else 16384
    with Stepper(MODELS[model], transfer, [node], max_model_len=longest, **sizes) as engine:
        Patterns(engine)
        yield engine
        engine.drain()
        assert not engine.counters["unexpected_errors"]


def tokens(seed, count):
    return random.Random(seed).choices(range(10, 1000), k=count)


def document(number, lead=()):
    return [*lead, *tokens(number, DOCUMENT_TOKENS - len(lead))]


def computed(engine, prompt, **more):
    """The tokens before the question that the engine computes."""
    before = engine.prefill_tokens
    engine.add(engine.request(prompt + tokens(None, QUESTION_TOKENS), 2, **more))
    engine.drain()
    return engine.prefill_tokens - before - QUESTION_TOKENS


def cycle(engine, lead=(), **more):
    return sum(computed(engine, document(each, lead), **more) for each in range(DOCUMENTS))


def warm_up(engine, lead=(), **more):
    for _ in range(4):
        cycle(engine, lead, **more)


def fill_node(engine):
    """With documents that vLLM has evicted, so that the node evicts all claimed ones. Returns the
    documents that only vLLM has, the newest first."""
    prompts = [document(DOCUMENTS + each) for each in range(DOCUMENTS)]
    for prompt in prompts:
        computed(engine, prompt)
    computed(engine, document(200), params={"terrace": {"ttl": 3600}})  # which is never claimed
    return prompts[::-1][: CACHED_DOCUMENTS - 1]


def of_node(node, name):
    return scrape(node.metrics_port).total(f"terrace_storage_{name}")


def command(node, *words):
    program = programs.path_of("terrace")
    return subprocess.check_output([program, "--node", node.endpoint, *words], text=True)


def stored_bytes(node):
    listed = json.loads(command(node, "ls", "--namespaces", "--json"))["namespaces"]
    return sum(int(each["bytes"]) for each in listed if each["name"].startswith("vllm"))


def evict_from_vllm(engine):
    """With prompts that are not saved."""
    for number in range(DOCUMENTS):
        computed(engine, document(1000 + number), params=NO_SAVES)


@both_models
def test_vllm_and_the_node_together_hold_what_neither_holds_alone(model):
    lost = {}
    for claims in (False, True):
        with LocalNode(*NODE) as node, engine_on(node, model, claims=claims) as engine:
            warm_up(engine)
            lost[claims] = cycle(engine) + cycle(engine)
            assert (of_node(node, "claimed_evictions_total") > 0) == claims
            assert (engine.counters["blocks_second_save"] > 0) == claims
    assert lost[False] > DOCUMENTS * DOCUMENT_TOKENS
    assert lost[True] == 0
    assert engine.counters["blocks_second_save_late"] == 0


@pytest.mark.parametrize("claims", [False, True])
def test_data_parallel_ranks_with_unequal_load_share_the_node(node, claims):
    """Half of the node would not hold what the busy rank's cache lacks."""

    def cycle_of_both():
        lost = 0
        for number in range(CACHED_DOCUMENTS + 6):
            lost += computed(busy, document(number))
            lost += computed(quiet, document(100 + number % 6))
        return lost

    with engine_on(node, claims=claims) as busy, engine_on(node, claims=claims) as quiet:
        for _ in range(4):
            cycle_of_both()
        assert (cycle_of_both() == 0) == claims
        assert (quiet.counters["prompts_claimed"] > 0) == claims


@pytest.mark.parametrize("case", ["room", "drive", "max_age", "pin", "ttl"])
def test_nothing_is_claimed_with(case, tmp_path):
    config = tmp_path / "node.toml"
    config.write_text('[[tenant]]\nname = "default"\nmax_age = "1h"\n')
    options = {
        "room": ("--dram-bytes", "64MiB"),
        "drive": (*NODE, "--data-directory", str(tmp_path / "data"), "--nvme-bytes", "24MiB"),
        "max_age": (*NODE, "--config", str(config)),
    }
    params = {"pin": {"terrace": {"pin": True}}, "ttl": {"terrace": {"ttl": 3600}}}
    with LocalNode(*options.get(case, NODE)) as node, engine_on(node) as engine:
        warm_up(engine, params=params.get(case))
        assert engine.counters["blocks_saved"] > 0
        assert engine.counters["prompts_claimed"] == of_node(node, "claimed_units_total") == 0


def test_nothing_is_claimed_under_the_runner_for_cpus(node, monkeypatch):
    from model_free import workers
    from vllm.v1.worker.cpu.model_runner import CPUModelRunner

    class Runner(types.SimpleNamespace):
        __module__ = CPUModelRunner.__module__

    monkeypatch.setattr(workers, "types", types.SimpleNamespace(SimpleNamespace=Runner))
    with engine_on(node) as engine:
        warm_up(engine)
        assert engine.counters["blocks_saved"] > 0
        assert engine.counters["prompts_claimed"] == 0


def test_conversations_that_change_their_engine_are_not_claimed(node):
    with engine_on(node) as first, engine_on(node) as second:
        for engine in (first, second) * 2:
            cycle(engine)
        assert first.counters["prompts_claimed"] == second.counters["prompts_claimed"] == 0
        assert of_node(node, "evictions_total") > 0


def test_a_turn_does_not_save_its_claimed_prefix_again(node):
    with engine_on(node) as engine:
        warm_up(engine)
        prompt, saved = document(DOCUMENTS - 3), engine.counters["blocks_saved"]
        late = engine.counters["blocks_second_save"]
        assert computed(engine, prompt + tokens(99, 256)) == 256
        again = engine.counters["blocks_second_save"] - late
        assert engine.counters["blocks_saved"] - saved - again == 256 // BLOCK


@both_models
def test_a_system_prompt_stays_for_other_engines(node, model):
    lead = tokens(77, 512)
    with engine_on(node, model) as engine:
        warm_up(engine, lead)
        for number in range(DOCUMENTS, DOCUMENTS + 4):
            computed(engine, document(number, lead))
        for _ in range(3):
            for number in range(DOCUMENTS + 4):
                computed(engine, document(number, lead))
        assert of_node(node, "claimed_evictions_total") > 0
        with engine_on(node, model) as other:
            assert computed(other, document(500, lead)) == DOCUMENT_TOKENS - len(lead)


def test_a_stored_branch_is_loaded_behind_a_claimed_prefix(node):
    common = tokens(78, DOCUMENT_TOKENS // 2)
    with engine_on(node) as engine:
        warm_up(engine)
        computed(engine, document(100, common))
        for number in range(DOCUMENTS - 1):  # vLLM evicts the first branch, but not the prefix
            computed(engine, document(101, common))
            computed(engine, document(number))
        loaded = engine.counters["blocks_loaded"]
        assert computed(engine, document(100, common)) == 0
        assert 0 < engine.counters["blocks_loaded"] - loaded <= DOCUMENT_BLOCKS // 2


def test_a_request_whose_window_vllm_has_evicted_waits_for_the_second_save(node):
    with engine_on(node, "hybrid") as engine:
        warm_up(engine)
        prompt = document(DOCUMENTS - 3)
        full_group = next(rule.group for rule in engine.connector._scheduler._rules if rule.full)
        cached = (block for block in engine.pool.blocks if block.block_hash)
        engine.pool.evict_blocks({b.block_id for b in cached if b.block_hash[-1] != full_group})
        assert computed(engine, prompt) == 0
        assert engine.counters["second_save_waits"] == 1


def test_a_request_ends_only_the_part_of_a_claim_that_it_shares(node):
    with engine_on(node, "hybrid") as engine:
        warm_up(engine)
        shared = fill_node(engine)[3][: DOCUMENT_TOKENS // 2]
        sent = engine.counters["blocks_second_save"]
        # The prefix has no checkpoint, so the request waits only until its lookup has an answer.
        node.freeze()
        engine.add(engine.request(shared + tokens(None, QUESTION_TOKENS), 2))
        step_until(
            lambda: engine.counters["second_save_waits"] > 0,
            lambda: Engine.step(engine),  # the stepper's own steps would wait for the frozen node
            "the request waits",
        )
        node.thaw()
        ending = engine.connector._scheduler._claims._second_saves.ending
        assert [len(claim.hashes) * RUN_TOKENS for claim in ending] == [len(shared)]
        engine.drain()
        assert engine.counters["blocks_second_save"] >= sent + DOCUMENT_BLOCKS // 2


@both_models
@pytest.mark.parametrize("is_orderly", [True, False])
def test_an_engine_that_stops_in_order_saves_what_only_it_has(node, model, is_orderly):
    with vllm_log() as log, engine_on(node, model) as engine:
        warm_up(engine)
        cached = fill_node(engine)[:9]
        # This node is smaller than vLLM's cache, so it keeps only windows that were used lately.
        assert sum(computed(engine, prompt) for prompt in reversed(cached)) == 0
        if is_orderly:
            engine.begin_stop()
    assert any("claimed tokens" in line for line in log) != is_orderly
    with engine_on(node, model, access="load") as successor:
        lost = sum(computed(successor, prompt) for prompt in cached)
    assert (lost == 0) == is_orderly


def refuse_a_reset(engine, **how):
    running = engine.add(engine.request(tokens(5, QUESTION_TOKENS), 30))
    engine.until(lambda: running.num_output_tokens)
    assert not engine.scheduler.reset_prefix_cache(**how)
    engine.abort(running)


EVENTS_THAT_KEEP_THE_CACHE = {
    "pause": lambda engine: engine.scheduler.set_pause_state(PauseState.PAUSED_NEW),
    "full pause": lambda engine: engine.scheduler.set_pause_state(PauseState.PAUSED_ALL),
    "refused reset": refuse_a_reset,
    "refused reset with the connector": lambda engine: refuse_a_reset(engine, reset_connector=True),
    "reset of the connector": lambda engine: engine.scheduler.reset_connector_cache(),
}


@pytest.mark.parametrize("event", EVENTS_THAT_KEEP_THE_CACHE)
def test_a_stop_saves_the_claims_after(node, event):
    with engine_on(node) as engine:
        warm_up(engine)
        cached = fill_node(engine)[:9]
        EVENTS_THAT_KEEP_THE_CACHE[event](engine)
        engine.begin_stop()
    assert engine.counters["blocks_second_save_late"] == 0
    with engine_on(node, access="load") as successor:
        assert sum(computed(successor, prompt) for prompt in cached) == 0


@both_models
def test_a_refused_reset_costs_no_hit(node, model):
    with engine_on(node, model) as engine:
        warm_up(engine)
        refuse_a_reset(engine)
        assert cycle(engine) + cycle(engine) == 0
        assert engine.counters["blocks_second_save_late"] == 0


def test_new_weights_end_the_claims_also_if_the_reset_is_refused(node):
    with engine_on(node) as engine:
        warm_up(engine)
        next(engine.workers[0].get_model().parameters()).data.neg_()
        refuse_a_reset(engine)
        engine.drain()
        sent = engine.counters["blocks_second_save"]
        evict_from_vllm(engine)
        assert engine.counters["blocks_second_save"] == sent
        assert engine.counters["blocks_second_save_late"] > 5 * DOCUMENT_BLOCKS


def test_claims_make_no_paused_engine_read_its_weights(node):
    """Their update may still be under way, and no second reset need follow it."""
    with engine_on(node) as engine:
        warm_up(engine)
        weights = engine.workers[0].connector._worker._weights
        running = [engine.add(engine.request(tokens(n, QUESTION_TOKENS), 30)) for n in (5, 6)]
        engine.until(lambda: running[1].num_output_tokens)
        engine.scheduler.set_pause_state(PauseState.PAUSED_ALL)
        engine.drain()
        with mock.patch.object(weights, "identify", wraps=weights.identify) as identify:
            assert not engine.scheduler.reset_prefix_cache()
            engine.abort(running[0])  # which causes an empty step
            engine.drain()
            assert identify.call_count == 0
            engine.scheduler.set_pause_state(PauseState.UNPAUSED)
            engine.drain()
            assert identify.call_count == 1


def test_a_stop_keeps_no_blocks_for_a_request_that_a_paused_engine_never_admits(node):
    with engine_on(node) as engine:
        warm_up(engine)
        cached = fill_node(engine)[:9]
        engine.scheduler.set_pause_state(PauseState.PAUSED_ALL)
        engine.drain()
        blocks = engine.pool.get_num_free_blocks() - 68  # a step takes 64 more
        engine.add(engine.request(tokens(77, blocks * BLOCK), 2))
        engine.begin_stop()
        engine.drain()
    with engine_on(node, access="load") as successor:
        assert [computed(successor, prompt) for prompt in cached] == [0] * len(cached)


def test_a_stop_counts_the_second_saves_that_a_dead_node_has_not_taken(node):
    with engine_on(node, find_deadline=1) as engine:
        warm_up(engine)
        cached = fill_node(engine)
        late = engine.counters["blocks_second_save_late"]
        node.kill()
        engine.begin_stop()
        engine.drain()
        assert engine.counters["blocks_second_save_late"] - late >= 9 * DOCUMENT_BLOCKS
        assert len(cached) >= 9


def test_a_resumed_request_claims_no_blocks_of_edited_weights_under_the_old_keys(node):
    prompt = document(500)
    with engine_on(node) as engine, engine_on(node, claims=False) as unedited:
        kv = PatternsOfWeights(engine)
        PatternsOfWeights(unedited)
        warm_up(engine)
        kv.allows_stale_kv = True
        long_prompt = tokens(77, (CACHE_BLOCKS - 130) * BLOCK - 13)
        long = engine.add(engine.request(long_prompt, 400, params=NO_SAVES))
        engine.until(lambda: long.num_output_tokens)
        resumed = engine.add(engine.request([*prompt, 11], 14, params={"max_load_tokens": 0}))
        engine.until(lambda: long.num_output_tokens > 390)
        assert resumed.num_preemptions
        assert not resumed.is_finished()
        kv.change_weights(0)
        engine.drain()
        for number in range(DOCUMENTS):  # the node evicts its copy
            computed(unedited, document(600 + number))
        evict_from_vllm(engine)
        computed(unedited, prompt[:-RUN_TOKENS])
        assert computed(unedited, prompt) == RUN_TOKENS


def test_no_rank_saves_stale_kv_after_an_edit_on_another_rank_and_a_refused_reset(node):
    with engine_on(node, ranks=2) as engine:
        kv = PatternsOfWeights(engine)
        computed(engine, document(1))
        kv.allows_stale_kv = True
        kv.change_weights(1)
        refuse_a_reset(engine)
        assert computed(engine, document(1)) == 0
        kv.allows_stale_kv = False
        for right in (DOCUMENT_TOKENS, 0):
            assert engine.scheduler.reset_prefix_cache()
            assert computed(engine, document(1)) == right


@pytest.mark.parametrize(("seconds", "warnings"), [(0, 1), (30, 0)])
def test_the_first_claim_warns_if_vllm_leaves_no_time_to_stop(node, seconds, warnings):
    with vllm_log() as log, engine_on(node, shutdown_timeout=seconds) as engine:
        warm_up(engine)
        assert engine.counters["prompts_claimed"] > 1
    assert sum("--shutdown-timeout" in line for line in log) == warnings


def test_a_stop_waits_for_second_saves_only_until_its_deadline(node, monkeypatch):
    monkeypatch.setattr(claim_planner, "_STOP_SECONDS", 0)
    with engine_on(node) as engine:
        warm_up(engine)
        engine.begin_stop()
        engine.drain()
        assert engine.counters["blocks_second_save_late"] > DOCUMENT_BLOCKS


def test_the_deadline_of_a_stop_begins_after_the_last_request(node, monkeypatch):
    monkeypatch.setattr(claim_planner, "_STOP_SECONDS", 0)
    with engine_on(node) as engine:
        warm_up(engine)
        cached = fill_node(engine)[:9]
        running = engine.add(engine.request(tokens(5, QUESTION_TOKENS), 200))
        engine.until(lambda: running.num_output_tokens)
        engine.begin_stop()
    assert engine.counters["blocks_second_save_late"] == 0
    with engine_on(node, access="load") as successor:
        assert sum(computed(successor, prompt) for prompt in cached) == 0


@pytest.mark.parametrize(
    ("selection", "restarts"), [((), False), (("--session", "customer"), False), ((), True)]
)
def test_a_purge_bars_the_second_saves(node, selection, restarts):
    with engine_on(node) as engine:
        warm_up(engine, session_id="customer")
        command(node, "purge", "--tenant", "default", *selection, "--yes")
        if restarts:
            node.restart()
            scheduler = engine.connector._scheduler._client
            worker = engine.workers[0].connector._worker._caches.client
            until(lambda: scheduler.nodes()[0].up and worker.nodes()[0].up, "both have the node")
        sent = engine.counters["blocks_second_save"]
        evict_from_vllm(engine)
        assert engine.counters["blocks_second_save"] > sent + 5 * DOCUMENT_BLOCKS
        assert stored_bytes(node) == 0


def test_a_request_after_a_purge_stores_its_claimed_prefix(node):
    with engine_on(node) as engine:
        warm_up(engine)
        command(node, "purge", "--tenant", "default", "--yes")
        prompt = document(DOCUMENTS - 3) + tokens(99, 256)
        assert computed(engine, prompt, params={"terrace": {"pin": True}}) == 256
        assert of_node(node, "pinned_bytes") > DOCUMENT_TOKENS * MODELS["dense"].token_bytes()
        with engine_on(node) as other:
            assert computed(other, prompt) == 0


def test_second_saves_end_although_two_steps_would_take_most_of_the_cache(node):
    with engine_on(node) as engine:
        warm_up(engine)
        engine.connector._scheduler._claims._step_blocks = CACHE_BLOCKS - DOCUMENT_BLOCKS // 4
        engine.add(engine.request(tokens(5, QUESTION_TOKENS), 400))
        engine.begin_stop()
        sent = engine.counters["blocks_second_save"]
        for _ in range(100):
            engine.step()
        assert engine.counters["blocks_second_save"] > sent + DOCUMENT_BLOCKS
        for _ in range(400):
            engine.step()
        assert not engine.scheduler.has_requests()


def test_a_new_max_age_bars_the_second_saves(tmp_path):
    config = tmp_path / "node.toml"
    config.write_text("")
    with LocalNode(*NODE, "--config", str(config)) as node, engine_on(node) as engine:
        warm_up(engine)
        config.write_text('[[tenant]]\nname = "default"\nmax_age = "1h"\n')
        until(lambda: stored_bytes(node) == 0, "the node has erased the objects of unknown age")
        sent = engine.counters["blocks_second_save"]
        evict_from_vllm(engine)
        assert engine.counters["blocks_second_save"] > sent + 5 * DOCUMENT_BLOCKS
        assert stored_bytes(node) == 0


def test_a_burst_gets_its_blocks_as_soon_as_without_claims():
    began = {}
    for claims in (False, True):
        with LocalNode(*NODE) as node, engine_on(node, claims=claims) as engine:
            warm_up(engine)
            first, sent = engine.steps, engine.counters["blocks_second_save"]
            prompts = [tokens(200 + each, 3 * DOCUMENT_TOKENS + 1) for each in range(6)]
            burst = [engine.add(engine.request(prompt, 30)) for prompt in prompts]
            engine.drain()
            began[claims] = [engine.first_step[each.request_id] - first for each in burst]
    assert began[True] == began[False]
    assert engine.counters["blocks_second_save"] > sent


def test_blocks_that_vllm_takes_at_once_are_a_counted_loss(node):
    with engine_on(node) as engine:
        warm_up(engine)
        cached = fill_node(engine)
        engine.pool.free_blocks(engine.pool.get_new_blocks(engine.pool.get_num_free_blocks()))
        lost = sum(computed(engine, prompt) for prompt in cached)
        assert 0 < engine.counters["blocks_second_save_late"] * BLOCK <= lost


def test_blocks_that_the_ring_holds_do_not_count_as_lost(node):
    with engine_on(node, staging_mib=1) as engine:
        warm_up(engine)
        before = engine.counters.copy()
        engine.scheduler._get_new_block_ids_to_zero = lambda: list(range(CACHE_BLOCKS))
        computed(engine, document(0))
        new = engine.counters - before
        assert 0 < new["blocks_second_save_late"] < new["blocks_second_save"]
        assert new["blocks_second_save_late"] == new["blocks_save_dropped"]


def test_a_reset_during_second_saves_succeeds_and_counts_the_loss(node):
    with engine_on(node) as engine:
        warm_up(engine)
        sent = engine.counters["blocks_second_save"]
        for number in range(4):
            engine.add(engine.request(document(300 + number), 2))
        engine.until(lambda: engine.counters["blocks_second_save"] > sent)
        assert engine.scheduler.reset_prefix_cache(reset_running_requests=True)
        engine.drain()
        assert engine.counters["blocks_second_save_late"] > 5 * DOCUMENT_BLOCKS
        assert engine.blocks_in_use() == 0
        warm_up(engine)
        assert cycle(engine) == 0


def burst_of_documents(engine, steps_apart):
    """More than vLLM's cache holds, each with another length of its answer. Returns the tokens of
    the documents that the engine computes."""
    before = engine.prefill_tokens
    for number in reversed(range(DOCUMENTS)):
        prompt = document(number) + tokens(None, QUESTION_TOKENS)
        engine.add(engine.request(prompt, 40 + 3 * number + steps_apart * number))
        for _ in range(steps_apart):
            engine.step()
    engine.drain()
    return engine.prefill_tokens - before - DOCUMENTS * QUESTION_TOKENS


@pytest.mark.parametrize(("model", "steps_apart"), [("dense", 0), ("hybrid", 4)])
def test_nothing_is_lost_when_vllm_lacks_blocks(model, steps_apart):
    lost = {}
    for claims in (False, True):
        with LocalNode(*NODE) as node, engine_on(node, model, claims=claims) as engine:
            warm_up(engine)
            lost[claims] = burst_of_documents(engine, steps_apart) + cycle(engine)
    assert lost[False] > DOCUMENT_TOKENS
    assert lost[True] == 0
    assert engine.counters["blocks_second_save_late"] == 0


def test_a_request_waits_for_a_few_claimed_runs_before_a_long_hit(node):
    with engine_on(node, "hybrid") as engine:
        warm_up(engine)
        assert burst_of_documents(engine, steps_apart=0) == 0
        assert engine.counters["second_save_waits"] > 0


def test_a_request_waits_for_the_runs_that_the_request_before_it_evicts(node):
    with engine_on(node) as engine:
        warm_up(engine)
        oldest = next(iter(engine.connector._scheduler._claims._table)).state.request
        before, waits = engine.prefill_tokens, engine.counters["second_save_waits"]
        for prompt in (document(0), document(1), oldest.prompt_token_ids[:DOCUMENT_TOKENS]):
            engine.add(engine.request(prompt + tokens(None, QUESTION_TOKENS), 2))
        engine.drain()
        assert engine.prefill_tokens - before == 3 * QUESTION_TOKENS
        assert engine.counters["second_save_waits"] > waits


class PutOffSaves:
    """The client gets the worker's saves of one order only in release(), as from a slow device."""

    def __init__(self, engine, order):
        self.saves = engine.workers[0].connector._worker._saves
        self.waiting = []
        self.order = order  # None: later saves pass
        self._submit = self.saves._submit
        self.saves._submit = self._put_off

    def _put_off(self, batches, order, size):
        if order is not self.order:
            return self._submit(batches, order, size)
        self.waiting.append((start := Future(), (batches, order, size)))
        if order is SaveOrder.BEFORE_STEP:  # the worker's thread waits for it
            threading.Timer(GATHER_SECONDS, self.release).start()
        return start

    def release(self):
        self.order = None
        for start, arguments in self.waiting:
            start.set_result(self._submit(*arguments).result())


def expects_wrong_kv(is_canary):
    if is_canary:
        return pytest.raises(AssertionError, match="WRONG KV")
    return contextlib.nullcontext()


@pytest.mark.parametrize("is_canary", [False, True])
def test_a_step_waits_for_the_gather_of_the_blocks_that_it_evicts(node, is_canary):
    with expects_wrong_kv(is_canary), engine_on(node) as engine:
        warm_up(engine)
        slow = PutOffSaves(engine, SaveOrder.BEFORE_STEP)
        if is_canary:
            slow.saves._wait_for_gathers = lambda _: None
        computed(engine, document(100), params=NO_SAVES)
        until(lambda: all(start.done() for start, _ in slow.waiting), "the client has the saves")
        assert slow.waiting
        assert cycle(engine) == 0


@pytest.mark.parametrize(
    ("fault", "is_canary"), [(None, False), ("abort", False), ("refusal", False), (None, True)]
)
def test_a_load_waits_for_the_save_of_its_blocks_and_other_requests_run(node, fault, is_canary):
    with expects_wrong_kv(is_canary), engine_on(node) as engine:
        warm_up(engine)
        slow = PutOffSaves(engine, SaveOrder.BEFORE_LOADS)
        if is_canary:
            engine.workers[0].connector._worker.loads._is_delayed = lambda _: False
        loading = engine.add(engine.request(document(0) + tokens(1, QUESTION_TOKENS), 2))
        engine.until(lambda: slow.waiting)
        worker = engine.workers[0].connector._worker
        if fault == "abort":
            engine.abort(loading)
        elif fault == "refusal":
            worker._may_load = lambda _: False
        other = engine.add(engine.request(document(100), 20, params=NO_SAVES))
        engine.until(other.is_finished)
        assert (loading.request_id in engine.first_step) == is_canary
        slow.release()
        engine.drain()
        vars(worker).pop("_may_load", None)
        assert sum(computed(engine, document(each)) for each in range(1, DOCUMENTS)) == 0


def test_a_load_that_waits_delays_no_later_load(node):
    with engine_on(node) as engine:
        warm_up(engine)
        slow = PutOffSaves(engine, SaveOrder.BEFORE_LOADS)
        first = engine.add(engine.request(document(0) + tokens(1, QUESTION_TOKENS), 2))
        engine.until(lambda: slow.waiting)
        slow.order = None
        loaded = engine.counters["blocks_loaded"]
        engine.until(engine.add(engine.request(document(1) + [1] * QUESTION_TOKENS, 2)).is_finished)
        assert engine.counters["blocks_loaded"] > loaded
        assert first.request_id not in engine.first_step
        slow.release()


@pytest.mark.parametrize("has_save", [True, False])
def test_a_request_that_waits_for_a_second_save_lets_later_ones_pass(node, has_save):
    with engine_on(node) as engine:
        warm_up(engine)
        claim = list(engine.connector._scheduler._claims._table)[0 if has_save else -1]
        prompt = claim.state.request.prompt_token_ids[:DOCUMENT_TOKENS]
        slow = PutOffSaves(engine, SaveOrder.BEFORE_LOADS)
        if has_save:
            engine.add(engine.request(document(0) + tokens(1, QUESTION_TOKENS), 2))
            engine.until(lambda: slow.waiting)
            slow.order = None
        else:  # as after an error, which the connector's guard has caught
            engine.pool.evict_blocks({ids[0] for ids in claim.block_ids[-2:]})
        waits = engine.counters["second_save_waits"]
        waiting = engine.add(engine.request(prompt + tokens(2, 600), 2))
        later = engine.add(engine.request(tokens(3, 20), 2))
        engine.until(later.is_finished)
        assert engine.counters["second_save_waits"] == waits + 1
        if has_save:
            assert waiting.request_id not in engine.first_step
        slow.release()
        engine.until(waiting.is_finished)


def test_a_load_that_waits_writes_nothing_after_vllm_has_given_its_cache_back(node):
    with engine_on(node) as engine:
        warm_up(engine)
        slow = PutOffSaves(engine, SaveOrder.BEFORE_LOADS)
        engine.add(engine.request(document(0) + tokens(1, QUESTION_TOKENS), 2))
        engine.until(lambda: slow.waiting)
        loaded = engine.counters["blocks_loaded"]
        threading.Timer(GATHER_SECONDS, slow.release).start()
        engine.workers[0].connector.unregister_kv_caches()
        assert all(save.gathered for save in slow.saves)
        engine.drain()
        assert engine.counters["blocks_loaded"] == loaded
        assert engine.counters["blocks_load_failed"] > 0


def test_blocks_that_vllm_zeroes_are_read_before_the_step(node):
    with engine_on(node) as engine:
        warm_up(engine)
        slow = PutOffSaves(engine, SaveOrder.BEFORE_LOADS)
        engine.scheduler._get_new_block_ids_to_zero = lambda: list(range(CACHE_BLOCKS))
        sent = engine.counters["blocks_second_save"]
        assert computed(engine, document(0)) == 0
        assert engine.counters["blocks_second_save"] > sent
        assert not slow.waiting


def test_blocks_that_a_step_with_an_error_has_evicted_are_never_saved(node, monkeypatch):
    with engine_on(node) as engine:
        warm_up(engine)
        request = engine.add(engine.request(document(100), 2, params=NO_SAVES))
        engine.until(lambda: request.num_computed_tokens >= DOCUMENT_TOKENS // 2)
        with monkeypatch.context() as patch:
            patch.setattr(engine.connector._scheduler, "_visit_due_requests", None)
            engine.step()
        engine.drain()
        assert engine.counters.pop("unexpected_errors") == 1
        assert cycle(engine) > 0
        assert engine.counters["blocks_second_save_late"] > 0


def test_a_frozen_node_delays_no_step_and_a_load_only_until_its_deadline(node):
    with engine_on(node, load_deadline=2) as engine:
        warm_up(engine)
        slow = PutOffSaves(engine, SaveOrder.BEFORE_LOADS)
        loading = engine.add(engine.request(document(0) + tokens(1, QUESTION_TOKENS), 2))
        engine.until(lambda: slow.waiting)
        node.freeze()
        slow.release()
        without_cache = NO_SAVES | {"max_load_tokens": 0}
        other = engine.add(engine.request(document(100), 2, params=without_cache))
        # The stepper's own steps would wait for the frozen node.
        step_until(other.is_finished, lambda: Engine.step(engine), "the other request has ended")
        assert loading.request_id not in engine.first_step
        step_until(loading.is_finished, lambda: Engine.step(engine), "the request has ended")
        node.thaw()
        engine.drain()
        assert engine.counters["blocks_second_save_late"] > 0
        warm_up(engine)
        assert cycle(engine) == 0


def sleep_and_wake(engine, requests):
    """The device's memory has other contents afterwards."""
    engine.scheduler.set_pause_state(PauseState.PAUSED_NEW)
    for request in requests:
        engine.abort(request)
    engine.drain()
    assert engine.scheduler.reset_prefix_cache(reset_running_requests=True)
    for worker in engine.workers:
        worker.connector.unregister_kv_caches()
        for tensor in worker.tensors.values():
            tensor.fill_(77)
    engine.scheduler.set_pause_state(PauseState.UNPAUSED)


def take_all_free_blocks(engine):
    taken = engine.pool.get_new_blocks(engine.pool.get_num_free_blocks())
    engine.step()
    engine.step()
    engine.pool.free_blocks(taken)


@both_models
def test_random_faults_give_no_wrong_kv_and_leak_no_block(node, model):
    chance = random.Random(model)
    conversations = [document(number) for number in range(DOCUMENTS)]
    requests = []

    def ask():
        number = chance.randrange(DOCUMENTS)
        if chance.random() < 0.3:
            conversations[number] += tokens(chance.random(), chance.randrange(1, 400))
        prompt = conversations[number] + tokens(chance.random(), QUESTION_TOKENS)
        requests.append(engine.add(engine.request(prompt, chance.choice([1, 2, 5, 40]))))

    def restart():
        node.restart()
        engine.threads.refresh()

    every_so_many_steps = {
        25: lambda: requests and engine.abort(chance.choice(requests)),
        83: lambda: take_all_free_blocks(engine),
        131: lambda: engine.scheduler.reset_prefix_cache(),  # noqa: PLW0108 (no engine yet)
        509: lambda: sleep_and_wake(engine, requests),
        701: restart,
    }
    with engine_on(node, model) as engine:
        warm_up(engine)
        sent = engine.counters["blocks_second_save"]
        for step in range(1, 1500):
            requests[:] = [each for each in requests if not each.is_finished()]
            if chance.random() < 0.25 and len(requests) < CACHED_DOCUMENTS:
                ask()
            for period, fault in every_so_many_steps.items():
                if step % period == 0:
                    fault()
            engine.step()
        engine.drain()
        for prompt in conversations:
            computed(engine, prompt)
        assert engine.counters["blocks_second_save"] > sent + 10 * DOCUMENT_BLOCKS
        assert engine.blocks_in_use() == 0
