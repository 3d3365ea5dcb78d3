"""A real vLLM loads layer by layer over two RDMA cables. The oracle is the same engine without a
connector. `tools/check-long rdma` runs this in a virtual machine."""

import pytest
from matrix.engine import fill_with_noise
from rdma_links import FAULTS, OVER_RDMA, SILENT, links_with, needs_two_cables
from vllm_checks import engine_on, store, worker_side
from vllm_engine import BLOCK_TOKENS, prompt, write_model
from vllm_reuse import forget

pytestmark = needs_two_cables
LAYERS, BLOCKS, TOKENS = 8, 30, 4
ONE = [prompt(0, BLOCKS * BLOCK_TOKENS + 12)]


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"), layers=LAYERS, kv_heads=4)


@pytest.fixture(scope="module")
def right(model):
    with engine_on(None, model) as engine:
        return engine.answer(ONE, TOKENS).tokens


@pytest.mark.parametrize("fault", [*FAULTS, SILENT])
def test_a_load_by_layer_gives_equal_tokens(model, right, fault):
    # An emulated CPU misses the default deadlines.
    options = OVER_RDMA | {"layerwise": True, "load_deadline": 60, "store_deadline": 60}
    with links_with(fault) as links, engine_on(links.node, model, options) as engine:
        assert store(engine, ONE, tokens=TOKENS).tokens == right
        forget(engine)
        engine.llm.collective_rpc(fill_with_noise)
        loads, awaited = worker_side().loads, []
        submit, wait = loads.submit, loads.wait_for_layer

        def submitted(may_load):
            """An emulated model would reach its first layer only after the load."""
            submit(may_load)
            for loading in loads._running:
                loading.operation.wait_layer(0, 60)
                links.after_first_layer(loading.operation, LAYERS)

        def watched(name):
            awaited.extend(name for _ in loads._running)
            wait(name)

        loads.submit, loads.wait_for_layer = submitted, watched
        links.before_load()
        answer = engine.answer(ONE, TOKENS)
        assert (answer.tokens, answer.cached) == (right, [BLOCKS * BLOCK_TOKENS])
        assert len(set(awaited)) == LAYERS
        counters = engine.counters()
        assert (counters["blocks_loaded"], counters["blocks_load_failed"]) == (BLOCKS, 0)
        links.check_load(counters["bytes_loaded"])
