"""What two engines must have in common to exchange KV."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from dataclasses import dataclass, field

from terrace import _abi, _library

DTYPES = ("f32", "f16", "bf16", "fp8_e4m3", "fp8_e5m2", "int8")
ATTENTIONS = ("mha", "gqa", "mla", "sliding_window")
_WIDTH_MAX = 0xFFFF


@dataclass(frozen=True)
class Layer:
    """The KV of one layer."""

    kv_heads: int
    head_dim: int
    dtype: str = "bf16"  # one of DTYPES
    attention: str = "gqa"  # one of ATTENTIONS
    v_head_dim: int = 0  # 0: as head_dim
    window_tokens: int = 0
    alias_of: int = -1  # an earlier layer whose KV this one shares
    joined: bool = False  # K and V of a block are one plane, as in vLLM

    @staticmethod
    def opaque(bytes_per_token: int) -> Layer:
        """A plane of which only the size is known."""
        for dtype, size in (("int8", 1), ("f16", 2), ("f32", 4)):
            if bytes_per_token % size == 0 and 0 < bytes_per_token // size <= _WIDTH_MAX:
                return Layer(1, bytes_per_token // size, dtype, "mla")
        for heads in range(2, _WIDTH_MAX + 1):  # such as the state of a Mamba layer
            if bytes_per_token % heads == 0 and 0 < bytes_per_token // heads <= _WIDTH_MAX:
                return Layer(heads, bytes_per_token // heads, "int8", "mla")
        raise ValueError(f"a plane of {bytes_per_token} bytes per token: use raw objects")


@dataclass(frozen=True)
class Fingerprint:
    """A node refuses a namespace whose fingerprint differs, and names the field.

    Engines that differ only in a field that both leave empty share KV, which gives wrong answers.
    """

    model_id: str = ""
    model_revision: str = ""
    weights_digest: str = ""
    tokenizer_digest: str = ""
    engine_layout: str = ""  # how the engine orders the bytes of a plane
    block_hash: str = ""  # algorithm and seed of the engine's own block hash
    quantization: str = ""
    tensor_parallel: int = 1
    pipeline_parallel: int = 1
    context_parallel: int = 1
    groups: int = 1
    tokens_per_chunk: int = 0
    layers: Sequence[Layer] = field(default=())  # empty: raw objects, of any size

    def to_c(self) -> tuple[_abi.Fingerprint, bytes]:
        """The C structure, and the bytes that must live as long."""
        layers = b"".join(
            _abi.LAYER.pack(
                layer.kv_heads,
                layer.head_dim,
                layer.v_head_dim,
                _library.number_of("dtype", layer.dtype, DTYPES) + 1,
                _library.number_of("attention", layer.attention, ATTENTIONS) + 1,
                layer.window_tokens,
                layer.alias_of,
                layer.joined,
            )
            for layer in self.layers
        )
        texts = {
            name: getattr(self, name).encode()
            for name in (
                "model_id", "model_revision", "weights_digest", "tokenizer_digest",
                "engine_layout", "block_hash", "quantization",
            )
        }  # fmt: skip
        return (
            _abi.Fingerprint(
                size=ctypes.sizeof(_abi.Fingerprint),
                tensor_parallel=self.tensor_parallel,
                pipeline_parallel=self.pipeline_parallel,
                context_parallel=self.context_parallel,
                groups=self.groups,
                tokens_per_chunk=self.tokens_per_chunk,
                layer_count=len(self.layers),
                layers=layers,
                **texts,
            ),
            layers,
        )
