"""The programs in docs/sdk/python.md run as they stand there, but for the node's port. The examples
for vLLM have the configuration that the tests with a real server use."""

import ctypes
import json

import manual_examples
import pytest
import terrace
from terrace.engines.core.options import read_options
from terrace.engines.vllm import plugin as vllm_plugin
from terrace.evaluation.vllm_server import CONNECTOR
from terrace.hot_cold import KV_FORMS

PAGE = "docs/sdk/python.md"


@pytest.fixture(scope="module")
def programs():
    return manual_examples.programs(PAGE)


def test_a_first_round_trip(programs, node, capsys):
    exec(programs[0].replace("127.0.0.1:7410", node.endpoint), {})
    assert capsys.readouterr().out == "True [bytearray(b'some bytes'), bytearray(b'more')] 14\n"


def test_a_prompt_with_two_ranks(programs, client):
    names = {"terrace": terrace}
    exec(programs[2], names)
    namespace = client.namespace("documented", terrace.Fingerprint("any", tokens_per_chunk=2))
    keys = [namespace.raw_keys([b"first" + rank, b"second" + rank]) for rank in (b"0", b"1")]
    names["store_what_is_missing"](namespace, keys, [[b"a", b"b"], [b"c", b"d"]])
    into = [bytearray(1), bytearray(1)]
    namespace.fetch(keys[1], into).wait().check()
    assert into == [b"c", b"d"]


def test_a_pool_of_tensors(programs):
    torch = pytest.importorskip("torch")
    names = {"terrace": terrace}
    exec(programs[1], names)
    tensors = [torch.zeros(8, 2, 16, 4, 32, dtype=torch.bfloat16) for _ in range(2)]
    pool = names["pool_of"](tensors)
    assert [plane.block_bytes for plane in pool.planes] == [2 * 16 * 4 * 32 * 2] * 2
    assert all(plane.blocks == 8 for plane in pool.planes)
    last = ctypes.c_uint16.from_address(pool.planes[1].address + 8 * pool.planes[1].stride - 2)
    last.value = 0x3F80
    assert tensors[1].flatten()[-1] == 1.0


@pytest.mark.parametrize(
    "page",
    [
        "README",
        "docs/quick-start",
        "docs/engines/vllm",
        "docs/engines/routing",
        "docs/engines/compression",
    ],
)
def test_the_examples_of_the_vllm_connector(page):
    found = manual_examples.configurations(f"{page}.md", "--kv-transfer-config")
    # test_vllm_nixl.py runs the others.
    (example,) = (each for each in found if each["kv_connector"] != "MultiConnector")
    options = example.pop("kv_connector_extra_config", {})
    assert example == json.loads(CONNECTOR)
    assert options.pop("kv_form", "plain") in KV_FORMS
    read_options(options)


def test_the_example_of_the_offloading_tier():
    _, example = manual_examples.configurations("docs/engines/others.md", "--kv-transfer-config")
    (tier,) = example["kv_connector_extra_config"]["secondary_tiers"]
    assert tier.pop("type") == vllm_plugin.TIER
    read_options(tier)
