"""The codec of the small form. docs/reference/formats-pca.md has the bytes.

KV is [layers, K or V, tokens, heads, head_size], with K before RoPE. The codec runs on the CPU.
"""

from __future__ import annotations

import struct
import zlib

import torch

from terrace.forms.basis import Basis, Damaged, bytes_of, rows_of, tensor_of

_HEADER = struct.Struct("<4sI32s")  # magic, tokens, digest of the basis
_MAGIC = b"TPC1"
_SCALE = struct.Struct("<f")
# KV that the basis does not fit takes more bytes, rather than an error without a bound.
_SCALE_MIN, _SCALE_MAX = 0.25, 4.0
_ESCAPE = 255
_LEVEL_MAX = 1 << 24  # float32 holds every whole number up to here
_TRIES = 6
_SLACK = 0.06  # bits that a chunk may leave unused
_BITS_PER_DOUBLING = 0.9  # of the step; less than 1, because small components round to 0 already


def bytes_max(basis: Basis, tokens: int) -> int:
    """No chunk of so many tokens is longer."""
    return 1024 + 6 * tokens * len(basis.order)


def encode(basis: Basis, kv: torch.Tensor) -> bytes:
    """One chunk. The encoder scales the steps of the basis until the chunk takes at most basis.bits
    for each value. ValueError: a value is not finite, or too large."""
    tokens = kv.shape[2]
    components = (rows_of(kv) - basis.mean) @ basis.vectors / basis.step
    # Components of similar variance are neighbours, so each Huffman table fits its symbols.
    ordered = components.mT.reshape(-1, tokens)[basis.order].flatten()
    if not ordered.abs().max() < _LEVEL_MAX * _SCALE_MIN:
        raise ValueError("the small form cannot hold KV that is infinite or far from its basis")
    scale, fitting = 1.0, []
    for _ in range(_TRIES):
        stream = _stream(ordered, scale)
        excess = 8 * (_HEADER.size + len(stream)) / len(ordered) - basis.bits
        if excess <= 0:
            fitting.append(stream)
        wanted = scale * 2 ** ((excess + _SLACK / 2) / _BITS_PER_DOUBLING)
        scale, tried = min(max(wanted, _SCALE_MIN), _SCALE_MAX), scale
        if -_SLACK <= excess <= 0 or scale == tried:
            break
    return _HEADER.pack(_MAGIC, tokens, basis.digest) + max(fitting, key=len, default=stream)


def _stream(components: torch.Tensor, scale: float) -> bytes:
    levels = (components / scale).round_().int()
    zigzag = (levels << 1) ^ (levels >> 31)
    symbols, large = zigzag.clamp_max(_ESCAPE).byte(), levels[zigzag >= _ESCAPE]
    coder = zlib.compressobj(1, memLevel=8, strategy=zlib.Z_HUFFMAN_ONLY)
    return coder.compress(_SCALE.pack(scale) + bytes_of(symbols) + bytes_of(large)) + coder.flush()


def decode(basis: Basis, chunk: bytes | bytearray | memoryview, tokens: int) -> torch.Tensor:
    """The KV of a chunk that must have so many tokens. The arguments bound the memory, whatever the
    chunk says. Raises Damaged."""
    if bytes(chunk[: _HEADER.size]) != _HEADER.pack(_MAGIC, tokens, basis.digest):
        raise Damaged(f"it is not a chunk of {tokens} tokens for basis {basis.digest.hex()[:16]}")
    count, decoder = tokens * len(basis.order), zlib.decompressobj()
    try:
        data = decoder.decompress(chunk[_HEADER.size :], _SCALE.size + 5 * count + 1)
    except zlib.error as error:
        raise Damaged(f"its stream is damaged: {error}") from error
    end = _SCALE.size + count
    large = data.count(_ESCAPE, _SCALE.size, end)
    if not decoder.eof or decoder.unused_data or len(data) != end + 4 * large:
        raise Damaged(f"its stream does not end after {count} values")
    (scale,) = _SCALE.unpack_from(data)
    if not _SCALE_MIN <= scale <= _SCALE_MAX:
        raise Damaged(f"its scale is {scale}; it must be {_SCALE_MIN} to {_SCALE_MAX}")
    symbols = tensor_of(data[_SCALE.size : end], torch.uint8).int()
    levels = (symbols >> 1) ^ -(symbols & 1)
    levels[symbols == _ESCAPE] = tensor_of(data[end:], torch.int32)
    components = torch.empty(len(basis.order), tokens)
    components[basis.order] = levels.view(-1, tokens).float()
    scaled = components.view(len(basis.step), -1, tokens).mT * (basis.step * scale)
    shape = basis.shape
    kv = torch.baddbmm(basis.mean, scaled, basis.vectors.mT).to(shape.dtype)
    if not kv.isfinite().all():
        raise Damaged(f"its values do not fit {shape.dtype}")
    return kv.view(shape.layers, 2, tokens, shape.heads, shape.head_size)
