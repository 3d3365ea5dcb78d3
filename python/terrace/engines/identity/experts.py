"""Tells an update of experts from the moves by which an engine balances their load.

A move gives a rank other experts, but in some layer the rank keeps one. Training changes them all.
An update of only some experts therefore looks like a move.
"""

from __future__ import annotations

import collections
import re

import torch

from terrace.engines.identity.weights import checksum, checksums, named_weights


class ChecksumsAcrossMoves:
    """The checksums() of a model, which stay the same while its experts only move."""

    def __init__(self, model: torch.nn.Module, moving: str) -> None:
        """`moving`: the name of the modules with experts that move. Empty: none do."""
        self._model = model
        self._moving = moving
        self._checksums: dict[str, str] = {}  # the last result
        self._experts: dict[str, set[str]] = {}  # at the last read: their checksums, by kind

    def read(self) -> dict[str, str]:
        """Waits for the device."""
        movable = {
            name: tensor
            for name, tensor in named_weights(self._model).items()
            if self._moving in name.split(".") and "shared" not in name and tensor.dim()
        }
        experts = collections.defaultdict[str, set[str]](set)
        for name, tensor in movable.items():
            experts[_kind_of(name)].update(map(checksum, tensor))
        kept = {kind for kind, earlier in self._experts.items() if earlier & experts[kind]}
        result = checksums(self._model)
        for name in movable.keys() & self._checksums.keys():
            if _kind_of(name) in kept:
                result[name] = self._checksums[name]
        self._checksums = result
        self._experts = experts
        return result


def _kind_of(name: str) -> str:
    """The name of a weight without the number of its layer."""
    return re.sub(r"\b\d+\b", "", name)
