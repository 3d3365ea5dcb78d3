"""Stores the inputs of the layers beside the KV, and computes K and V from them (KVPR).

With multi-head attention on one rank, inputs have half the bytes of KV. A load puts them into the
first half of the blocks that will hold the KV, so it needs no other memory.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable

import torch

import terrace
from terrace.engines.vllm_connector.extra_pass.batches import batch_to_save
from terrace.engines.vllm_connector.extra_pass.parts import SideParts
from terrace.engines.vllm_connector.group_cache import GroupCache, Shard
from terrace.engines.vllm_connector.metadata import Save

_STAGING_BYTES_MAX = 256 << 20  # for the inputs of one step; further blocks get none


def input_planes(kv: GroupCache, size: int) -> list[terrace.Plane]:
    """The first `size` bytes of each layer's blocks. Empty: inputs do not fit there, or are no
    smaller than KV."""
    first = {plane.layer: plane for plane in reversed(kv.layout.pool().planes)}
    fits = all(plane.block_bytes >= size for plane in first.values())
    if not fits or size * len(first) >= kv.block_bytes:
        return []
    return [dataclasses.replace(first[layer], block_bytes=size) for layer in sorted(first)]


class LayerInputs:
    def __init__(self, parts: SideParts, cache: Shard) -> None:
        """`cache`: the inputs' namespace, with input_planes() as its pool."""
        self._parts, self._side, self.cache = parts, parts.side, cache
        self.pay = False  # by the last planned load
        self._hooks = contextlib.ExitStack()
        self._kept: list[
            tuple[Save, list[bytes], range]
        ] = []  # with hashes, and blocks of _staging
        self._staging: torch.Tensor | None = None
        self._layers_kept = 0
        self._saves: list[tuple[terrace.Operation, torch.Tensor]] = []  # each with its staging

    def project(self, table: torch.Tensor, first: int, end: int) -> None:
        """Replaces the inputs in these blocks of the table by K and V."""
        side, size = self._side, self._side.block_tokens
        rows, ids = torch.arange(first * size, end * size), side.on_device(table[first:end])
        positions, slots = side.on_device(rows), side.slots(table, rows)
        for layer, tensor in enumerate(self.cache.layout.tensors):
            blocks = tensor.as_strided((len(tensor), size * side.width), (tensor.stride(0), 1))
            side.project(layer, blocks[ids].view(len(rows), -1), positions, slots)

    def keep(self, saves: list[Save]) -> None:
        """Before vLLM's step: keeps the inputs of those blocks that it computes whole and saves."""
        side, size = self._side, self._side.block_tokens
        if (slots := side.slots_of_step()) is None:
            return
        begins = ((slots >= 0) & (slots % size == 0))[: max(0, len(slots) - size + 1)].nonzero()[
            :, 0
        ]
        whole = begins[(slots[begins[:, None] + torch.arange(size)].diff() == 1).all(1)]
        row_of = dict(zip((slots[whole] // size).tolist(), whole.tolist(), strict=True))
        rows: list[int] = []
        for save in saves:
            blocks = zip(save.block_hashes, save.blocks.ids, strict=False)
            wanted = [pair for pair in blocks if pair[1] in row_of]
            wanted = wanted[: _STAGING_BYTES_MAX // self.cache.spec.block_bytes - len(rows)]
            if wanted:
                ids = range(len(rows), len(rows) + len(wanted))
                self._kept.append((save, [hash_ for hash_, _ in wanted], ids))
                rows += [row_of[block] for _, block in wanted]
        if rows:
            self._hooks.enter_context(side.watching_inputs(self._keeper(rows)))
            side.run_step_uncompiled()

    def _keeper(self, first_rows: list[int]) -> Callable[[int, torch.Tensor], None]:
        side = self._side
        rows = side.on_device(torch.tensor(first_rows)[:, None] + torch.arange(side.block_tokens))
        size = (side.shape.layers, *rows.shape, side.width)
        staging = self._staging = torch.empty(size, dtype=side.shape.dtype, device=side.device)

        def keep(layer: int, inputs: torch.Tensor) -> None:
            staging[layer] = inputs[rows]
            self._layers_kept += 1

        return keep

    def save_kept(self) -> None:
        """After vLLM's step. A save that fails only costs later loads some time."""
        self._hooks.close()
        self._saves = [each for each in self._saves if not each[0].gathered]
        kept, staging, layers = self._kept, self._staging, self._layers_kept
        self._kept, self._staging, self._layers_kept = [], None, 0
        if staging is None or layers != len(staging):  # a full CUDA graph calls no hooks
            return
        size = self.cache.spec.block_bytes // layers
        planes = [
            terrace.Plane(each.data_ptr(), size, size, len(each), layer)
            for layer, each in enumerate(staging)
        ]
        cache = dataclasses.replace(self.cache, pool=terrace.Pool(planes))
        batches = [batch_to_save(cache, *each) for each in kept]
        parts = self._parts
        with contextlib.suppress(terrace.Error):
            deadline = parts.options.store_seconds(staging.nbytes)
            operation = parts.client.save_blocks(batches, stream=parts.stream(), deadline=deadline)
            self._saves.append((operation, staging))
            parts.statistics.add("blocks_saved_as_inputs", staging.shape[1])
