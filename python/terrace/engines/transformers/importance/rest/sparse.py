"""Of a dropped row only the largest values stay, with a bitmap (MUSTAFAR, NeurIPS 2025)."""

from __future__ import annotations

import dataclasses

import torch

from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.packing import packed, unpacked
from terrace.engines.transformers.importance.rest.coded import Coded


def _bit_values(device: torch.device) -> torch.Tensor:
    return torch.tensor([128, 64, 32, 16, 8, 4, 2, 1], dtype=torch.uint8, device=device)


@dataclasses.dataclass(frozen=True)
class Sparse(Coded):
    sparsity: float = 0.7  # the share of the values of K, and of V, that become 0

    def __post_init__(self) -> None:
        if not 0 <= self.sparsity < 1:
            raise ValueError(f"sparsity is {self.sparsity}; it must be at least 0 and below 1")

    def encode(self, context: Context) -> torch.Tensor:
        return torch.stack([*map(self._encode_layer, context.kv)])

    def decode(
        self, context: Context, layer: int, codes: torch.Tensor, tokens: torch.Tensor
    ) -> torch.Tensor:
        size, dtype = context.decoder.shape.head_size, context.decoder.shape.dtype
        bitmap, values = unpacked(codes, (torch.uint8, size // 4), (dtype, 2 * self._count(size)))
        present = (bitmap[..., None] & _bit_values(codes.device)).bool().view(-1, 2, size)
        return values.new_zeros(present.shape).masked_scatter_(present, values)

    def _count(self, size: int) -> int:
        return max(1, round(size * (1 - self.sparsity)))

    def _encode_layer(self, kv: torch.Tensor) -> torch.Tensor:
        largest = kv.abs().topk(self._count(kv.shape[-1])).indices.sort().values
        present = torch.zeros_like(kv, dtype=torch.uint8).scatter_(-1, largest, 1)
        bits = present.flatten(2).unflatten(2, (-1, 8)) * _bit_values(kv.device)
        return packed(bits.sum(-1, dtype=torch.uint8), kv.gather(-1, largest).flatten(2))
