"""KV that vLLM's own runner has computed, to compare other KV with. Calls wait for the device."""

from __future__ import annotations

import torch

from terrace.engines.core.features import Refusal
from terrace.engines.vllm.internals.side_pass import SidePass

# The mean difference in a layer over its mean magnitude, by the bytes of a value. Rounding differs
# between batches and with compilation, and grows over the layers. Unrelated KV has about 1.
_ERROR_MAX = {4: 1e-3, 2: 0.08, 1: 0.16}


class ReferenceKv:
    def __init__(self, side: SidePass, blocks: list[int]) -> None:
        """Copies these blocks of the cache to the host."""
        self._side, self._blocks = side, blocks
        self._layers = [side.read(layer, blocks) for layer in range(side.shape.layers)]

    def compare(self, blocks: list[int], what: str) -> None:
        """Raises Refusal unless these blocks have the same KV in every layer."""
        side = self._side
        for layer, kept in enumerate(self._layers):
            now = side.read(layer, blocks)
            if torch.equal(*(each.contiguous().view(torch.uint8) for each in (now, kept))):
                continue  # zeros or an infinity would make the quotient below NaN
            right, got = kept.float(), now.float()
            error = float((got - right).abs().mean() / right.abs().mean())
            limit = _ERROR_MAX[min(kept.itemsize, side.shape.dtype.itemsize)]
            if not error <= limit:
                raise Refusal(
                    f"{what}, the KV of {side.names[layer]} differs from that of vLLM's own pass "
                    f"by {error:.2g} of its magnitude; at most {limit:.2g}"
                )

    def put_back(self) -> None:
        for layer, kept in enumerate(self._layers):
            cache = self._side.cache(layer)
            for block, values in zip(self._blocks, kept, strict=True):
                cache[block].copy_(values.view(cache.dtype))
