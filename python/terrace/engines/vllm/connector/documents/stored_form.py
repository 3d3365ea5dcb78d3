"""The type in which a namespace holds the KV of documents."""

from __future__ import annotations

import dataclasses

import torch

import terrace
from terrace.engines.core.documents.memory import KvShape
from terrace.engines.vllm.internals.side_pass import SidePass


def shapes_of(side: SidePass) -> list[KvShape]:
    """Documents have the type of the engine's cache. Earlier releases stored them in that of the
    model, so that shape follows if it differs."""
    if side.value_type.itemsize >= side.shape.dtype.itemsize:
        return [side.shape]
    return [dataclasses.replace(side.shape, dtype=side.value_type), side.shape]


class StoredForm:
    """K and V are [tokens, heads, head size]. K is before RoPE."""

    def __init__(
        self, side: SidePass, shape: KvShape, namespace: terrace.Documents, shard: int
    ) -> None:
        """`shape`: one of shapes_of()."""
        self._side = side
        self.shape = shape
        self.namespace = namespace
        self._shard = shard
        self.width: int = shape.dtype.itemsize // side.value_type.itemsize  # as in Source
        self.is_rounded = shape.dtype != side.shape.dtype  # once more than in a full prefill

    def keys(self, name: terrace.DocumentId) -> bytes:
        """Of all its chunks on this rank."""
        return self.namespace.keys(name, self._shard)

    def encode(self, layer: int, plane: int, values: torch.Tensor) -> torch.Tensor:
        """With the scale of the engine's cache. An infinity becomes NaN, which stops a save."""
        if not self.is_rounded:
            return values
        most = torch.finfo(self.shape.dtype).max
        scaled = (values.float() / self._side.scales(layer)[plane]).clamp(-most, most)
        return torch.where(values.isfinite(), scaled, torch.nan).to(self.shape.dtype)

    def decode(self, layer: int, kv: torch.Tensor) -> list[torch.Tensor]:
        """Takes K and V as they are stored. Returns them in the model's type."""
        if not self.is_rounded:
            return list(kv)
        planes = zip(kv.to(self._side.shape.dtype), self._side.scales(layer), strict=True)
        return [values * scale for values, scale in planes]
