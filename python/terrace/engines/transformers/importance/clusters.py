"""k-means over the keys of each head."""

from __future__ import annotations

import torch

_ROUNDS = 6


def sums_of(values: torch.Tensor, clusters: torch.Tensor, count: int) -> torch.Tensor:
    """[heads, count, size + 1] in float32: the sum of each cluster's values, then their number.
    `values` are [heads, tokens, size], and `clusters` [heads, tokens]."""
    counted = torch.nn.functional.pad(values.float(), (0, 1), value=1)
    sums = counted.new_zeros(len(values), count, counted.shape[2])
    return sums.scatter_add_(1, clusters[..., None].expand_as(counted), counted)


def means_of(sums: torch.Tensor) -> torch.Tensor:
    return sums[..., :-1] / sums[..., -1:].clamp(min=1)


def clusters_of(keys: torch.Tensor, count: int) -> torch.Tensor:
    """The cluster of each of the keys, [heads, tokens, size]. Equal keys give an equal result."""
    keys = keys.float()
    centres = keys[:, torch.linspace(0, keys.shape[1] - 1, count).long()]
    for _ in range(_ROUNDS):
        near = [
            (k @ c.T - c.square().sum(1) / 2).argmax(1) for k, c in zip(keys, centres, strict=True)
        ]
        clusters = torch.stack(near)
        sums = sums_of(keys, clusters, count)
        centres = torch.where(sums[..., -1:] > 0, means_of(sums), centres)
    return clusters
