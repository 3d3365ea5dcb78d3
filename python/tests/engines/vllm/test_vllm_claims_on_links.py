"""Claims beside the loads that a link's speed decides: jumps, and loads by layer. The link has a
simulated time, and every loaded block is compared with its pattern."""

import random

import pytest
import test_vllm_claims as claims
import test_vllm_jumps as jumps
from test_vllm_claims import node, patience  # noqa: F401 (fixtures)

FAST_LINK = 0.001  # a load takes this share of the time of its prefill


class LinkedEngine(jumps.Rig):
    """A load waits for second saves, so its blocks cannot get noise when it is planned."""

    def __init__(self, node, **options):  # noqa: F811
        sizes = dict(blocks=claims.CACHE_BLOCKS, max_num_batched_tokens=256)
        super().__init__(node, "dense", options, **sizes)

    def _spoil_new_loads(self):
        pass

    def _end_load(self, transfer, has_arrived):
        pass


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setitem(jumps.MODELS, "dense", claims.MODELS["dense"])


def test_jumps_that_evict_claimed_blocks_give_no_wrong_kv_if_they_are_aborted(node):  # noqa: F811
    chance = random.Random(1)
    with LinkedEngine(node) as engine:
        claims.warm_up(engine)
        sent = engine.counters["blocks_second_save"]
        for ratio in (1, 2):
            for number in [*range(claims.DOCUMENTS)] * 2:
                engine.set_link(ratio)
                prompt = claims.document(number) + claims.tokens(None, claims.QUESTION_TOKENS)
                request = engine.add(engine.request(prompt, 2))
                if chance.random() < 0.25:
                    for _ in range(chance.randrange(1, 5)):
                        engine.step()
                    engine.abort(request)
                engine.drain()
        assert engine.counters["loads_with_jump"] > claims.DOCUMENTS
        assert engine.counters["blocks_second_save"] > sent + 10 * claims.DOCUMENT_BLOCKS
        engine.set_link(FAST_LINK)
        claims.cycle(engine)


@pytest.mark.parametrize("has_claims", [False, True])
def test_no_load_goes_by_layer_while_the_engine_has_claims(node, has_claims):  # noqa: F811
    with LinkedEngine(node, claims=has_claims) as engine:
        claims.warm_up(engine)
        prompt = claims.tokens(500, jumps.STORED)
        never_claimed = {"terrace": {"ttl": 3600}}
        engine.set_link(0.005)
        for number in range(3):  # the first load of an engine is always a plain one
            before = engine.counters.copy()
            question = claims.tokens(number, 70)  # long enough to hide the load
            request = engine.add(engine.request(prompt + question, 2, params=never_claimed))
            engine.until(lambda: request.num_output_tokens)  # noqa: B023
            (blocks,) = engine.scheduler.kv_cache_manager.get_block_ids(request.request_id)
            engine.drain()
            engine.pool.evict_blocks(set(blocks))
        new = engine.counters - before
        assert (new["loads_by_layer"], new["loads_plain"]) == ((0, 1) if has_claims else (1, 0))
