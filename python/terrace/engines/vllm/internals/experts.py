"""Tells an update of experts from the moves by which vLLM balances their load.

A move gives a rank other experts. The experts that stay on the rank show whether the weights have
changed too.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import torch

from terrace.engines.core.identity.weights import checksum, checksums, named_weights


@dataclass(frozen=True)
class _Experts:
    """One weight of a layer's experts on this rank. The lists are in the order of its slots."""

    checksums: list[str]
    numbers: list[int]  # of the experts in the model. Empty: vLLM does not say them

    def have_only_moved(self, earlier: _Experts) -> bool:
        if not (self.numbers and earlier.numbers):
            return not set(earlier.checksums).isdisjoint(self.checksums)
        known = dict(zip(earlier.numbers, earlier.checksums, strict=True))
        present = zip(self.numbers, self.checksums, strict=True)
        return all(known[number] == its for number, its in present if number in known)


class ChecksumsAcrossMoves:
    """The checksums() of a model, which stay the same while its experts only move."""

    def __init__(self, model: torch.nn.Module, moving: str) -> None:
        """`moving`: the name of the modules with experts that move. Empty: none do."""
        self._model = model
        self._moving = moving
        # Both are of the last read, by the name of the weight.
        self._checksums: dict[str, str] = {}
        self._experts: dict[str, _Experts] = {}

    def read(self) -> dict[str, str]:
        """Waits for the device."""
        result = checksums(self._model)
        experts = self._read_experts() if self._moving else {}
        for name in experts.keys() & self._experts.keys():
            if experts[name].have_only_moved(self._experts[name]):
                result[name] = self._checksums[name]
        self._checksums = result
        self._experts = experts
        return result

    def _read_experts(self) -> dict[str, _Experts]:
        experts = {}
        for name, tensor in named_weights(self._model).items():
            parent, is_inside, own_name = name.partition(f".{self._moving}.")
            if not is_inside or "shared" in own_name or not tensor.dim():
                continue
            numbers = _numbers_of(self._model.get_submodule(f"{parent}.{self._moving}"))
            if not numbers or len(numbers) == len(tensor):
                experts[name] = _Experts(list(map(checksum, tensor)), numbers)
        return experts


def _numbers_of(layer: Any) -> list[int]:
    """For _Experts.numbers."""
    try:
        slots_of_each = layer.eplb_state.logical_to_physical_map.tolist()
        count = layer.moe_config.num_local_experts
        first = layer.moe_config.ep_rank * count
        in_slot = {slot: number for number, slots in enumerate(slots_of_each) for slot in slots}
        return [in_slot[slot] for slot in range(first, first + count)]
    except (AttributeError, KeyError):
        return []
