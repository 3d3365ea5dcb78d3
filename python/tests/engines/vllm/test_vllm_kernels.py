"""The kernels and PagedWriter on a CPU. The oracles are vLLM's own operations and plain torch. No
engine starts."""

import math
import subprocess
import sys

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")

import terrace
import torch
from conftest import ROOT
from terrace import _abi, kernels
from terrace.engines.core.documents.memory import KvShape
from terrace.engines.core.documents.paged_writer import PagedWriter
from vllm import _custom_ops as ops

DTYPES = [torch.float32, torch.float16, torch.bfloat16]
BLOCKS, POSITIONS = 7, 500
# Without AVX-512's instructions for bfloat16, vLLM's vector code cuts the bits off where it
# otherwise rounds. The oracle is then its result in float32, rounded.
CUTS_BFLOAT16 = not torch.cpu._is_avx512_bf16_supported()


@pytest.fixture(autouse=True)
def seed():
    torch.manual_seed(1)


def same_bits(a, b):
    return torch.equal(a.contiguous().view(torch.uint8), b.contiguous().view(torch.uint8))


def table(rotary_dim, dtype):
    frequencies = 1e4 ** -(torch.arange(0, rotary_dim, 2) / rotary_dim)
    angles = torch.outer(torch.arange(POSITIONS), frequencies)
    return torch.cat([angles.cos(), angles.sin()], 1).to(dtype)


def tokens_of(shape, block_tokens):
    """K, V, positions and slots: a run over several blocks, then single slots of others."""
    run = torch.arange(4 * block_tokens + 3, 7 * block_tokens)
    slots = torch.cat([run, torch.randperm(2 * block_tokens)[:11]])
    k, v = torch.randn(2, len(slots), shape.heads, shape.head_size).to(shape.dtype)
    return k, v, torch.randint(POSITIONS, slots.shape), slots


def cpu_backend(cache, isa):
    """As CPUAttentionBackendImpl.do_kv_cache_update."""
    blocks, heads, block_tokens, _ = cache.shape
    k_cache, v_cache = cache.view(blocks, heads, 2 * block_tokens, -1).chunk(2, dim=2)
    return lambda k, v, slots: ops.cpu_attn_reshape_and_cache(k, v, k_cache, v_cache, slots, isa)


def indexed(k_cache, v_cache):
    """As the backends for GPUs, which get views [blocks, block_tokens, heads, head_size]."""

    def write(k, v, slots):
        at = (slots // k_cache.shape[1], slots % k_cache.shape[1])
        k_cache[at], v_cache[at] = k, v

    return write


def rotated(k, positions, cos_sin, interleaved):
    """In float64."""
    cos, sin = cos_sin[positions, None].double().chunk(2, -1)
    pairs, out = cos.shape[-1], k.double()
    first, second = slice(0, pairs), slice(pairs, 2 * pairs)
    if interleaved:
        first, second = slice(0, 2 * pairs, 2), slice(1, 2 * pairs, 2)
    x, y = out[..., first], out[..., second]
    out[..., first], out[..., second] = x * cos - y * sin, y * cos + x * sin
    return out.to(k.dtype)


@pytest.mark.parametrize("interleaved", [False, True])
@pytest.mark.parametrize("dtype", DTYPES)
@pytest.mark.parametrize(
    "case",
    [("vec", 128, 2, 128, 128), ("vec", 32, 3, 64, 32), ("vec16", 16, 1, 80, 32)],
)
def test_the_cache_equals_that_of_vllm(case, dtype, interleaved):
    isa, block_tokens, heads, head_size, rotary_dim = case
    shape = KvShape(1, heads, head_size, dtype)
    cache = torch.randn(BLOCKS, heads, block_tokens, 2 * head_size).to(dtype)
    wanted = cache.clone()
    writer = PagedWriter.probe(cache, cpu_backend(cache, isa), shape, block_tokens, BLOCKS)
    assert same_bits(cache, wanted)
    assert writer.k_cache.stride()[1::2] == (1, block_tokens)  # K is transposed

    k, v, positions, slots = tokens_of(shape, block_tokens)
    cos_sin = table(rotary_dim, dtype)
    writer.write(k, v, positions, slots, cos_sin, interleaved)
    flat, wide = k.flatten(1), k.flatten(1).to(torch.float32, copy=True)
    ops.rotary_embedding(positions, flat.clone(), flat, head_size, cos_sin, not interleaved)
    if dtype == torch.bfloat16 and not interleaved and CUTS_BFLOAT16:
        ops.rotary_embedding(positions, wide.clone(), wide, head_size, cos_sin.float(), True)
        cut = (wide.view(torch.int32) & ~0xFFFF).view(torch.float32)
        assert ((flat == cut) | (flat == wide.to(dtype))).all()
        flat.copy_(wide)
    cpu_backend(wanted, isa)(k, v, slots)
    if dtype == torch.float32:  # vLLM's compiler chooses which product it rounds
        torch.testing.assert_close(cache, wanted, rtol=0, atol=1e-6)
    else:
        assert same_bits(cache, wanted)


# The order in memory of: Layer, K or V (P), Block, token (N), Head, Dimension.
@pytest.mark.parametrize(
    "order", ["LPBNHD", "LBPNHD", "LPBHND", "LBPHND", "BLPNHD", "BHLPND", "LBHNPD"]
)
@pytest.mark.parametrize(("blocks", "heads"), [(BLOCKS, 3), (8, 8)])
@pytest.mark.parametrize("dtype", DTYPES)
def test_layouts_of_gpus(order, blocks, heads, dtype):
    """With 8 blocks, four dimensions could be that of the blocks."""
    lengths = {"L": 3, "P": 2, "B": blocks, "N": 16, "H": heads, "D": 24}
    storage = torch.randn([lengths[axis] for axis in order]).to(dtype)
    storage[storage > 2] = math.nan
    wanted = storage.clone()

    def layer(of):
        return of.permute([order.index(axis) for axis in "LPBNHD"])[1]

    shape, cache = KvShape(3, heads, 24, dtype), layer(storage)
    writer = PagedWriter.probe(cache.transpose(1, 3), indexed(*cache), shape, 16, blocks)
    assert same_bits(storage, wanted)

    k, v, positions, slots = tokens_of(shape, 16)
    cos_sin, interleaved = table(20, torch.float32), heads == 3
    writer.write(k, v, positions, slots, cos_sin, interleaved)
    indexed(*layer(wanted))(rotated(k, positions, cos_sin, interleaved), v, slots)
    rounding = torch.finfo(dtype).eps
    torch.testing.assert_close(storage, wanted, rtol=rounding, atol=1e-6, equal_nan=True)


def test_the_probe_refuses_what_strides_cannot_describe():
    shape = KvShape(1, 2, 16, torch.bfloat16)
    cache = torch.randn(2, BLOCKS, 16, 2, 16).to(shape.dtype)
    before, plain = cache.clone(), indexed(*cache)
    last_swapped = [*range(14), 15, 14]
    pairs = cache[0].view(BLOCKS, 2, 8, 16, 2).permute(0, 3, 1, 2, 4)  # as for matrix units

    def packed(k, v, slots):
        pairs[slots // 16, slots % 16] = k.view(-1, 2, 8, 2)
        cache[1, slots // 16, slots % 16] = v

    for write in (
        packed,
        lambda k, v, slots: plain(k[..., last_swapped], v, slots),
        lambda k, v, slots: plain(k, v * 2, slots),
        lambda k, v, slots: None,
    ):
        assert PagedWriter.probe(cache, write, shape, 16, BLOCKS) is None
        assert same_bits(cache, before)
    for other in (cache.to(torch.float8_e4m3fn), cache.view(torch.uint8), cache.to("meta")):
        assert PagedWriter.probe(other, plain, shape, 16, BLOCKS) is None
    assert PagedWriter.probe(cache[:, :2], plain, shape, 16, 2) is None
    assert PagedWriter.probe(cache, plain, shape, 16, BLOCKS) is not None


def test_the_probe_restores_the_cache_if_the_backend_fails():
    with torch.inference_mode():  # as vLLM allocates it
        cache = torch.randn(2, BLOCKS, 16, 2, 16)
    before = cache.clone()

    def write(k, v, slots):
        indexed(*cache)(k, v, slots)
        raise RuntimeError("of the backend")

    with pytest.raises(RuntimeError, match="of the backend"):
        PagedWriter.probe(cache, write, KvShape(1, 2, 16, torch.float32), 16, BLOCKS)
    assert same_bits(cache, before)


def test_tokens_out_of_range_are_skipped():
    storage = torch.zeros(2, 4, 4, 1, 8)
    slots = torch.tensor([-1, 6, 7, 8, 2**63 - 1, -(2**63), 0, 1, 2, 3])
    positions = torch.tensor([0, 0, 0, 0, 0, 0, -1, POSITIONS, POSITIONS - 1, 2**62])
    kv = torch.ones(10, 1, 8)
    kernels.scatter_with_rope(kv, kv, positions, slots, table(8, kv.dtype), *storage[:, 1:3])
    for plane in storage:
        assert (plane.view(16, 8).any(1).nonzero().flatten() - 4).tolist() == [2, 6, 7]


@pytest.mark.parametrize("n", [0, 1, 100, 3001])
def test_selection_equals_a_stable_sort(n):
    special = torch.tensor([math.nan, -math.nan, math.inf, -math.inf, 0.0, -0.0, 1e-45, 1, -1])
    mixed = torch.where(torch.rand(n) < 0.5, special[torch.randint(9, (n,))], torch.randn(n))
    for scores in (mixed, mixed.bfloat16(), torch.randn(n, 2)[:, 0]):
        keys = [(1, 0) if math.isnan(score) else (0, -score) for score in scores.tolist()]
        order = sorted(range(n), key=keys.__getitem__)
        for count in {min(n, 1), *(n * tenths // 10 for tenths in range(11))}:
            found = kernels.select_highest(scores, count)
            assert (found.dtype, found.tolist()) == (torch.int64, sorted(order[:count]))


@pytest.mark.parametrize("dtype", DTYPES)
@pytest.mark.parametrize("shape", [(0, 4), (5,), (9, 3, 37), (33, 8, 128)])
def test_deviation(shape, dtype):
    a, b = torch.randn(2, *shape).to(dtype)
    wanted = (a.double() - b.double()).square().unsqueeze(-1).flatten(1).sum(1).float()
    torch.testing.assert_close(kernels.deviation(a, b), wanted, rtol=1e-6, atol=0)


@pytest.mark.parametrize("dtype", DTYPES)
def test_merged_attention_equals_that_over_all_keys(dtype):
    scores, values = torch.randn(6, 3, 40).double(), torch.randn(40, 72).double()
    scores[0, :, :15] = scores[1, :, 15:] = scores[2] = -math.inf  # softmax gives NaN for these
    scores[3] += 200  # exp() overflows in float32
    scores[4, :, :15] -= 500

    def attention(keys):
        part = scores[..., keys]
        return (part.softmax(-1) @ values[keys]).to(dtype), part.logsumexp(-1).float()

    out, lse = kernels.merge_attention(*attention(slice(15)), *attention(slice(15, 40)))
    wanted_out, wanted_lse = attention(slice(40))
    torch.testing.assert_close(lse, wanted_lse)
    rounding = max(torch.finfo(dtype).eps, 1e-5)
    torch.testing.assert_close(out, wanted_out.nan_to_num(), rtol=rounding, atol=rounding)


@pytest.mark.parametrize(
    ("name", "wrong", "message"),
    [
        ("k", torch.zeros(3, 16), r"k has the shape \[3, 16\], not \[tokens, heads, head_size\]"),
        ("k", torch.zeros(3, 2, 8).double(), "k has the type torch.float64"),
        ("v", torch.zeros(4, 2, 8), r"v has the shape \[4, 2, 8\], not \[3, 2, 8\]"),
        ("v", torch.zeros(3, 2, 16)[..., :8], "v has the strides"),
        ("positions", torch.zeros(3).int(), "positions has the type torch.int32, not torch.int64"),
        ("slots", torch.zeros(3, device="meta").long(), "slots is on the device meta"),
        ("cos_sin", torch.zeros(5, 8).half(), "cos_sin has the type torch.float16"),
        ("cos_sin", torch.zeros(5, 10), "rotary_dim 10: an even number from 2 to 8"),
        ("cos_sin", torch.zeros(5, 7), "rotary_dim 7"),
        ("k_cache", torch.zeros(4, 4, 1, 8), "k_cache has the shape"),
        ("v_cache", torch.zeros(3, 4, 2, 8), "v_cache has the shape"),
    ],
)
def test_scatter_names_a_wrong_argument(name, wrong, message):
    kv, numbers, cache = torch.zeros(3, 2, 8), torch.arange(3), torch.zeros(2, 4, 4, 2, 8)
    arguments = {"k": kv, "v": kv, "positions": numbers, "slots": numbers}
    arguments |= {"cos_sin": torch.zeros(5, 8), "k_cache": cache[0], "v_cache": cache[1]}
    with pytest.raises(ValueError, match=message):
        kernels.scatter_with_rope(**arguments | {name: wrong})


def test_the_others_name_a_wrong_argument():
    x, lse = torch.zeros(4, 8), torch.zeros(4)
    for message, function, *arguments in [
        ("count 5: 0 to 4", kernels.select_highest, lse, 5),
        ("count -1", kernels.select_highest, lse, -1),
        ("scores has the shape", kernels.select_highest, x, 1),
        ("not on cpu or cuda", kernels.select_highest, lse.to("meta"), 1),
        ("b has the type", kernels.deviation, x, x.half()),
        ("b has the shape", kernels.deviation, x, x[:3]),
        ("lse_b has the shape", kernels.merge_attention, x, lse, x, lse[:3]),
        ("lse_a has the type", kernels.merge_attention, x, lse.half(), x, lse),
    ]:
        with pytest.raises(ValueError, match=message):
            function(*arguments)


def test_a_gpu_that_does_not_exist_is_unavailable():
    assert kernels.runs_on("cpu")
    assert not kernels.runs_on("cuda:99")
    job = _abi.Selection(size=8)
    with pytest.raises(terrace.Error, match="cuda:99: ") as raised:
        kernels.check(kernels.LIBRARY.terrace_select_highest(job, 99, None))
    assert raised.value.status == terrace.Status.UNAVAILABLE


def test_the_module_does_not_import_torch():
    code = "import sys, terrace.kernels; sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True, cwd=ROOT / "python")
