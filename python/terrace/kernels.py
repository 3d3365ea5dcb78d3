"""Kernels for an engine that reuses documents, on torch tensors of a CPU or a CUDA device.

On a CPU the calling thread does the work, without the GIL. On a GPU a function starts it on the
current stream. Tensors are contiguous unless a function says otherwise, and hold float32, float16
or bfloat16. ValueError names a wrong shape, type or device. terrace.Error with UNAVAILABLE means
that the GPU cannot run the kernels; runs_on() says so beforehand.
"""

from __future__ import annotations

import ctypes
import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from terrace import _abi
from terrace._library import LIBRARY, check
from terrace.errors import Status

if TYPE_CHECKING:
    import torch

_ON_CPU = -1
_DTYPES = {"torch.float32": 1, "torch.float16": 2, "torch.bfloat16": 3}
_FLOAT32, _INT64 = ["torch.float32"], ["torch.int64"]
_LENGTH_MAX = 2**32 - 1  # of a dimension, because C has uint32_t for most


def runs_on(device: torch.device | str) -> bool:
    """Whether the kernels run on this device. A GPU needs a library that was built with nvcc."""
    import torch

    device = torch.device(device)
    if device.type != "cuda":
        return bool(device.type == "cpu")
    if not torch.cuda.is_available() or torch.version.hip:
        return False
    ordinal = torch.cuda.current_device() if device.index is None else device.index
    return bool(LIBRARY.terrace_load_kernels(ordinal) == Status.OK)


def scatter_with_rope(  # noqa: PLR0917
    k: torch.Tensor,
    v: torch.Tensor,
    positions: torch.Tensor,
    slots: torch.Tensor,
    cos_sin: torch.Tensor,
    k_cache: torch.Tensor,
    v_cache: torch.Tensor,
    *,
    interleaved: bool = False,
) -> None:
    """Rotates K, and writes K and V of each token into its slot of a paged cache. Skips a token
    whose slot is not in the cache, or whose position is not in the table.

    k, v: [tokens, heads, head_size]; K before RoPE.
    positions, slots: int64 [tokens]. A slot is block * block_tokens + the token in the block.
    cos_sin: [positions, rotary_dim], cosines and then sines, in the type of K or float32.
    k_cache, v_cache: views [blocks, block_tokens, heads, head_size] with any strides.
    interleaved: RoPE pairs dimension 2 i with 2 i + 1, instead of i with i + rotary_dim / 2.
    """
    device, dtype = k.device, [str(k.dtype)]
    k_at = _address("k", k, ("tokens", "heads", "head_size"), list(_DTYPES), device)
    tokens, heads, head_size = k.shape
    _check("k_cache", k_cache, ("blocks", "block_tokens", heads, head_size), dtype, device)
    _check("v_cache", v_cache, k_cache.shape, dtype, device)
    table_dtypes = sorted({*dtype, *_FLOAT32})
    job = _abi.RopeScatter(
        k=k_at,
        v=_address("v", v, k.shape, dtype, device),
        positions=_address("positions", positions, (tokens,), _INT64, device),
        slots=_address("slots", slots, (tokens,), _INT64, device),
        cos_sin=_address("cos_sin", cos_sin, ("positions", "rotary_dim"), table_dtypes, device),
        k_cache=_abi.StridedPlane(k_cache.data_ptr(), *k_cache.stride()),
        v_cache=_abi.StridedPlane(v_cache.data_ptr(), *v_cache.stride()),
        tokens=tokens,
        table_positions=cos_sin.shape[0],
        heads=heads,
        head_size=head_size,
        rotary_dim=cos_sin.shape[1],
        blocks=k_cache.shape[0],
        block_tokens=k_cache.shape[1],
        dtype=_DTYPES[str(k.dtype)],
        table_dtype=_DTYPES[str(cos_sin.dtype)],
        interleaved=bool(interleaved),
    )
    _run(LIBRARY.terrace_scatter_with_rope, job, device)


def select_highest(scores: torch.Tensor, count: int) -> torch.Tensor:
    """The indexes of the `count` highest of the scores [n], ascending, as int64. Of equal scores
    the lower index wins. NaN is lower than any number. `scores` may have any stride."""
    import torch

    _check("scores", scores, ("n",), list(_DTYPES), scores.device)
    if not 0 <= count <= len(scores):
        raise ValueError(f"count {count}: 0 to {len(scores)}, the number of scores")
    scores = scores.float().contiguous()
    indexes = scores.new_empty(count, dtype=torch.int64)
    job = _abi.Selection(
        scores=scores.data_ptr(), indexes=indexes.data_ptr(), candidates=len(scores), count=count
    )
    _run(LIBRARY.terrace_select_highest, job, scores.device)
    return indexes


def deviation(a: torch.Tensor, b: torch.Tensor) -> torch.Tensor:
    """The sum of the squared differences of each token of two tensors [tokens, ...], as float32
    [tokens]. It is the score by which CacheBlend selects tokens."""
    import torch

    job = _abi.Deviation(
        a=_address("a", a, ("tokens", *a.shape[1:]), list(_DTYPES), a.device),
        b=_address("b", b, a.shape, [str(a.dtype)], a.device),
        tokens=len(a),
        width=math.prod(a.shape[1:]),
        dtype=_DTYPES[str(a.dtype)],
    )
    scores = a.new_empty(len(a), dtype=torch.float32)
    job.scores = scores.data_ptr()
    _run(LIBRARY.terrace_score_deviation, job, a.device)
    return scores


def merge_attention(
    out_a: torch.Tensor, lse_a: torch.Tensor, out_b: torch.Tensor, lse_b: torch.Tensor
) -> tuple[torch.Tensor, torch.Tensor]:
    """Merges the attention over two disjoint sets of keys into that over their union. Returns its
    output [..., head_size] and its log-sum-exp, float32 [...]; the parts have the same shapes.

    A part whose log-sum-exp is infinite is empty, and its output may hold anything. Two empty parts
    give zeros and -inf."""
    device, rows = out_a.device, out_a.shape[:-1]
    job = _abi.AttentionMerge(
        out_a=_address("out_a", out_a, (*rows, "head_size"), list(_DTYPES), device),
        lse_a=_address("lse_a", lse_a, rows, _FLOAT32, device),
        out_b=_address("out_b", out_b, out_a.shape, [str(out_a.dtype)], device),
        lse_b=_address("lse_b", lse_b, rows, _FLOAT32, device),
        rows=math.prod(rows),
        head_size=out_a.shape[-1],
        dtype=_DTYPES[str(out_a.dtype)],
    )
    out, lse = out_a.new_empty(out_a.shape), lse_a.new_empty(rows)
    job.out, job.lse = out.data_ptr(), lse.data_ptr()
    _run(LIBRARY.terrace_merge_attention, job, device)
    return out, lse


def _check(
    name: str,
    tensor: torch.Tensor,
    shape: Sequence[int | str],
    dtypes: Sequence[str],
    device: torch.device,
) -> None:
    """A name in `shape` stands for any length."""
    found = tensor.shape
    if len(found) != len(shape) or any(
        not isinstance(wanted, str) and length != wanted
        for length, wanted in zip(found, shape, strict=True)
    ):
        raise ValueError(f"{name} has the shape {list(found)}, not [{', '.join(map(str, shape))}]")
    if max(found, default=0) > _LENGTH_MAX:
        raise ValueError(f"{name} has the shape {list(found)}: at most {_LENGTH_MAX} a dimension")
    if str(tensor.dtype) not in dtypes:
        raise ValueError(f"{name} has the type {tensor.dtype}, not {' or '.join(dtypes)}")
    if tensor.device != device:
        raise ValueError(f"{name} is on the device {tensor.device}, not on {device} as the others")
    if device.type not in ("cpu", "cuda"):
        raise ValueError(f"{name} is on the device {device}, not on cpu or cuda")


def _address(
    name: str,
    tensor: torch.Tensor,
    shape: Sequence[int | str],
    dtypes: Sequence[str],
    device: torch.device,
) -> int:
    _check(name, tensor, shape, dtypes, device)
    if not tensor.is_contiguous():
        raise ValueError(f"{name} has the strides {list(tensor.stride())}: call contiguous()")
    return int(tensor.data_ptr())


def _run(function: Any, job: ctypes.Structure, device: torch.device) -> None:
    import torch

    job.size = ctypes.sizeof(job)
    if device.type == "cpu":
        code = function(job, _ON_CPU, None)
    else:
        code = function(job, device.index, torch.cuda.current_stream(device).cuda_stream)
    if code == Status.INVALID_ARGUMENT:
        raise ValueError(LIBRARY.terrace_last_error().decode())
    check(code)
