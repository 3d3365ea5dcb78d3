"""What the connector does at its limits: requests and engines that cannot take a hit, a broken
device, a failing thread, long hits, and the ordering of saves on a device."""

import json
import math
import subprocess
import threading
import time

import pytest
import stand_in
import terrace
from support.waiting import until
from terrace import programs
from terrace.local_node import LocalNode
from vllm_checks import (  # before vllm: it sets the environment
    PATIENT,
    engine_on,
    scheduler_of,
    settle,
    store,
    vllm_log,
    worker_side,
)
from vllm_engine import FULL, prompt, write_model
from vllm_models import write_mla_model, write_model_with_tokenizer, write_state_model

pytest.importorskip("vllm", reason="run it with tools/check-engines")

ONE = [prompt(0)]


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model_with_tokenizer(tmp_path_factory.mktemp("model"))


def test_a_request_for_prompt_logprobs_gets_no_hit(model, own_node):
    with engine_on(own_node, model) as engine:
        store(engine, ONE)
        lookups = engine.counters()["lookups"]
        assert engine.answer(ONE, prompt_logprobs=0).cached == [0]
        assert engine.counters()["lookups"] == lookups + 1, "for the place of its blocks"
        assert engine.answer(ONE).cached == [FULL]


def test_a_model_that_pools_all_tokens_turns_the_connector_off(model, own_node):
    from vllm.config import PoolerConfig

    pooling = {"runner": "pooling", "convert": "embed", "skip_tokenizer_init": False}
    mean = PoolerConfig(pooling_type="MEAN")
    with vllm_log() as log, engine_on(own_node, model, pooler_config=mean, **pooling) as engine:
        first, second = (engine.llm.embed(ONE, use_tqdm=False)[0] for _ in range(2))
        assert first.outputs.embedding == second.outputs.embedding
    assert any("cannot continue from a cached prefix" in line for line in log)


@pytest.mark.parametrize("policy", ["fail", "recompute"])
def test_inside_a_multi_connector(model, own_node, policy):
    inner = {
        "kv_connector": "TerraceConnector",
        "kv_connector_module_path": "terrace.engines.vllm_connector",
        "kv_role": "kv_both",
        "kv_connector_extra_config": {"endpoints": own_node.endpoint, **PATIENT},
    }
    outer = {
        "kv_connector": "MultiConnector",
        "kv_role": "kv_both",
        "kv_load_failure_policy": policy,
        "kv_connector_extra_config": {"connectors": [inner]},
    }
    with vllm_log() as log, engine_on(None, model, kv_transfer_config=outer) as engine:
        right = engine.answer(ONE).tokens
        hits = any(engine.answer(ONE).cached == [FULL] for _ in range(10))
        assert hits == (policy == "recompute")
        assert hits != any("kv_load_failure_policy" in line for line in log)
        ours = scheduler_of(engine).connector._connectors[0]
        allocated = ours.update_state_after_alloc
        ours.update_state_after_alloc = lambda *given: (own_node.kill(), allocated(*given))
        answer = engine.answer(ONE)
        assert (answer.tokens, answer.reasons) == (right, {"length"})


def test_a_lookup_thread_that_fails_or_hangs_is_a_miss(model, own_node, monkeypatch):
    with engine_on(own_node, model, {"find_deadline": 0.5}) as engine:
        right = store(engine, ONE).tokens
        service, release = scheduler_of(engine).connector._scheduler._service, threading.Event()
        for fault in (lambda *_: 1 / 0, lambda *_: release.wait(60)):
            monkeypatch.setattr(service, "_find", fault)
            answer = engine.answer(ONE)
            assert (answer.cached, answer.tokens) == ([0], right)
        release.set()
        monkeypatch.undo()
        assert engine.answer(ONE).cached == [FULL]
        assert engine.counters()["lookups_failed"] == 2


def test_a_device_that_fails_the_self_test_caches_nothing(model, own_node, monkeypatch):
    copy = terrace.Client.copy_blocks
    monkeypatch.setattr(
        terrace.Client, "copy_blocks", lambda client, one, to, **_: copy(client, one, [to[0] + 1])
    )
    with vllm_log() as log, engine_on(own_node, model) as engine:
        first, second = engine.answer(ONE), engine.answer(ONE)
        assert (second.tokens, second.cached) == (first.tokens, [0])
    assert any("caches nothing: the self-test on cpu found" in line for line in log)


@pytest.mark.parametrize("order", ["LBHNC", "LBNHC", "LHBNC", "BLHNC", "BLNHC", "BHLNC"])
def test_every_layout_of_gpus_passes_the_self_test(node, order):
    import torch
    from terrace.engines.core.layout import GroupLayout
    from terrace.engines.core.self_test import check_copies

    sizes = {"L": 3, "B": 16, "H": 2, "N": 16, "C": 64}  # a block is two of the kernel's
    memory = torch.zeros([sizes[name] for name in order], dtype=torch.bfloat16)
    layers = dict(enumerate(memory.permute([order.index(name) for name in "LBHNC"])))
    layout = GroupLayout.of(list(layers), layers, blocks=8)
    with terrace.Client(node.endpoint, device="test:0", save_ring_bytes=1 << 20) as client:
        fingerprint = terrace.Fingerprint(model_id="layouts", **layout.geometry(32))
        namespace = client.namespace("layouts", fingerprint)
        check_copies(client, namespace, layout.pool(), layout.tensors, 0)
    assert not memory.any()


@pytest.mark.parametrize("holds", [True, False])
def test_blocks_are_not_reused_before_their_gather(model, own_node, monkeypatch, holds):
    """The cache has room for one request, and the device is slower than a step. Without `holds`
    this is the canary: vLLM overwrites blocks that the device has yet to read."""
    prompts = [prompt(number) for number in range(6)]
    small = {"kv_cache_memory_bytes": 13 * 65536, "max_model_len": 352}
    with engine_on(own_node, model, {"test_device": "test:400"}, **small) as engine:
        if not holds:
            held = scheduler_of(engine).connector._scheduler._saves.queue
            monkeypatch.setattr(held._pool, "hold", lambda _blocks: None)
            monkeypatch.setattr(held._pool, "free", lambda _blocks: None)
        computed = store(engine, prompts, tokens=2)
    with engine_on(own_node, model, **small) as engine:
        loaded = [engine.answer([one], tokens=2) for one in prompts]
    assert [answer.cached for answer in loaded] == [[FULL]] * len(prompts)
    assert ([answer.tokens[0] for answer in loaded] == computed.tokens) == holds


def test_a_reset_succeeds_while_a_gather_is_under_way(model, own_node):
    with engine_on(own_node, model, {"test_device": "test:1000"}) as engine:
        right = engine.answer(ONE, tokens=1).tokens
        engine.llm.llm_engine.step()
        assert worker_side()._saves.first_ungathered_step() is not None
        assert scheduler_of(engine).connector.has_pending_push_work()
        assert engine.llm.reset_prefix_cache()
        settle(engine)
        assert scheduler_of(engine).kv_cache_manager.usage == 0
        answer = engine.answer(ONE, tokens=1)
        assert (answer.cached, answer.tokens) == ([FULL], right)


def test_a_hit_of_32000_tokens_through_a_ring_for_512(tmp_path):
    """Beside seven other loads, whose requests also save. A token has 2 KiB of KV."""
    write_model(tmp_path, window=64)
    config = json.loads((tmp_path / "config.json").read_text())
    config["max_position_embeddings"] = 32768
    config["layer_types"] = ["sliding_attention"] * 3 + ["full_attention"]  # quicker to compute
    (tmp_path / "config.json").write_text(json.dumps(config))
    sizes = {"max_model_len": 32768, "kv_cache_memory_bytes": 128 << 20}
    stored = [prompt(0, 32001), *(prompt(number) for number in range(1, 8))]
    longer = [stored[0], *(prompt(number, 400) for number in range(1, 8))]
    options = {"test_device": "test:2", "load_ring_mib": 1, "staging_mib": 128, "data_path": "tcp"}
    with (
        LocalNode("--dram-bytes", "512MiB") as node,
        engine_on(node, str(tmp_path), options, max_num_batched_tokens=2048, **sizes) as engine,
    ):
        right = store(engine, stored).tokens[0]
        client, before = worker_side()._caches.client, engine.counters()
        steps, gathers = (
            scheduler_of(engine).connector._scheduler._metadata.step,
            client.statistics(),
        )
        answer = store(engine, longer)
        assert answer.cached == [32000] + [FULL] * 7
        assert answer.tokens[0] == right
        assert engine.counters()["blocks_load_failed"] == before["blocks_load_failed"]
        steps = scheduler_of(engine).connector._scheduler._metadata.step - steps
        assert 0 < client.statistics()["gathers"] - gathers["gathers"] <= steps


@pytest.mark.skipif(not stand_in.BUILT, reason="the stand-in for a GPU needs nvcc")
@pytest.mark.timed
def test_an_idle_engine_frees_a_dead_nodes_memory_and_counts_its_fallback(model, own_node):
    driver = stand_in.load("no_kernels=1")
    with engine_on(own_node, model, {"test_device": "cuda:0"}) as engine:
        right = store(engine, ONE).tokens
        answer = engine.answer(ONE)
        assert (answer.tokens, answer.cached) == (right, [FULL])
        assert engine.counters()["device_fallbacks"] == 1
        until(lambda: driver.stand_in_count(b"pinned_read_only_bytes") > 0, "a slab is pinned")
        own_node.kill()
        died = time.monotonic()
        until(lambda: driver.stand_in_count(b"pinned_read_only_bytes") == 0, "it is unpinned")
        assert time.monotonic() - died < 2
        assert engine.answer(ONE).tokens == right


def test_a_state_is_stored_under_the_hash_of_its_own_tokens(tmp_path, own_node):
    """With hashes that are finer than blocks, a step ends in the middle of a block."""
    settings = {"block_size": 128, "prefix_match_unit": 16}
    sibling = [{"prompt_token_ids": prompt(0, 645)["prompt_token_ids"] + [7] * 9}]
    with engine_on(own_node, write_state_model(tmp_path), **settings) as engine:
        salted = [sibling[0] | {"cache_salt": "nothing stored"}]
        right = engine.answer(salted).tokens
        store(engine, [prompt(0, 690)])
        first = store(engine, sibling)
        second = engine.answer(sibling)
        assert first.tokens == second.tokens == right
        assert second.cached == [640]


def test_a_purge_erases_the_blocks_and_states_of_one_cache_salt(tmp_path, own_node):
    purge = [programs.path_of("terrace"), "--node", own_node.endpoint, "purge", "--yes"]
    prompts = [prompt(0, 690) | {"cache_salt": salt} for salt in ("alice", "bob")]
    with engine_on(own_node, write_state_model(tmp_path), block_size=128) as engine:
        right = store(engine, prompts).tokens
        assert engine.answer(prompts).cached == [640, 640]
        settle(engine)
        subprocess.run([*purge, "--cache-salt", "alice"], check=True)
        after = engine.answer(prompts)
        assert (after.cached, after.tokens) == ([0, 640], right)


def test_a_request_says_what_it_is_worth(tmp_path, own_node):
    model = write_mla_model(tmp_path)
    session = "3f2b8c1e-7a4d-4e0b-9c55-1d2e3f4a5b6c"  # longer than a node's tag
    worth = {"priority": "high", "ttl": 600, "session": session, "type": "history", "turn": 4}
    cli = [programs.path_of("terrace"), "--node", own_node.endpoint]
    with vllm_log() as log, engine_on(own_node, model, block_size=16) as engine:
        wrong = {"kv_transfer_params": {"terrace": {"priority": "top"}}}
        assert store(engine, [prompt(1)], extra_args=wrong).reasons == {"length"}
        assert any("priority is 'top'" in line for line in log)
        params = {"kv_transfer_params": {"terrace": worth}}
        began = time.monotonic()
        answer = store(engine, ONE, tokens=37, extra_args=params)
        next_turn = [{"prompt_token_ids": ONE[0]["prompt_token_ids"] + answer.tokens[0] + [5]}]
        # A whole answer must fit into the recording, also on a busy machine.
        seconds = max(3, math.ceil(4 * (time.monotonic() - began)))
        record = ["trace", "record", "-", "--format", "qwen", "--seconds", str(seconds)]
        with subprocess.Popen([*cli, *record], stdout=subprocess.PIPE, text=True) as recorder:
            while recorder.poll() is None:
                engine.answer(next_turn, tokens=37)
                time.sleep(0.3)
            recorded = json.loads(recorder.stdout.readline())
    assert (recorded["turn"], recorded["output_length"]) == (5, 37)
    assert len(set(recorded["hash_ids"])) == recorded["input_length"] // 16, "a run and its tail"


def test_a_full_save_ring_names_the_option_of_the_connector(model, own_node):
    with vllm_log() as log, engine_on(own_node, model, {"staging_mib": 1}) as engine:
        engine.answer([prompt(2, 2)])
        scheduler_of(engine).connector._scheduler._saves.queue.ring_shares = {}  # no pacing
        store(engine, [prompt(1, 1000)], tokens=1)  # 2 MB of KV in one step
        until(
            lambda: engine.answer([prompt(2, 2)]) and "raise staging_mib" in str(log), "a warning"
        )
        assert "save_ring_bytes" not in str(log)
