"""Tensors as bytes."""

from __future__ import annotations

import hashlib

import torch

from terrace.forms.basis import bytes_of


def packed(*parts: torch.Tensor) -> torch.Tensor:
    """Rows of bytes, each with the last dimension of all parts."""
    return torch.cat([part.contiguous().view(torch.uint8) for part in parts], -1)


def unpacked(rows: torch.Tensor, *parts: tuple[torch.dtype, int]) -> list[torch.Tensor]:
    """Undoes packed(), given the type and the number of values of each part."""
    pieces = rows.split([dtype.itemsize * count for dtype, count in parts], -1)
    copies = (piece.clone(memory_format=torch.contiguous_format) for piece in pieces)
    return [copy.view(dtype) for copy, (dtype, _) in zip(copies, parts, strict=True)]


def tensor_digest(*tensors: torch.Tensor) -> str:
    """For the repr() of a plug-in that holds tensors."""
    digest = hashlib.sha256()
    for tensor in tensors:
        digest.update(f"{tensor.dtype} {list(tensor.shape)}".encode() + bytes_of(tensor))
    return digest.hexdigest()
