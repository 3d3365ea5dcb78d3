"""A real vLLM loads layer by layer over two RDMA cables. The oracle is the same engine without a
connector. `tools/check-long rdma` runs this in a virtual machine."""

import pytest
from matrix.engine import fill_with_noise
from rdma_links import FAULTS, OVER_RDMA, SILENT, links_with, needs_two_cables
from vllm_checks import engine_on, store, worker_side
from vllm_engine import FULL, prompt, write_model
from vllm_reuse import forget

pytestmark = needs_two_cables
LAYERS, ONE, TOKENS = 8, [prompt(0)], 4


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
        wait = loads.wait_for_layer

        def watched(name):
            wait(name)
            for loading in loads._running:
                awaited.append(name)
                if len(awaited) == 1:
                    links.after_first_layer(loading.operation, LAYERS)

        loads.wait_for_layer = watched
        links.before_load()
        answer = engine.answer(ONE, TOKENS)
        assert (answer.tokens, answer.cached) == (right, [FULL])
        assert len(set(awaited)) == LAYERS
        counters = engine.counters()
        assert (counters["blocks_loaded"], counters["blocks_load_failed"]) == (9, 0)
        links.check_load(counters["bytes_loaded"])
