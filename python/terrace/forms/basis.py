"""The basis of the small form: the principal components of each layer's K and V.

KV is [layers, K or V, tokens, heads, head_size], with K before RoPE. A plane is the K or the V of
one layer, and its width is heads * head_size. All tensors of a basis are on the CPU.
"""

from __future__ import annotations

import hashlib
import math
import struct
from collections.abc import Iterable

import torch

from terrace.engines.core.documents.memory import KvShape
from terrace.forms import BITS, BITS_MAX, BITS_MIN

_HEADER = struct.Struct("<4sIIf")  # magic, planes, width, bits
_MAGIC = b"TPB1"
_TOKENS_PER_WIDTH = 2  # with fewer samples, the smaller components are mostly noise
_NEW_SHARE = 0.5  # the weight of the new texts in an update
_OJA_RATE, _OJA_STEPS = 4.0, 16
_TINY = 1e-20


class Damaged(ValueError):
    """Stored bytes are not what their reader expects."""


def rows_of(kv: torch.Tensor) -> torch.Tensor:
    """[planes, tokens, width] in float32."""
    return kv.flatten(0, 1).flatten(2).to("cpu", torch.float32)


def bytes_of(tensor: torch.Tensor) -> bytes:
    return bytes(tensor.cpu().contiguous().view(-1).view(torch.uint8).numpy().tobytes())


def tensor_of(data: bytes | bytearray | memoryview, dtype: torch.dtype) -> torch.Tensor:
    """A flat copy."""
    return torch.frombuffer(bytearray(data), dtype=dtype) if data else torch.empty(0, dtype=dtype)


def basis_bytes(shape: KvShape) -> int:
    planes, width = 2 * shape.layers, shape.heads * shape.head_size
    return _HEADER.size + planes * (4 + 8 * width + 2 * width * width)


def check_bits(bits: float) -> None:
    if not BITS_MIN <= bits <= BITS_MAX:
        raise ValueError(f"bits is {bits}; it must be {BITS_MIN} to {BITS_MAX}")


class Basis:
    """Never changes. It is made from its stored bytes, so all its users have the same numbers."""

    def __init__(self, data: bytes, shape: KvShape) -> None:
        """Raises Damaged."""
        planes, width = 2 * shape.layers, shape.heads * shape.head_size
        if len(data) != basis_bytes(shape):
            raise Damaged(f"a basis has {len(data)} bytes; this model needs {basis_bytes(shape)}")
        *form, bits = _HEADER.unpack_from(data)
        if form != [_MAGIC, planes, width] or not BITS_MIN <= bits <= BITS_MAX:
            raise Damaged("a basis has another format, or belongs to another model")
        self.data, self.shape, self.digest = data, shape, hashlib.sha256(data).digest()
        self.bits: float = round(bits, 4)  # for each value of a coded chunk
        end = _HEADER.size + 4 * planes * (1 + 2 * width)
        numbers = tensor_of(data[_HEADER.size : end], torch.float32)
        step, mean, variance = numbers.split([planes, planes * width, planes * width])
        self.step = step.view(planes, 1, 1)
        self.mean, self.variance = mean.view(planes, 1, width), variance.view(planes, 1, width)
        # The components are the columns.
        self.vectors = tensor_of(data[end:], torch.float16).view(planes, width, width).float()
        valid = (numbers.isfinite(), step > 0, variance >= 0, self.vectors.abs() <= 1)
        if not all(each.all() for each in valid):
            raise Damaged("a basis has numbers that are out of range")
        # IEEE rounds these operations alike on every machine, so the order is part of the format.
        self.order = (self.variance / self.step / self.step).flatten().argsort(stable=True)

    @staticmethod
    def fit(samples: Iterable[torch.Tensor], shape: KvShape, bits: float = BITS) -> Basis:
        """From the KV of some texts. ValueError: wrong bits, or too few tokens."""
        check_bits(bits)
        mean, covariance = _moments(samples, shape)
        vectors = torch.stack([torch.linalg.eigh(each.double())[1].float() for each in covariance])
        return _basis_of(shape, bits, mean, covariance, vectors.flip(-1))

    def updated(self, samples: Iterable[torch.Tensor], bits: float | None = None) -> Basis:
        """A new basis: Oja's rule turns these components towards the KV of new texts, as in OjaKV.
        The new texts weigh as much as all earlier ones together. Raises as fit() does."""
        bits = self.bits if bits is None else bits
        check_bits(bits)
        mean, new = _moments(samples, self.shape)
        old, shift = (self.vectors * self.variance) @ self.vectors.mT, mean - self.mean
        covariance = old.lerp(new, _NEW_SHARE) + _NEW_SHARE * (1 - _NEW_SHARE) * shift.mT * shift
        vectors = torch.stack(list(map(_oja, self.vectors, covariance)))
        return _basis_of(self.shape, bits, self.mean.lerp(mean, _NEW_SHARE), covariance, vectors)


def _moments(samples: Iterable[torch.Tensor], shape: KvShape) -> tuple[torch.Tensor, torch.Tensor]:
    """The mean and the covariance of each plane. Holds one sample at a time."""
    planes, width = 2 * shape.layers, shape.heads * shape.head_size
    mean, scatter = torch.zeros(planes, 1, width), torch.zeros(planes, width, width)
    count = 0
    for rows in map(rows_of, samples):
        if tokens := rows.shape[1]:
            own = rows.mean(1, keepdim=True)
            centred, shift, share = rows - own, own - mean, tokens / (count + tokens)
            scatter.baddbmm_(centred.mT, centred).baddbmm_(shift.mT, shift, alpha=count * share)
            mean += share * shift
            count += tokens
    if count < (needed := _TOKENS_PER_WIDTH * width):
        raise ValueError(f"a basis needs {needed} tokens and has {count}; give it more text")
    if not scatter.isfinite().all():
        raise ValueError("the model's KV is not finite; load it in bfloat16 or float32")
    return mean, scatter / count


def _oja(vectors: torch.Tensor, covariance: torch.Tensor) -> torch.Tensor:
    """U <- QR(U + rate * C U). The variances span orders of magnitude, so each component has a rate
    of its own."""
    for _ in range(_OJA_STEPS):
        pull = covariance @ vectors
        variance, order = (vectors * pull).sum(0).sort(descending=True)
        rate = _OJA_RATE / variance.clamp_min(1e-6 * float(variance[0]) + _TINY)
        vectors = torch.linalg.qr(vectors[:, order] + rate * pull[:, order]).Q
    return vectors


def _step_for(variance: torch.Tensor, bits: float) -> torch.Tensor:
    """The step at which Gaussian components of these variances take so many bits on average."""
    steps = (variance.sum() + _TINY).sqrt() * torch.logspace(-4, 0, 400)
    entropy = (1 + 2 * math.pi * math.e * variance / steps[:, None] ** 2).log2().mean(1) / 2
    return steps[(entropy - bits).abs().argmin()]


def _basis_of(
    shape: KvShape, bits: float, mean: torch.Tensor, covariance: torch.Tensor, vectors: torch.Tensor
) -> Basis:
    variance = (vectors * (covariance @ vectors)).sum(1).clamp_min(0)
    steps = torch.stack([_step_for(each, bits) for each in variance])
    parts = map(bytes_of, (steps, mean, variance, vectors.half()))
    return Basis(b"".join([_HEADER.pack(_MAGIC, *variance.shape, bits), *parts]), shape)
