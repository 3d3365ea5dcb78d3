"""The arguments for a coded namespace, which can store a chunk as a hot and a cold part."""

from __future__ import annotations

import ctypes
import struct
from array import array
from collections.abc import Sequence
from dataclasses import dataclass

from terrace import _abi, _library
from terrace.batching import count_keys
from terrace.identity import DTYPES

FORMS = ("exact", "hot", "auto")  # KvForm in client/hot_cold.h
KV_FORMS = ("plain", *FORMS)  # the values of an adapter's option kv_form
CODED_DTYPES = {"torch.bfloat16": "bf16", "torch.float16": "f16"}  # CodedPlane.dtype by str(dtype)


@dataclass(frozen=True)
class CodedPlane:
    """K or V of some heads within the bytes of a chunk. It must lie within one block of one Plane
    of the pool. The latent of MLA is K with one head."""

    offset: int  # bytes
    shape: tuple[int, int, int]  # tokens, heads, head size
    strides: tuple[int, int, int]  # of these, in values
    keys: bool  # K; else V
    dtype: str = "bf16"  # or "f16" or "fp8_e4m3"
    # Its place in the Scores of a chunk. K and V of a head have the same.
    first_head: int = 0
    first_token: int = 0

    def pack(self) -> bytes:
        dtype = _library.number_of("dtype", self.dtype, DTYPES) + 1
        place = (self.first_head, self.first_token)
        try:
            return _abi.CODED_PLANE.pack(
                self.offset, *self.shape, *self.strides, self.keys, dtype, *place
            )
        except struct.error as error:
            raise ValueError(f"{self}: {error}") from error


@dataclass(frozen=True)
class Scores:
    """How important the KV of a save is; higher is more. In each chunk, the more important half
    gets one hot bit more, and the other half one less."""

    values: Sequence[float]  # flat: [key][head][token]
    heads: int = 1  # 1, or the KV heads of all layers, layer after layer
    tokens: int = 1  # 1, or the tokens of a chunk


def cold_keys(keys: bytes) -> bytes:
    """The keys of the chunks' cold parts, for erase() or prefetch()."""
    cold = ctypes.create_string_buffer(len(keys))
    _library.LIBRARY.terrace_cold_keys(keys, count_keys(keys), cold)
    return cold.raw


def pack_coding(
    form: str, exact_ends: tuple[int, int], scores: Scores | None, keys: int
) -> _abi.Coding:
    """A terrace_coding that keeps alive what it points to."""
    if not all(0 <= count < 1 << 32 for count in exact_ends):
        raise ValueError(f"exact_ends is {exact_ends}; each must be from 0 to 2**32 - 1")
    number = _library.number_of("form", form, FORMS)
    coding = _abi.Coding(ctypes.sizeof(_abi.Coding), number, *exact_ends)
    if scores is not None:
        coding.keep = values = array("f", scores.values)
        if (
            min(scores.heads, scores.tokens) < 1
            or len(values) != keys * scores.heads * scores.tokens
        ):
            raise ValueError(
                f"{len(values)} scores for {keys} keys, {scores.heads} heads and "
                f"{scores.tokens} tokens"
            )
        coding.score_heads, coding.score_tokens = scores.heads, scores.tokens
        coding.scores = values.buffer_info()[0]
    return coding
