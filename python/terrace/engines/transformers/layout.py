"""Moves KV and states between a cache of transformers and memory that the nodes can read and write.

The model's own forward pass computes them, so this file knows no structure of a model.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import torch
import transformers

import terrace
from terrace.engines.core.documents.memory import CHUNK_TOKENS, chunks_of
from terrace.engines.core.transformers_names import call_with_cache
from terrace.engines.transformers.weights import Weights

NO_TOKEN = -1  # as padding
_DTYPES = {torch.float32: "f32", torch.float16: "f16", torch.bfloat16: "bf16"}


class States:
    """A checkpoint: the states of linear attention and convolutions behind some token. `pool` has
    it as its one block."""

    def __init__(self, tensors: Sequence[torch.Tensor]) -> None:
        self.tensors = [each.clone(memory_format=torch.contiguous_format) for each in tensors]
        self.pool = terrace.Pool([_plane(each, 1, i) for i, each in enumerate(self.tensors)])


class Row:
    """Room for one sequence. `pool` has its chunks as blocks. A layer with a sliding window has all
    tokens here, so that a prompt can resume at any chunk."""

    def __init__(self, layout: Layout, tokens: Sequence[int]) -> None:
        chunks = chunks_of(len(tokens))
        self.tokens, self.length = tokens, 0  # `length` of the tokens have their KV
        self.states = States(layout.empty_states)  # behind those
        padded = [*tokens, *[NO_TOKEN] * (-len(tokens) % CHUNK_TOKENS)]
        self._ids = torch.tensor(padded, dtype=torch.int32, device=layout.model.device)
        self.kv = {  # K and V, [tokens, heads, head size], by the number of the layer
            number: [like.new_zeros(len(padded), *like.shape[1:]) for like in pair]
            for number, pair in layout.empty_kv.items()
        }
        planes = [
            _plane(tensor, chunks, i, bool(v))
            for i, pair in enumerate(self.kv.values())
            for v, tensor in enumerate(pair)
        ]
        self.pool = terrace.Pool([*planes, _plane(self._ids, chunks, len(self.kv))])


class Layout:
    """The tensors that the model keeps in its cache."""

    def __init__(self, model: Weights, sample: Any) -> None:
        """`sample`: a cache that the model has filled. ValueError: the nodes cannot store it."""
        self.model = model
        self.empty_kv = {
            number: [t.new_empty(0, t.shape[1], t.shape[3]) for t in (layer.keys, layer.values)]
            for number, layer in enumerate(sample.layers)
            if getattr(layer, "keys", None) is not None
        }
        if not self.empty_kv:
            raise ValueError("no layer keeps K and V in the cache")
        self.kv_layers = [_layer_of(*pair) for pair in self.empty_kv.values()]
        # Of each state: the number of its layer, "conv" or "recurrent", and its index there.
        self.state_slots = [slot for slot, _ in _states_of(sample)]
        self.empty_states = [torch.zeros_like(state) for _, state in _states_of(sample)]
        self.state_layers = [terrace.Layer.opaque(each.nbytes) for each in self.empty_states]

    def compute(self, row: Row, end: int) -> None:
        """Extends the row to its first `end` tokens, in one pass."""
        cache = _Recorder(self.model.config, row)
        self.restore(cache, [row], [0], row.length)
        run(self.model, row.tokens[row.length : end], cache)
        row.length, row.states = end, States([state for _, state in _states_of(cache)])

    def restore(self, cache: Any, rows: Sequence[Row], pads: Sequence[int], width: int) -> None:
        """Fills an empty cache with `width` tokens: of each row its padding, then its first tokens.
        A row with states must end there."""
        if not width:
            return
        for number, pair in self.empty_kv.items():
            kv = [like.new_zeros(len(rows), width, *like.shape[1:]) for like in pair]
            for i, (row, pad) in enumerate(zip(rows, pads, strict=True)):
                for batch, own in zip(kv, row.kv[number], strict=True):
                    batch[i, pad:] = own[: max(width - pad, 0)]
            cache.layers[number].update(*(batch.transpose(1, 2) for batch in kv))
        for i, (number, kind, index) in enumerate(self.state_slots):
            update = getattr(cache.layers[number], f"update_{kind}_state")
            update(torch.cat([row.states.tensors[i] for row in rows]), index)
            # Newer releases count the tokens. The check at the start finds a counter of any name.
            if hasattr(cache.layers[number], "cumulative_length_linear"):
                cache.layers[number].cumulative_length_linear.fill_(width)


def run(model: Weights, tokens: Sequence[int], cache: Any) -> None:
    """Adds the tokens to the cache, and computes no logits. Some models would count the positions
    from 0 on their own."""
    ids = torch.tensor([tokens], device=model.device)
    positions = torch.arange(len(tokens), device=model.device)[None] + cache.get_seq_length()
    base = model.inner.base_model
    call_with_cache(base, cache, input_ids=ids, position_ids=positions, use_cache=True)


def forget_images(model: Weights) -> None:
    """A model with multimodal RoPE keeps the offset that its last images gave to the positions, and
    generate() applies it behind any cache that is not empty. A Continuation refuses an offset that
    this misses."""
    if getattr(model.inner.base_model, "rope_deltas", None) is not None:
        model.inner.base_model.rope_deltas = None


class _Recorder(transformers.DynamicCache):  # type: ignore[misc]
    """Copies the KV of one pass into a row, before a sliding window drops it."""

    def __init__(self, config: Any, row: Row) -> None:
        super().__init__(config=config)
        self._row = row

    def update(
        self, keys: torch.Tensor, values: torch.Tensor, layer_idx: int, *more: Any, **options: Any
    ) -> Any:
        new = slice(self._row.length, self._row.length + keys.shape[2])
        for into, tensor in zip(self._row.kv[layer_idx], (keys, values), strict=True):
            into[new] = tensor[0].transpose(0, 1)
        return super().update(keys, values, layer_idx, *more, **options)


def _states_of(cache: Any) -> Iterator[tuple[tuple[int, str, int], torch.Tensor]]:
    for number, layer in enumerate(cache.layers):
        for kind in ("conv", "recurrent"):
            for index, state in getattr(layer, f"{kind}_states", {}).items():
                if state is not None:
                    yield (number, kind, index), state


def _layer_of(k: torch.Tensor, v: torch.Tensor) -> terrace.Layer:
    (_, heads, size), (_, v_heads, v_size) = k.shape, v.shape
    if k.dtype not in _DTYPES or (heads, k.dtype) != (v_heads, v.dtype):
        raise ValueError(
            f"K has {heads} heads of {k.dtype} and V {v_heads} of {v.dtype}; they must be alike, "
            "in float32, float16 or bfloat16"
        )
    return terrace.Layer(heads, size, _DTYPES[k.dtype], v_head_dim=0 if v_size == size else v_size)


def _plane(tensor: torch.Tensor, blocks: int, layer: int, v: bool = False) -> terrace.Plane:
    size = tensor.nbytes // max(blocks, 1)
    return terrace.Plane(tensor.data_ptr(), size, size, blocks, layer, v)
