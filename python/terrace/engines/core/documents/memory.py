"""Document chunks in the memory of an engine, on their way to or from the nodes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import torch

import terrace

CHUNK_TOKENS = 32  # the last chunk of a document is padded, so larger ones would waste more
_DTYPES = {
    "torch.float32": "f32",
    "torch.float16": "f16",
    "torch.bfloat16": "bf16",
    "torch.float8_e4m3fn": "fp8_e4m3",
    "torch.float8_e5m2": "fp8_e5m2",
}


def chunks_of(tokens: int) -> int:
    return -(-tokens // CHUNK_TOKENS)


@dataclass(frozen=True)
class KvShape:
    """The KV of a model on one rank, whose layers are all alike."""

    layers: int
    heads: int  # of K and V
    head_size: int
    dtype: torch.dtype

    @property
    def chunk_bytes(self) -> int:
        plane = CHUNK_TOKENS * self.heads * self.head_size * self.dtype.itemsize
        return int(2 * self.layers * plane)

    def geometry(self) -> dict[str, Any]:
        """The fields of terrace.Fingerprint that describe a chunk."""
        layer = terrace.Layer(self.heads, self.head_size, _DTYPES[str(self.dtype)])
        return {"tokens_per_chunk": CHUNK_TOKENS, "layers": [layer] * self.layers}


class DocumentMemory:
    """Room for some documents. Each begins with a chunk, and `pool` has the chunks as its blocks.
    It must live until its loads have ended and its saves are gathered."""

    def __init__(self, shape: KvShape, lengths: Sequence[int], device: torch.device) -> None:
        """`lengths`: the tokens of each document."""
        self._lengths = list(lengths)
        self._first_chunks = [0]
        for length in lengths:
            self._first_chunks.append(self._first_chunks[-1] + chunks_of(length))
        chunks = self._first_chunks[-1]
        size = (shape.layers, 2, chunks * CHUNK_TOKENS, shape.heads, shape.head_size)
        self.kv = torch.empty(size, dtype=shape.dtype, device=device)  # K before RoPE, then V
        self.token_ids = torch.empty(chunks * CHUNK_TOKENS, dtype=torch.int32, device=device)

        def plane(tensor: torch.Tensor, layer: int, v: bool = False) -> terrace.Plane:
            block = CHUNK_TOKENS * tensor.stride(0) * tensor.element_size()
            return terrace.Plane(tensor.data_ptr(), block, block, chunks, layer, v)

        planes = [plane(self.kv[i, v], i, bool(v)) for i in range(shape.layers) for v in (0, 1)]
        self.pool = terrace.Pool([*planes, plane(self.token_ids, shape.layers)])

    def chunks(self, document: int) -> range:
        """The blocks of `pool` that the document with this index has."""
        return range(self._first_chunks[document], self._first_chunks[document + 1])

    def rows(self, document: int) -> slice:
        """Its tokens in `token_ids`, and in the third dimension of `kv`."""
        begin = self._first_chunks[document] * CHUNK_TOKENS
        return slice(begin, begin + self._lengths[document])

    def is_finite(self, document: int) -> bool:
        """Whether its KV has neither NaN nor infinity. Waits for the device."""
        layers = self.kv[:, :, self.rows(document)]
        return bool(torch.stack([layer.float().sum() for layer in layers]).isfinite().all())

    def seal(self, document: int, tokens: Sequence[int]) -> None:
        """Before a save: writes the token ids and the padding. Otherwise the padding would give the
        nodes whatever the memory held."""
        rows, end = self.rows(document), self.chunks(document).stop * CHUNK_TOKENS
        self.token_ids[rows] = torch.tensor(tokens, dtype=torch.int32)
        self.token_ids[rows.stop : end] = -1
        self.kv[:, :, rows.stop : end] = 0
