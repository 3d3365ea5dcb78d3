"""Stores the inputs of the layers beside the KV, and computes K and V from them (KVPR).

With multi-head attention on one rank, inputs have half the bytes of KV. A load puts them into the
first half of the blocks that will hold the KV, so it needs no other memory.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Sequence

import torch

import terrace
from terrace.engines.vllm.connector.extra_pass.batches import batch_to_save
from terrace.engines.vllm.connector.extra_pass.parts import SideParts
from terrace.engines.vllm.connector.group_cache import GroupCache, Shard
from terrace.engines.vllm.connector.metadata import Save

_STAGING_BYTES_MAX = 256 << 20  # for the inputs of one step; further blocks get none


def input_planes(kv: GroupCache, size: int) -> list[terrace.Plane]:
    """The first `size` bytes of each layer's blocks. Empty: inputs do not fit there, or are no
    smaller than KV."""
    first = {plane.layer: plane for plane in reversed(kv.layout.pool().planes)}
    fits = all(plane.block_bytes >= size for plane in first.values())
    if not fits or size * len(first) >= kv.block_bytes:
        return []
    return [dataclasses.replace(first[layer], block_bytes=size) for layer in sorted(first)]


@dataclasses.dataclass
class _KeptStep:
    """The inputs of one step, until vLLM has accepted it."""

    staging: torch.Tensor  # [layer, block, token, width]
    index_of: dict[int, int]  # in the staging, by the id of vLLM's block
    layers: int = 0  # that have written to the staging


class LayerInputs:
    def __init__(self, parts: SideParts, cache: Shard) -> None:
        """`cache`: the inputs' namespace, with input_planes() as its pool."""
        self._parts, self._side, self.cache = parts, parts.side, cache
        self.pay = False  # by the last planned load
        self._hooks = contextlib.ExitStack()
        self._kept: dict[int, _KeptStep] = {}  # by step
        self._saves: list[tuple[terrace.Operation, torch.Tensor]] = []  # each with its staging

    def project(self, table: torch.Tensor, first: int, end: int) -> None:
        """Replaces the inputs in these blocks of the table by K and V."""
        side, size = self._side, self._side.block_tokens
        rows, ids = torch.arange(first * size, end * size), side.on_device(table[first:end])
        positions, slots = side.on_device(rows), side.slots(table, rows)
        for layer, tensor in enumerate(self.cache.layout.tensors):
            blocks = tensor.as_strided((len(tensor), size * side.width), (tensor.stride(0), 1))
            side.project(layer, blocks[ids].view(len(rows), -1), positions, slots)

    def keep(self, step: int) -> None:
        """Before vLLM's step: keeps the inputs of those blocks that it computes whole."""
        side, size = self._side, self._side.block_tokens
        if (slots := side.slots_of_step()) is None:
            return
        begins = ((slots >= 0) & (slots % size == 0))[: max(0, len(slots) - size + 1)].nonzero()[
            :, 0
        ]
        whole = begins[(slots[begins[:, None] + torch.arange(size)].diff() == 1).all(1)]
        whole = whole[: _STAGING_BYTES_MAX // self.cache.spec.block_bytes]
        if not len(whole):
            return
        rows = side.on_device(whole[:, None] + torch.arange(size))
        shape = (side.shape.layers, *rows.shape, side.width)
        staging = torch.empty(shape, dtype=side.shape.dtype, device=side.device)
        ids = (slots[whole] // size).tolist()
        kept = _KeptStep(staging, {block: index for index, block in enumerate(ids)})
        self._kept[step] = kept

        def keep_layer(layer: int, inputs: torch.Tensor) -> None:
            staging[layer] = inputs[rows]
            kept.layers += 1

        self._hooks.enter_context(side.watching_inputs(keep_layer))
        side.run_step_uncompiled()

    def end_step(self) -> None:
        """After vLLM's step."""
        self._hooks.close()
        self._saves = [each for each in self._saves if not each[0].gathered]

    def save(self, step: int, saves: Sequence[Save]) -> None:
        """Saves the kept inputs of the blocks that this step saves. A block whose save is put off
        gets none, which only costs later loads some time."""
        for computed_step, kept in list(self._kept.items()):
            own = [save for save in saves if save.computed_step == computed_step]
            if own or computed_step + self._parts.steps_in_flight <= step:
                del self._kept[computed_step]
            if own and kept.layers == len(kept.staging):  # a full CUDA graph calls no hooks
                self._save_kept(kept, own)

    def _save_kept(self, kept: _KeptStep, saves: Sequence[Save]) -> None:
        staging = kept.staging
        size = self.cache.spec.block_bytes // kept.layers
        planes = [
            terrace.Plane(each.data_ptr(), size, size, len(each), layer)
            for layer, each in enumerate(staging)
        ]
        cache = dataclasses.replace(self.cache, pool=terrace.Pool(planes))
        batches = []
        for save in saves:
            blocks = zip(save.block_hashes, save.blocks.ids, strict=False)
            found = {hash_: kept.index_of[id_] for hash_, id_ in blocks if id_ in kept.index_of}
            if found:
                batches.append(batch_to_save(cache, save, list(found), list(found.values())))
        if not batches:
            return
        parts = self._parts
        with contextlib.suppress(terrace.Error):
            deadline = parts.options.store_seconds(staging.nbytes)
            operation = parts.client.save_blocks(batches, stream=parts.stream(), deadline=deadline)
            self._saves.append((operation, staging))
            parts.statistics.add("blocks_saved_as_inputs", sum(len(each.ids) for each in batches))
