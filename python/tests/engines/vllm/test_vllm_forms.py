"""The connector's option kv_form in real vLLM. The matrix has `exact` under faults."""

import contextlib
from types import SimpleNamespace

import pytest
import terrace
import torch
from several_nodes import alone, keys_on
from terrace.forms.kvzip import for_request
from vllm_checks import engine_on, scheduler_of, settle, store, vllm_log, without_jumps, worker_side
from vllm_engine import BLOCK_TOKENS, FULL, prompt, write_model

pytest.importorskip("vllm", reason="run it with tools/check-engines")

BLOCKS = FULL // BLOCK_TOKENS
RUNS = {"run_tokens": 2 * BLOCK_TOKENS}  # a prompt is four runs and one block


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"))


def engine_in(form, node, model, dtype="bfloat16", runs=RUNS):
    return engine_on(node, model, {"kv_form": form, "side_pass": False, **runs}, dtype=dtype)


def cached_kv(engine, tokens):
    """[blocks, layers, K and V, tokens, heads, head size] of the prompt that vLLM's cache has."""
    pool = scheduler_of(engine).kv_cache_manager.block_pool
    by_end = {b.block_hash_num_tokens: b.block_id for b in pool.blocks if b.block_hash is not None}
    ids = [by_end[end] for end in range(BLOCK_TOKENS, tokens + 1, BLOCK_TOKENS)]
    (cache,) = worker_side()._caches.groups.values()
    tensors = [
        t.permute(0, *sorted(range(1, t.dim()), key=t.stride)[::-1]) for t in cache.layout.tensors
    ]
    chunks = torch.stack([torch.cat([t[i].flatten() for t in tensors]) for i in ids])
    planes = [
        chunks.as_strided((len(ids), *p.shape), (chunks.stride(0), *p.strides), p.offset // 2)
        for p in cache.shards[0].spec.planes
    ]
    return torch.stack(planes, 1).unflatten(1, (-1, 2)).double()


def errors(got, right):
    """For each block, the relative RMS errors of K and V."""
    others = (1, 3, 4, 5)
    return ((got - right).square().sum(others) / right.square().sum(others)).sqrt()


def test_without_runs_hot_loads_only_its_ends_exactly(model, own_node):
    with engine_in("hot", own_node, model, runs={"run_tokens": 0}) as hot:
        store(hot, [prompt(0)], tokens=1)
        right = cached_kv(hot, FULL)
        assert hot.answer([prompt(0)], tokens=1).cached == [FULL]
        error = errors(cached_kv(hot, FULL), right)
        assert not error[[0, -2, -1]].any(), "the first block and the last 64 tokens"
        assert (error[1:-2] > 0).all()
        assert (error[1:-2] < torch.tensor([0.035, 0.15])).all(), "so K and V are where it believes"
        assert hot.counters()["blocks_loaded_hot"] == BLOCKS - 3


def test_hot_reads_exact_writers_and_never_writes_for_them(model, own_node):
    first, longer = prompt(0), prompt(0, 600)
    with engine_in("exact", own_node, model) as exact:
        store(exact, [first], tokens=1)
        right = cached_kv(exact, FULL)
        assert exact.answer([first], tokens=1).cached == [FULL]
        assert torch.equal(cached_kv(exact, FULL), right)
        counted = exact.counters()
        assert counted["blocks_saved_as_parts"] == counted["blocks_loaded_from_parts"] == BLOCKS
        assert counted["bytes_loaded"] < right.numel() * 2 / 1.37
        namespace = scheduler_of(exact).connector._scheduler._service.groups[0].namespace
    of_exact = {runs: keys_on(own_node, namespace, runs) for runs in (False, True)}

    with engine_in("hot", own_node, model) as hot:
        assert store(hot, [longer], tokens=1).cached == [FULL]
        error = errors(cached_kv(hot, FULL), right)
        assert not error[[0, 1, -3, -2, -1]].any(), "runs with the first block or last 64 tokens"
        assert (error[2:-3] > 0).all()
        assert (error[2:-3] < torch.tensor([0.035, 0.15])).all(), "so K and V are where it believes"
        assert hot.counters()["blocks_loaded_hot"] == BLOCKS - 5
        assert hot.answer([longer], tokens=1).cached == [576], "its own blocks behind exact ones"

        # Its own cache has approximate blocks, and the nodes lose the exact ones.
        for runs, keys in of_exact.items():
            with alone(own_node, namespace, runs) as there:
                there.erase(b"".join(keys)).wait().check()
        store(hot, [longer], tokens=1, keep_cache=True)
        assert not any(keys_on(own_node, namespace, runs) & keys for runs, keys in of_exact.items())
        assert hot.answer([longer], tokens=1).cached == [576]

        # Important: the second half of each block in even layers, the first half in odd ones.
        favoured = (torch.arange(4)[:, None] + torch.arange(BLOCK_TOKENS) // 16) % 2 == 1
        scores = favoured.repeat_interleave(2, 0).repeat(1, BLOCKS).float()
        store(hot, [prompt(1)], tokens=1, extra_args={"kv_transfer_params": for_request(scores)})
        computed = cached_kv(hot, FULL)
        assert hot.answer([prompt(1)], tokens=1).cached == [FULL]
        squares = (cached_kv(hot, FULL) - computed).square().sum((0, 2, 4, 5))
        assert squares[favoured].sum() < squares[~favoured].sum() / 4

    with engine_in("auto", own_node, model) as auto:
        assert store(auto, [longer], tokens=1).cached == [0]
        assert auto.answer([longer], tokens=1).cached == [576]


@pytest.mark.parametrize("jumps", [False, True])
def test_an_overlapped_load_in_hot_keeps_its_exact_ends_and_computes_a_gap(model, own_node, jumps):
    one = [prompt(4)]
    options = {"kv_form": "hot", "always_load": False, "side_pass": not jumps, **RUNS}
    with (
        contextlib.nullcontext() if jumps else without_jumps(),
        engine_on(own_node, model, options, dtype="bfloat16") as engine,
    ):
        side = scheduler_of(engine).connector._scheduler
        side._report_prefill = lambda *_: None
        side._client.report_compute(FULL, 20)  # so that loads pay on a busy machine, too
        store(engine, one, tokens=1)
        right = cached_kv(engine, FULL)
        pool = scheduler_of(engine).kv_cache_manager.block_pool
        (lost,) = (b for b in pool.blocks if b.block_hash_num_tokens == 4 * BLOCK_TOKENS)
        namespace = side._service.groups[0].namespace
        with alone(own_node, namespace, runs=True) as there:
            entries = there.list().wait().entries
            (key,) = (e.key for e in entries if e.name.startswith(bytes(lost.block_hash)[:16]))
            there.erase(key).wait().check()
        (cached,) = engine.answer(one, tokens=2).cached
        error, counted = errors(cached_kv(engine, FULL), right), engine.counters()
        assert cached == FULL - jumps * counted["tokens_computed_beside_loads"]
        assert counted["tokens_computed_beside_loads"] >= BLOCK_TOKENS
        assert counted["blocks_loaded_hot"] > 0
        assert not error[-2:].any()
        assert (error < 0.15).all()


def test_a_lost_cold_part_is_computed_and_stored_again(model, own_node):
    one = [prompt(2)]
    with engine_in("exact", own_node, model, "float16") as engine:
        store(engine, one, tokens=1)
        namespace = scheduler_of(engine).connector._scheduler._service.groups[0].namespace
        with alone(own_node, namespace, runs=True) as there:
            hot = [entry.key for entry in there.list().wait().entries if entry.name]
            wrong, other = terrace.cold_keys(hot[0]), terrace.cold_keys(hot[1])
            cold = bytearray(there.lookup(other).wait().infos[0].bytes)
            there.fetch(other, [cold]).wait().check()
            there.erase(wrong).wait().check()
            there.put(wrong, [cold]).wait().check()
        engine.answer(one, tokens=2)
        settle(engine)
        counted = engine.counters()
        assert (counted["cold_parts_foreign"], counted["blocks_load_failed"]) == (1, 2)
        for _ in range(2):  # the save may have come before the erase of the foreign part
            store(engine, one, tokens=1)
        assert engine.answer(one, tokens=1).cached == [FULL]
        assert engine.counters()["blocks_load_failed"] == 2


def test_another_type_stays_plain(model, own_node):
    with vllm_log() as log, engine_in("exact", own_node, model, "float32") as engine:
        store(engine, [prompt(3)], tokens=1)
        assert engine.answer([prompt(3)], tokens=1).cached == [FULL]
    assert any("hot and cold parts: its type is torch.float32" in line for line in log)


def test_each_rank_takes_the_scores_of_its_own_heads():
    from terrace.engines.vllm.connector.scores import TokenScores

    planes = [terrace.CodedPlane(0, (2, 1, 64), (64, 64, 1), True, first_head=i) for i in range(2)]
    scores = TokenScores(4, bytes(range(12))).of_blocks([0, 1], 2)  # 2 layers of 2 heads; 3 tokens
    second = scores.for_save(2, planes, 2, 1, 2)
    assert (list(second.values), second.heads, second.tokens) == ([1, 5, 3, 7, *[255] * 4], 2, 2)
    assert scores.for_save(2, planes, 2, 0, 1) is None


@pytest.mark.parametrize(
    "wrong", [[1], "x", {"heads": 2, "values": "AAAA"}, {"heads": 1, "values": 1}]
)
def test_wrong_scores_are_ignored(wrong):
    from terrace.engines.vllm.connector.scores import TokenScores

    said = []
    assert TokenScores.read({"kv_scores": wrong}, SimpleNamespace(log=said.append)) is None
    assert "is ignored" in said[0]
