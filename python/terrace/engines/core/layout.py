"""The blocks of an engine's KV caches as chunks of Terrace.

A KV cache group has one block table for all its layers. Block i of a group is one object for each
shard, with a plane for each layer. A plane has the bytes in the order of the engine's memory, and
that order is part of the namespace's identity.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch

import terrace
from terrace.engines.core.features import OptionError, Refusal

_RUNS_MAX = 256  # contiguous runs of bytes in one block of one layer


@dataclass(frozen=True)
class GroupLayout:
    """The cache of one KV cache group on one rank, or one shard of it."""

    tensors: list[torch.Tensor]  # one for each plane, with the block as first dimension
    plane_of: dict[str, int]  # of each layer; the last one if it has several

    @staticmethod
    def of(layers: Sequence[str], caches: Mapping[str, Any], blocks: int) -> GroupLayout:
        """Has the layers that this rank holds. Raises Refusal."""
        tensors: dict[int, torch.Tensor] = {}  # by address, because layers may share a cache
        plane_of = {}
        for name in filter(caches.__contains__, layers):
            cache = caches[name]
            for tensor in [cache] if isinstance(cache, torch.Tensor) else cache:
                if tensor.shape[0] % blocks:
                    raise Refusal(f"{name} has a cache of {list(tensor.shape)} for {blocks} blocks")
                # An attention kernel may divide a block into several smaller ones.
                tensors.setdefault(tensor.data_ptr(), tensor.unflatten(0, (blocks, -1)))
                plane_of[name] = list(tensors).index(tensor.data_ptr())
        return GroupLayout(list(tensors.values()), plane_of)

    @property
    def plane_bytes(self) -> list[int]:
        return [int(tensor[0].numel() * tensor.element_size()) for tensor in self.tensors]

    def pool(self) -> terrace.Pool:
        """Raises Refusal."""
        return terrace.Pool(
            [plane for layer, each in enumerate(self.tensors) for plane in _planes(layer, each)]
        )

    def description(self) -> dict[str, Any]:
        """Everything that decides the bytes of an object."""
        shapes = [[list(t.shape[1:]), _outermost_first(t), str(t.dtype)] for t in self.tensors]
        return {"layers": self.plane_of, "planes": shapes}

    def geometry(self, block_tokens: int) -> dict[str, Any]:
        """The fields of terrace.Fingerprint that describe an object."""
        # Not every plane divides by its tokens: the state of a Mamba layer does not.
        divides = all(size % block_tokens == 0 for size in self.plane_bytes)
        tokens = block_tokens if divides else 1
        try:
            layers = [terrace.Layer.opaque(size // tokens) for size in self.plane_bytes]
        except ValueError as error:
            raise Refusal(str(error)) from error
        return {"tokens_per_chunk": tokens, "layers": layers}


def device_name(device: torch.device, test_device: str) -> str:
    """The client's option `device` for a KV cache on this one. Raises Refusal and OptionError."""
    if device.type not in ("cpu", "cuda") or (device.type == "cuda" and torch.version.hip):
        raise Refusal(f"the KV cache is on {device}; Terrace knows CPUs and NVIDIA GPUs")
    if test_device and device.type != "cpu":
        raise OptionError(f"Terrace: test_device needs a KV cache in host memory, not on {device}")
    return test_device or ("cpu" if device.type == "cpu" else str(device))


def _outermost_first(tensor: torch.Tensor) -> list[int]:
    """The dimensions within a block that have several elements, in the order of memory."""
    dimensions = [d for d in range(1, tensor.dim()) if tensor.shape[d] > 1]
    return sorted(dimensions, key=tensor.stride, reverse=True)


def _planes(layer: int, tensor: torch.Tensor) -> list[terrace.Plane]:
    """One for each contiguous run of a block."""
    outer, run = _outermost_first(tensor), 1
    while outer and tensor.stride(outer[-1]) == run:
        run *= tensor.shape[outer.pop()]
    if tensor[0].numel() > run * _RUNS_MAX:
        raise Refusal(
            f"a block of a cache with shape {list(tensor.shape)} and strides {tensor.stride()} has "
            f"more than {_RUNS_MAX} separate parts"
        )
    steps = [range(0, tensor.shape[d] * tensor.stride(d), tensor.stride(d)) for d in outer]
    size = tensor.element_size()
    return [
        terrace.Plane(
            address=tensor.data_ptr() + sum(offsets) * size,
            stride=tensor.stride(0) * size,
            block_bytes=run * size,
            blocks=tensor.shape[0],
            layer=layer,
        )
        for offsets in itertools.product(*steps)
    ]
