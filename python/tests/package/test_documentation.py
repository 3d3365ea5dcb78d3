"""The programs in docs/python.md run as they stand there, but for the node's port."""

import ctypes
import pathlib
import re

import pytest
import terrace

PAGE = pathlib.Path(__file__).parents[3] / "docs/python.md"


@pytest.fixture(scope="module")
def programs():
    return re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)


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
