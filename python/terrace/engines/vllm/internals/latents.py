"""Presents the latent of MLA as K and V of one head, so that documents need no second format.

A latent consists of the compressed KV and, at its end, the short key that RoPE rotates. V is the
first half of the latent, and K the second.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch

from terrace.engines.core.documents.repair import Queries
from terrace.engines.core.features import Refusal
from terrace.engines.vllm.internals.attention import OwnAttention


def latents_of(k: torch.Tensor, v: torch.Tensor) -> torch.Tensor:
    return torch.cat([v, k], -1)


def latent_refusals(module: Any) -> dict[str, bool]:
    """For an attention layer with MLA: what side passes lack, and whether the layer needs it."""
    return {
        "sparse attention": getattr(module, "use_sparse", False),
        "this backend for MLA, which packs its weights": not hasattr(module, "W_UK_T"),
    }


class LatentAttention(OwnAttention):
    def __init__(self, module: Any, layer: Any) -> None:
        """`layer`: the attention layer within `module`."""
        super().__init__(module)
        self._layer = layer

    def inputs(
        self, arguments: Sequence[torch.Tensor], plain_k: torch.Tensor | None, head_size: int
    ) -> tuple[Queries, torch.Tensor, torch.Tensor, torch.Tensor]:
        q, compressed, rotated = arguments[:3]
        v, rest = compressed[:, None].tensor_split([head_size], -1)
        k = torch.cat([rest, rotated], -1)
        plain = k if plain_k is None else torch.cat([rest, plain_k], -1)
        return lambda rows: self._absorbed(q[rows]), k, v, plain

    def _absorbed(self, q: torch.Tensor) -> torch.Tensor:
        """Queries whose products with the latents are the logits."""
        content, rotated = q.tensor_split([self._layer.qk_nope_head_dim], -1)
        absorbed = torch.einsum("thp,hpl->thl", content, self._layer.W_UK_T.to(q.dtype))
        return torch.cat([absorbed, rotated], -1)

    def rotated(self, k: torch.Tensor, positions: torch.Tensor) -> torch.Tensor:
        if self.rope is None:
            raise Refusal("a layer has no RoPE, so its K cannot be moved")
        rest, key = k.tensor_split([-self._layer.qk_rope_head_dim], -1)
        key = key.clone(memory_format=torch.contiguous_format)  # RoPE may work in place
        return torch.cat([rest, self.rope(positions, torch.zeros_like(key), key)[1]], -1)
