"""Runs with default options. The oracle is an engine without a connector."""

import pytest
from vllm_checks import engine_on, scheduler_of, store, worker_side
from vllm_engine import prompt, write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")


def objects():
    """How many runs and single blocks the node has of full attention, for each shard."""
    groups = worker_side()._caches.groups.values()
    (shards,) = (each.shards for each in groups if each.shards[0].namespace.runs)
    both = shards[0].namespace.runs, shards[0].namespace
    return tuple(len(each.list().wait().check().entries) / len(shards) for each in both)


def longer(one, tokens):
    return {"prompt_token_ids": one["prompt_token_ids"] + tokens}


@pytest.mark.parametrize("window", [None, 64])
def test_a_conversation_grows_from_single_blocks_into_runs(tmp_path, own_node, window):
    model, first, old = write_model(tmp_path, window=window), prompt(1, 460), prompt(2, 600)
    with engine_on(None, model) as oracle:
        (said,) = oracle.answer([first], 100).tokens
        second, fork = longer(first, [*said, 5]), longer(prompt(1, 100), [7] * 200)
        right = oracle.answer([second, fork, old], 4).tokens
    with engine_on(own_node, model, {"run_tokens": 0}) as engine:
        store(engine, [old], tokens=1)
    with engine_on(own_node, model, max_num_batched_tokens=96) as engine:
        assert objects() == (0, 18)
        answer = store(engine, [old], tokens=4)
        assert (answer.cached, answer.tokens, objects()) == ([576], right[2:], (0, 18))

        # Only the tails of the prompt and of the answer become single blocks.
        assert store(engine, [first], tokens=100).tokens == [said]
        assert objects() == (2, 18 + 6 + 1)
        answer = engine.answer([fork, second], 4)
        assert (answer.cached, answer.tokens) == ([0, 544], right[1::-1])

        # vLLM has the first three blocks of a run itself.
        engine.answer([prompt(1, 100)], 1)
        loaded = engine.counters()["blocks_loaded"]
        answer = engine.answer([second], 4, keep_cache=True)
        assert (answer.cached, answer.tokens) == ([544], right[:1])
        assert window or engine.counters()["blocks_loaded"] - loaded == 17 - 3


def test_an_answer_that_stops_inside_a_run_is_stored_and_frees_its_blocks(tmp_path, own_node):
    with engine_on(own_node, write_model(tmp_path)) as engine:
        pool = scheduler_of(engine).kv_cache_manager.block_pool
        free, one = pool.get_num_free_blocks(), prompt(1, 40)
        (said,) = engine.answer([one | {"cache_salt": "other"}], 100).tokens
        end = next(i for i in range(60, 100) if said[i] not in said[:i])
        assert store(engine, [one], tokens=500, stop_token_ids=[said[end]]).reasons == {"stop"}
        assert pool.get_num_free_blocks() == free
        answer = engine.answer([longer(one, said[: end + 1])], 1)
        assert (answer.cached, answer.tokens) == ([(40 + end) // 32 * 32], [[said[end + 1]]])
