"""A real vLLM with a tiny model, whose second saves meet preemptions, resets, updates of the
weights and faults of the node. The oracle is the same engine without a connector."""

import itertools
import threading

import pytest
import vllm_engine

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm.internals.identity import release

if release() < (0, 36):
    pytest.skip("claims need vLLM 0.36", allow_module_level=True)
from terrace.local_node import LocalNode
from vllm_checks import engine_on, forked, scheduler_of
from vllm_reuse import random_tokens, sampling

# vLLM's cache holds 10 prompts, and the node 6 or 7. So neither alone has a hit in a cycle.
PROMPTS = [random_tokens(number, 540) for number in range(12)]
SIZES = {"num_gpu_blocks_override": 175, "max_num_batched_tokens": 256}
AT_ONCE = 2
ANSWER_TOKENS = 7  # the answer needs a further block
LAST_BLOCK = 17 * vllm_engine.BLOCK_TOKENS  # the tokens before it
FROZEN_SECONDS = 1
GROUPS_MAX = 40  # until a second save is under way


def negate(model):
    weights = (each for name, each in model.named_parameters() if "qkv_proj" in name)
    next(weights).data.neg_()


def update_weights(engine):
    engine.llm.apply_model(negate)
    assert engine.llm.reset_prefix_cache()


def answers(engine, numbers, after_step=lambda: None):
    """Each request comes while the one before it answers, so that it evicts blocks meanwhile."""
    core, tokens = engine.llm.llm_engine, {}

    def step():
        for output in core.step():
            tokens[int(output.request_id)] = list(output.outputs[0].token_ids)
        after_step()

    for number in numbers:
        prompt = {"prompt_token_ids": PROMPTS[number]}
        core.add_request(str(number), prompt, sampling(max_tokens=ANSWER_TOKENS))
        while core.has_unfinished_requests() and not scheduler_of(engine).running:
            step()
    while core.has_unfinished_requests():
        step()
    return tokens


class Traffic:
    """Asks the prompts in turn, and compares each answer with the oracle."""

    def __init__(self, engine, node, oracles):
        self._engine = engine
        self._node = node
        self._scheduler = scheduler_of(engine)
        self._oracles = list(oracles)  # first that of the present weights
        self._groups = itertools.cycle(groups())
        self._trouble = None
        self._is_frozen = False
        self._queue = self._scheduler.connector._scheduler._saves.queue
        self._send_saves, self._queue.send = self._queue.send, self._send

    def ask(self, count):
        for group in itertools.islice(self._groups, count):
            right = {number: self._oracles[0][number] for number in group}
            assert answers(self._engine, group, self._after_step) == right

    def during_a_second_save(self, trouble):
        """Then asks all prompts once more."""
        self._trouble = trouble
        for _ in range(GROUPS_MAX):
            self.ask(1)
            if self._trouble is None:
                return self.ask(len(groups()))
        pytest.fail(f"no second save was under way for {trouble}")

    def _send(self, step):
        """A frozen node keeps the save under way. Otherwise it can end within its step."""
        saves = self._send_saves(step)
        is_second = any(each.claim_stamp is not None for each in saves)
        needs_block = any(each.num_computed_tokens < LAST_BLOCK for each in self._scheduler.running)
        if self._trouble and is_second and needs_block:
            self._node.freeze()
            self._is_frozen = True
        return saves

    def _after_step(self):
        if not self._is_frozen:
            return
        trouble, self._trouble, self._is_frozen = self._trouble, None, False
        batches = self._queue._in_flight.values()
        assert any(entry.is_second for each in batches for entry in each.entries)
        thaw = threading.Timer(FROZEN_SECONDS, self._node.thaw)
        thaw.start()
        trouble()
        thaw.join()

    def preempt(self):
        pool, requests = self._scheduler.kv_cache_manager.block_pool, self._scheduler.running[:]
        taken = []
        while not any(each.num_preemptions for each in requests):
            taken += pool.get_new_blocks(pool.get_num_free_blocks())
            assert not any(output.finished for output in self._engine.llm.llm_engine.step())
        pool.free_blocks(taken)

    def reset(self):
        assert self._engine.llm.reset_prefix_cache(reset_running_requests=True)

    def update_weights(self):
        assert len(self._scheduler.connector._scheduler._claims._table) > 0
        update_weights(self._engine)
        self._oracles.reverse()


def groups():
    return [range(first, first + AT_ONCE) for first in range(0, len(PROMPTS), AT_ONCE)]


@pytest.mark.parametrize("window", [None, 64])
@forked
def test_second_saves_give_the_tokens_of_the_engine_alone(tmp_path, window):
    model = vllm_engine.write_model(tmp_path, window=window, layers=4, kv_heads=4 if window else 2)
    oracles = []
    with engine_on(None, model, **SIZES) as alone:
        for _ in range(2):
            oracles.append({k: v for each in groups() for k, v in answers(alone, each).items()})
            update_weights(alone)
    assert oracles[0] != oracles[1]

    # The windows take room in both caches.
    tiers = "--dram-bytes", "12MiB" if window else "8MiB", "--policy", "lru"
    with LocalNode(*tiers) as node, engine_on(node, model, **SIZES) as engine:
        traffic = Traffic(engine, node, oracles)
        traffic.during_a_second_save(traffic.preempt)
        traffic.update_weights()
        traffic.during_a_second_save(traffic.reset)
        traffic.update_weights()
        traffic.during_a_second_save(node.restart)
        counters = engine.counters()
        assert counters["blocks_second_save"] > 100, counters
        assert counters["blocks_loaded"] > 100, counters
