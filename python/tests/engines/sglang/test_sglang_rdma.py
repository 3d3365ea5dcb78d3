"""A real SGLang saves and loads over two RDMA cables. The oracle is the same engine without the
linker. `tools/check-rdma sglang` runs this in a virtual machine."""

from sglang_engine import Engine, linker, write_model  # before sglang

# isort: split
import pytest
from matrix.processes import in_own_process
from rdma_links import OVER_RDMA, links_with, needs_two_cables
from vllm_reuse import random_tokens

pytestmark = needs_two_cables
PAGE_TOKENS = 16
RUN_TOKENS = 32  # so that so short a hit has objects for both cables
HIT_TOKENS = 768
TOKEN_BYTES = 4 * 2 * 2 * 32 * 4  # layers, K and V, heads, their size, float32
PROMPT = random_tokens(1, HIT_TOKENS + 5)
# An emulated CPU misses the default deadlines.
PATIENT = {"find_deadline": 60, "load_deadline": 60, "store_deadline": 60, "always_load": True}


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return in_own_process(write_model, tmp_path_factory.mktemp("model"), "dense")


@pytest.fixture(scope="module")
def right(model):
    return in_own_process(lambda: Engine(model, page_size=PAGE_TOKENS).ask(PROMPT))


@pytest.mark.parametrize("fault", ["healthy", "a card is unroutable"])
def test_a_load_over_rdma_gives_equal_tokens(model, right, fault):
    def serve(links):
        options = linker(links.node.endpoint, **OVER_RDMA, **PATIENT, run_tokens=RUN_TOKENS)
        engine = Engine(model, page_size=PAGE_TOKENS, **options)
        assert engine.ask(PROMPT).cached == 0
        links.before_load()
        answer = engine.ask(PROMPT)
        assert answer.cached == HIT_TOKENS
        assert answer.equals(right)
        links.check_load(HIT_TOKENS * TOKEN_BYTES)

    with links_with(fault) as links:
        in_own_process(serve, links)
