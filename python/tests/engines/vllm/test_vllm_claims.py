"""A full node evicts what vLLM's cache holds, and the engine saves it again in time. vLLM's real
scheduler runs without a model, and every loaded block is compared with its pattern. The node
decides by itself when it asks for claims."""

import contextlib
import json
import random
import subprocess

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm_internals.identity import release

if release() < (0, 36):
    pytest.skip("the engine without a model needs vLLM 0.36", allow_module_level=True)

from model_free.engine import Engine, Model, terrace
from model_free.patterns import Patterns
from model_free.stepper import Stepper, fix_timers
from support.metrics import scrape
from support.waiting import step_until, until
from terrace import programs
from terrace.engines.vllm_connector.scheduler import claim_planner
from terrace.local_node import LocalNode
from vllm_checks import PATIENT, vllm_log

BLOCK = 16
DOCUMENT_TOKENS = 2048
DOCUMENT_BLOCKS = DOCUMENT_TOKENS // BLOCK
QUESTION_TOKENS = 9
# vLLM's cache holds 12 documents, and the node 10 or 11. So neither alone has all of a document.
DOCUMENTS = 14
CACHE_BLOCKS = 12 * DOCUMENT_BLOCKS
NODE = ("--dram-bytes", "24MiB", "--policy", "lru")  # the learned order would learn the cycle
MODELS = {
    "dense": Model((None,) * 2, head_bytes=32),
    "hybrid": Model((64, None) * 2, head_bytes=32),
}
both_models = pytest.mark.parametrize("model", MODELS)


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    fix_timers(monkeypatch)
    monkeypatch.setattr(claim_planner, "_WAIT_SECONDS", 300)
    monkeypatch.setattr(claim_planner, "_STOP_SECONDS", 300)


@pytest.fixture
def node():
    with LocalNode(*NODE) as started:
        yield started


@contextlib.contextmanager
def engine_on(node, model="dense", shutdown_timeout=0, **options):
    transfer = terrace([node], **PATIENT, store_deadline=10, head_groups=2, **options)
    sizes = dict(blocks=CACHE_BLOCKS, block_size=BLOCK, max_num_batched_tokens=512)
    sizes["shutdown_timeout"] = shutdown_timeout
    with Stepper(MODELS[model], transfer, [node], max_model_len=16384, **sizes) as engine:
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
        computed(engine, document(1000 + number), params={"max_offload_tokens": 0})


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


@both_models
@pytest.mark.parametrize("is_orderly", [True, False])
def test_an_engine_that_stops_in_order_saves_what_only_it_has(node, model, is_orderly):
    with vllm_log() as log, engine_on(node, model) as engine:
        warm_up(engine)
        if is_orderly:
            engine.begin_stop()
    assert any("claimed tokens" in line for line in log) != is_orderly
    with engine_on(node, model, access="load") as successor:
        lost = sum(computed(successor, document(DOCUMENTS - 1 - age)) for age in range(9))
    assert (lost == 0) == is_orderly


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
        engine.add(engine.request(tokens(5, QUESTION_TOKENS), 2))
        for _ in range(500):
            engine.step()
        assert not engine.scheduler.has_requests()
        assert computed(engine, document(DOCUMENTS - 1)) == 0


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
        engine.pool.free_blocks(engine.pool.get_new_blocks(engine.pool.get_num_free_blocks()))
        lost = cycle(engine)
        assert 0 < engine.counters["blocks_second_save_late"] * BLOCK <= lost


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


def burst_of_documents(engine):
    """More than vLLM's cache holds, each with another length of its answer. Returns the tokens of
    the documents that the engine computes."""
    before = engine.prefill_tokens
    for number in reversed(range(DOCUMENTS)):
        prompt = document(number) + tokens(None, QUESTION_TOKENS)
        engine.add(engine.request(prompt, 40 + 3 * number))
    engine.drain()
    return engine.prefill_tokens - before - DOCUMENTS * QUESTION_TOKENS


@both_models
def test_requests_that_wait_for_second_saves_lose_nothing_when_vllm_lacks_blocks(model):
    lost = {}
    for seconds in (0, 300):
        with LocalNode(*NODE) as node, engine_on(node, model, second_save_wait=seconds) as engine:
            warm_up(engine)
            lost[seconds] = burst_of_documents(engine) + cycle(engine)
            assert (engine.counters["second_save_block_waits"] > 0) == (seconds > 0)
    assert lost[0] > DOCUMENT_TOKENS
    assert lost[300] == 0


def test_a_queue_waits_for_the_second_saves_to_a_frozen_node_only_once(node, monkeypatch):
    monkeypatch.setattr(claim_planner, "_NO_WAITS_SECONDS", 3000)
    with engine_on(node, second_save_wait=2) as engine:
        warm_up(engine)
        waits = engine.counters["second_save_block_waits"]
        queue = [
            engine.add(engine.request(prompt, 2, params={"max_offload_tokens": 0}))
            for prompt in (tokens(6 + each, (5 + each) * DOCUMENT_TOKENS) for each in range(3))
        ]
        engine.until(lambda: engine.counters["second_save_block_waits"] > waits)
        node.freeze()
        assert queue[0].request_id not in engine.first_step
        # The stepper's own steps would wait for the frozen node.
        step_until(queue[-1].is_finished, lambda: Engine.step(engine), "all have their answers")
        node.thaw()
        engine.drain()
        assert engine.counters["second_save_block_waits"] == waits + 1
        assert engine.counters["blocks_second_save_late"] > 0
