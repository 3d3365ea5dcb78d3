"""Windows and states are stored where a request can resume. The oracle is vLLM without a connector,
for the answers and for the hits."""

import math
import os
import random

import pytest
from vllm_engine import write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
import terrace
from families.columns import later_turns
from families.engines import FamilyEngine, check, new_node
from families.models import write_family
from support.metrics import scrape
from support.waiting import until
from terrace.engines.core.search.checkpoints import staying
from terrace.local_node import LocalNode
from vllm_checks import PATIENT, before_next_load, worker_side
from vllm_models import write_state_model
from vllm_reuse import random_tokens

LARGE_BLOCKS = {"block_size": 256, "prefix_match_unit": 32}


def objects():
    """Of the last KV cache group without runs, for each shard."""
    groups = worker_side()._caches.groups.values()
    shards = [each.shards for each in groups if not each.shards[0].namespace.runs][-1]
    return len(shards[0].namespace.list().wait().check().entries) / len(shards)


def of_node(node, name):
    return scrape(node.metrics_port).total(f"terrace_storage_{name}_total")


@pytest.fixture(scope="module")
def gemma(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("gemma"), window=64, layers=2)


@pytest.mark.parametrize(("interval", "blocks", "hit"), [(0, 2, 0), (256, 6, 512), (None, 19, 512)])
def test_windows_follow_the_retention_interval(gemma, own_node, interval, blocks, hit):
    prompt = random_tokens(1, 620)
    with FamilyEngine(gemma, own_node, prefix_cache_retention_interval=interval) as engine:
        engine.alone(prompt)
        assert objects() == blocks
        assert engine.alone(prompt[:530] + [7] * 9).cached == hit


def test_a_branch_inside_a_run_hits_as_in_the_cache_of_vllm(gemma, own_node):
    prompts = [random_tokens(0, 360) + random_tokens(seed, 200) for seed in (1, 2, 3)]
    with FamilyEngine(gemma) as oracle:
        right = [oracle.ask([each], 2)[0] for each in prompts][-1]
    with FamilyEngine(gemma, own_node) as engine:
        engine.ask(prompts[:1], 2)
        engine.alone(prompts[1])
        check(said := engine.alone(prompts[2]), right)
    assert said.cached == right.cached == 352


def test_a_long_conversation_leaves_its_checkpoints_on_nvme(gemma, tmp_path):
    disk = ("--data-directory", str(tmp_path), "--nvme-bytes", "256MiB")
    with new_node(*disk) as node:
        with FamilyEngine(gemma, node) as engine:
            pool, prompt = engine.scheduler.kv_cache_manager.block_pool, random_tokens(0, 130)
            free = pool.get_num_free_blocks()
            prompt += engine.alone(prompt, 100).tokens
            assert objects() == 4, "at the ends of the prompt and of the answer, and none between"
            for turn in (1, 2, 3):
                said = engine.alone(longer := prompt + random_tokens(turn, 126))
                assert said.cached == len(prompt) // 32 * 32
                prompt = longer + said.tokens
            assert (objects(), pool.get_num_free_blocks()) == (10, free)
        until(lambda: of_node(node, "checkpoints_replaced") == 8 * 2, "four windows are replaced")
        node.stop()
        node.start()
        with FamilyEngine(gemma, node) as fresh:
            assert objects() == 10, "NVMe has room for the replaced ones too"
            check(again := fresh.alone(longer), said)
            assert again.cached == 608


def turn_dram_over(node, mib):
    with terrace.Client(node.endpoint) as client:
        other, data = client.namespace("other", terrace.Fingerprint("other")), bytearray(1 << 20)
        for _ in range(mib):
            other.put(os.urandom(32), [data], durability="nvme").wait().check()


def test_a_reasoning_agent_hits_as_in_the_cache_of_vllm(gemma, tmp_path):
    """Its template drops the thinking when the user writes again, so each such turn branches."""

    def hits(ask, pause=lambda: None):
        history, said = random_tokens(0, 200), []
        for turn in range(1, 4):
            prompt = history = history + random_tokens(turn, 40)
            for call in range(3):
                said.append(ask(prompt))
                result = random_tokens(10 * turn + call, 70)
                prompt, history = (
                    prompt + random_tokens(100 * turn + call, 50) + result,
                    history + result,
                )
            pause()
        return said

    with FamilyEngine(gemma) as oracle:
        right = hits(lambda prompt: oracle.ask([prompt], 2)[0])
    disk = ("--data-directory", str(tmp_path), "--nvme-bytes", "256MiB")
    with LocalNode("--dram-bytes", "16MiB", *disk) as node, FamilyEngine(gemma, node) as engine:
        ours = hits(engine.alone, lambda: turn_dram_over(node, 40))
        assert of_node(node, "checkpoints_replaced") > 0
    assert right[3].cached > 0
    assert [each.cached for each in ours] == [each.cached for each in right]
    for one, its in zip(ours, right, strict=True):
        check(one, its)


@pytest.mark.parametrize("seed", range(5))
def test_a_branch_loses_at_most_its_distance_from_the_end(seed):
    chance, spacing, points, end = random.Random(seed), 1024, [], 0
    for _ in range(300):
        earlier = staying(points, end, spacing)
        points.append(end := end + chance.randint(1, 500))
        assert set(staying(points, end, spacing)) - {end} <= set(earlier)
    kept = staying(points, end, spacing)
    assert len(kept) <= 4 * math.log2(end / spacing)
    for branch in points:
        lost = branch - max((each for each in kept if each <= branch), default=0)
        assert lost <= max(spacing, end - branch)


def test_default_options_with_fp8_over_a_full_node_that_dies(tmp_path):
    """The node holds the last windows of all conversations, but not the earlier ones too."""
    model = write_family(tmp_path, "Gemma 3", head_dim=128, sliding_window=256)
    turns = [[random_tokens(chat, 10 + 256 * turn) for chat in range(5)] for turn in (1, 2, 3, 4)]
    with FamilyEngine(model, kv_cache_dtype="fp8") as oracle:
        right = [oracle.alone(each, 1) for each in turns[-1]]
    with (
        LocalNode("--dram-bytes", "20MiB") as node,
        FamilyEngine(model, node, dict.fromkeys(PATIENT), kv_cache_dtype="fp8") as engine,
    ):
        for turn, prompts in enumerate(turns):
            said = [engine.alone(each, 1) for each in prompts]
            assert [each.cached for each in said] == [256 * turn] * 5
        assert of_node(node, "evictions") > 0
        before_next_load(engine, node.kill)
        for one, its in zip(said + engine.ask(prompts, 1), 2 * right, strict=True):
            check(one, its, 0.1)
        assert engine.counters()["blocks_load_failed"] > 0


def test_states_resume_inside_a_block(tmp_path):
    ours, own = later_turns(write_state_model(tmp_path), **LARGE_BLOCKS)
    assert ours == own == [608, 608, 608, 512]


def test_a_tail_serves_a_short_prompt_and_decode_and_may_fail(tmp_path, own_node):
    model, short, long = write_state_model(tmp_path), random_tokens(1, 100), random_tokens(1, 400)
    with FamilyEngine(model, **LARGE_BLOCKS) as oracle:
        right = oracle.alone(long)
    with FamilyEngine(model, own_node, **LARGE_BLOCKS) as engine:
        engine.alone(short)
        check(said := engine.alone(long), right)
        assert said.cached == 96
        until(lambda: of_node(own_node, "checkpoints_replaced") > 0, "the first tail is replaced")
        engine.params = {"terrace_prefill": {"tokens": 384}}
        said, gained = engine.gained(engine.alone, long)
        check(said, right)
        assert (said.cached, gained["handovers"], gained["handovers_incomplete"]) == (384, 1, 0)
        before_next_load(engine, own_node.kill)
        check(engine.alone(long), right)
        assert engine.counters()["blocks_load_failed"] > 0
