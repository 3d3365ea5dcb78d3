"""Loads segments of documents into the blocks of their request, and moves them to their positions.

The chunks arrive with K before RoPE, at or behind their positions. One piece of one layer at a time
is then copied out, rotated, and written through the attention backend.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import torch

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.core.documents.memory import CHUNK_TOKENS
from terrace.engines.core.documents.repair import Steps
from terrace.engines.core.documents.segments import Segment
from terrace.engines.vllm.connector.documents.cells import Cells
from terrace.engines.vllm.connector.extra_pass.parts import SideParts
from terrace.engines.vllm.connector.extra_pass.placer import Placer

PLACING_COST = 1 / 64  # of computing a token


@dataclass(frozen=True)
class SegmentLoad:
    segment: Segment
    operation: terrace.Operation | None  # None: the client has refused it

    @property
    def is_running(self) -> bool:
        return self.operation is not None and not self.operation.done


def stop(loads: Sequence[SegmentLoad]) -> None:
    """Returns when they write to no block any more. Waits for the device, not for a node."""
    running = [load.operation for load in loads if load.operation and load.is_running]
    for operation in running:
        operation.cancel()
    for operation in running:
        operation.wait()


class DocumentLoader:
    """Tables, tokens and masks are tensors on the CPU. A mask has a flag for each position."""

    def __init__(self, parts: SideParts, cells: Mapping[int, Cells], placer: Placer) -> None:
        """`cells`: by Source.width."""
        self._parts = parts
        self._cells = cells
        self._placer = placer

    def start(self, segment: Segment, table: torch.Tensor, deadline: float) -> SegmentLoad:
        parts = self._parts
        source = segment.source
        cells = self._cells[source.width]
        assert source.found is not None
        chunks = slice(segment.chunks.start * KEY_BYTES, segment.chunks.stop * KEY_BYTES)
        keys = cells.form.keys(source.found)[chunks]
        ids = cells.ids(table, segment.slots)
        place = source.found_place
        batch = terrace.Blocks(cells.form.namespace, cells.pool, keys, ids, place=place)
        try:
            operation = parts.client.load_blocks([batch], stream=parts.stream(), deadline=deadline)
        except terrace.Error as error:
            parts.warnings.warn(str(error))
            return SegmentLoad(segment, None)
        return SegmentLoad(segment, operation)

    def bytes_of(self, segments: Sequence[Segment]) -> int:
        shapes = ((self._cells[each.source.width].form.shape, each.chunks) for each in segments)
        return sum(shape.chunk_bytes * len(chunks) for shape, chunks in shapes)

    def arrived(
        self, loads: Sequence[SegmentLoad], table: torch.Tensor, tokens: torch.Tensor
    ) -> torch.Tensor:
        """After the loads have ended: the mask of the tokens that all ranks have."""
        arrived = torch.zeros(len(tokens), dtype=torch.uint8)
        for load in loads:
            if load.operation is None:
                continue
            segment = load.segment
            result = load.operation.wait()
            self._parts.statistics.add("bytes_loaded", result.bytes)
            slots = _tensor_of(segment.token_slots)
            chunks = (slots - segment.slots.start) // (CHUNK_TOKENS * segment.source.width)
            is_verified = torch.tensor(result.codes.tolist())[chunks] == terrace.Status.OK
            positions = slice(segment.tokens.start, segment.tokens.stop)
            ids = self._cells[segment.source.width].token_ids(table, slots)
            arrived[positions] = is_verified & (ids == tokens[positions])
        return self._parts.ranks.least(arrived).bool()

    def place(
        self, segments: Sequence[Segment], table: torch.Tensor, wanted: torch.Tensor
    ) -> Steps:
        """Moves the tokens of the mask `wanted` to their positions. The other slots of the blocks
        in which the segments have arrived become zero."""
        side = self._parts.side
        slots = torch.zeros(len(wanted), dtype=torch.long)
        widths = torch.zeros_like(slots)
        for segment in segments:
            positions = slice(segment.tokens.start, segment.tokens.stop)
            slots[positions] = _tensor_of(segment.token_slots)
            widths[positions] = segment.source.width * wanted[positions]
        size = side.block_tokens
        first_used = segments[0].slots.start // size
        end = -(-segments[-1].slots.stop // size)
        firsts = range(segments[0].tokens.start // size, end, max(1, side.tokens_max // size))
        for first, last in itertools.pairwise([*firsts, end]):
            piece = widths[first * size : last * size]
            by_width = {w: (piece == w).nonzero()[:, 0] + first * size for w in self._cells}
            yield from self._parts.budget.spend(len(piece) * PLACING_COST)
            self._place_piece(by_width, slots, table, table[max(first, first_used) : last])

    def _place_piece(
        self,
        positions_by_width: Mapping[int, torch.Tensor],
        slots: torch.Tensor,
        table: torch.Tensor,
        used_blocks: torch.Tensor,
    ) -> None:
        """The backend may write a token anywhere in its block, so all tokens are read first."""
        side = self._parts.side
        origins = []
        targets = []
        for width, positions in positions_by_width.items():
            if len(positions):
                cells = self._cells[width]
                origins.append((cells, cells.locate(table, slots[positions])))
                targets.append((side.on_device(positions), side.slots(table, positions)))
        used_blocks = side.on_device(used_blocks)
        for layer in range(side.shape.layers):
            copies = [cells.read(layer, where) for cells, where in origins]
            self._cells[1].clear(layer, used_blocks)
            for kv, target in zip(copies, targets, strict=True):
                self._placer.place(layer, kv, *target)


def _tensor_of(numbers: range) -> torch.Tensor:
    return torch.arange(numbers.start, numbers.stop, numbers.step)
