"""Uses blocks of vLLM's cache as plain memory, in which the chunks of documents arrive.

core/documents/segments.py explains slots and cells. Tables and slots are tensors on the CPU.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch

import terrace
from terrace.engines.core.documents.segments import cell_tokens
from terrace.engines.core.features import Refusal
from terrace.engines.vllm.connector.documents.stored_form import StoredForm
from terrace.engines.vllm.internals.side_pass import SidePass

_WORD = torch.int32  # in which cells are copied, and the type of a token id


@dataclass(frozen=True)
class Rows:
    """Where some tokens have arrived. The tensors are on the device."""

    blocks: torch.Tensor  # of each cell
    cells: torch.Tensor  # the number of each cell within its block
    rows: torch.Tensor  # of each token, among the tokens of those cells


class Cells:
    """For the documents of one form."""

    def __init__(self, side: SidePass, form: StoredForm) -> None:
        """Raises Refusal."""
        self._side = side
        self.form = form
        self._tokens = cell_tokens(side.block_tokens, form.width)
        self._slots = self._tokens * form.width
        self._per_block = side.block_tokens // self._slots
        try:
            self._words = [self._words_of(side.cache(i)) for i in range(form.shape.layers)]
        except RuntimeError as error:
            raise Refusal(f"the blocks of the cache cannot be divided: {error}") from error
        first = self._words[0]
        stride = first.stride(0) if self._per_block == 1 else first.shape[-1]
        if side.block_tokens % form.width or first.stride(0) % stride:
            raise Refusal("the blocks of the cache cannot be divided into equal cells")
        if any(words.stride() != first.stride() for words in self._words):
            raise Refusal("the layers of the cache have different layouts")
        self._ids_per_block = first.stride(0) // stride
        count = (len(first) - 1) * self._ids_per_block + self._per_block
        self._token_ids = torch.empty((count, self._tokens), dtype=_WORD, device=side.device)
        self.pool = terrace.Pool(self._planes(stride * _WORD.itemsize, count))

    def _words_of(self, cache: torch.Tensor) -> torch.Tensor:
        """[blocks, contiguous parts of a block, K or V, cells, words]"""
        by_stride = sorted(range(1, cache.dim()), key=cache.stride, reverse=True)
        contiguous = 1
        for dimension in reversed(by_stride):
            if cache.shape[dimension] > 1 and cache.stride(dimension) != contiguous:
                break
            contiguous *= cache.shape[dimension]
        parts = cache.permute(0, *by_stride).view(len(cache), -1, contiguous)
        return parts.view(_WORD).unflatten(2, (2, self._per_block, -1))

    def _planes(self, stride: int, count: int) -> list[terrace.Plane]:
        planes = [
            terrace.Plane(part[v, 0].data_ptr(), stride, part[v, 0].nbytes, count, layer, bool(v))
            for layer, words in enumerate(self._words)
            for v in range(2)
            for part in words[0]
        ]
        size = self._token_ids[0].nbytes
        ids = terrace.Plane(self._token_ids.data_ptr(), size, size, count, len(self._words))
        return [*planes, ids]

    def ids(self, table: torch.Tensor, slots: range) -> list[int]:
        """The blocks of `pool` that are these slots."""
        firsts = torch.arange(slots.start, slots.stop, self._slots)
        ids: list[int] = self._ids_of(table, firsts).tolist()
        return ids

    def _ids_of(self, table: torch.Tensor, slots: torch.Tensor) -> torch.Tensor:
        size = self._side.block_tokens
        return table[slots // size] * self._ids_per_block + slots % size // self._slots

    def token_ids(self, table: torch.Tensor, slots: torch.Tensor) -> torch.Tensor:
        """Of the tokens that have arrived in these slots, on the CPU. Waits for the device."""
        rows = self._ids_of(table, slots) * self._tokens + slots % self._slots // self.form.width
        return self._token_ids.view(-1)[self._side.on_device(rows)].cpu()

    def locate(self, table: torch.Tensor, slots: torch.Tensor) -> Rows:
        """`slots` are ascending."""
        cells, numbers = (slots // self._slots).unique_consecutive(return_inverse=True)
        rows = numbers * self._tokens + slots % self._slots // self.form.width
        blocks = table[cells // self._per_block]
        return Rows(*map(self._side.on_device, (blocks, cells % self._per_block, rows)))

    def read(self, layer: int, where: Rows) -> list[torch.Tensor]:
        """Copies of K before RoPE and of V, in the model's type."""
        shape = self.form.shape
        words = self._words[layer][where.blocks, :, :, where.cells]  # [cells, parts, K or V, words]
        row_words = shape.heads * shape.head_size * shape.dtype.itemsize // _WORD.itemsize
        words = words.movedim(2, 0).reshape(2, -1, row_words).index_select(1, where.rows)
        return self.form.decode(layer, words.view(shape.dtype).unflatten(2, (shape.heads, -1)))

    def clear(self, layer: int, blocks: torch.Tensor) -> None:
        """Bytes of another type could be NaN, which some kernels spread from masked slots."""
        self._words[layer].index_fill_(0, blocks, 0)
