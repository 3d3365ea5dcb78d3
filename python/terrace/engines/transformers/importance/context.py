"""A context, and what a model computes of it for the plug-ins."""

from __future__ import annotations

import hashlib
from array import array
from collections.abc import Callable, Sequence
from typing import Any

import torch
import transformers

from terrace.engines.core.transformers_names import call_with_cache
from terrace.engines.transformers.cache import kv_of
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.importance.attention import causal_bias, logits_of

# Takes a layer's number, and its attention: [KV heads, query heads of each, queries, tokens].
Observer = Callable[[int, torch.Tensor], torch.Tensor]
_QUERIES_AT_ONCE = 128  # bounds the memory of attention probabilities


class Context:
    """Computes the KV when it is first needed, and holds it until forget()."""

    def __init__(self, decoder: Decoder, tokenizer: Any, tokens: Sequence[int]) -> None:
        self.decoder, self.tokens, self._tokenizer = decoder, tokens, tokenizer
        self.shape = (decoder.shape.layers, decoder.shape.heads, len(tokens))  # of scores
        self.digest = hashlib.sha256(array("I", tokens).tobytes()).digest()
        self._kv: torch.Tensor | None = None

    @property
    def tokenizer(self) -> Any:
        if self._tokenizer is None:
            raise ValueError("this method adds text; give the tokenizer: KvStore(model, tokenizer)")
        return self._tokenizer

    def prefill(self) -> Any:
        """Runs the model with its hooks. Returns a DynamicCache."""
        cache, ids = transformers.DynamicCache(), torch.tensor(self.tokens).to(self.decoder.device)
        positions = torch.arange(len(ids), device=ids.device)  # only kvpress reads them
        base = self.decoder.model.model
        call_with_cache(base, cache, input_ids=ids[None], use_cache=True, cache_position=positions)
        return cache

    def keep(self, cache: Any) -> None:
        """Takes the KV from the unchanged result of a prefill(), which saves another one."""
        self._kv = torch.stack([torch.stack([x.keys[0], x.values[0]], 2) for x in cache.layers])

    def forget(self) -> None:
        self._kv = None

    @property
    def kv(self) -> torch.Tensor:
        """[layers, heads, tokens, K or V, head size], K after RoPE."""
        if self._kv is None:
            self.keep(self.prefill())
        return self._kv

    def kv_before_rope(self) -> torch.Tensor:
        """In the shape of `kv`. Takes a prefill."""
        return kv_of(self.decoder, self.tokens).permute(0, 3, 2, 1, 4)

    def observe(
        self, tokens: Sequence[int], see: Observer, past: int | None = None
    ) -> torch.Tensor:
        """Computes `tokens` behind the first `past` tokens of the context, by default all. Returns
        what `see` makes of their attention to those, for all layers."""
        decoder, seen = self.decoder, []
        before = self.kv[:, :, :past]
        count = before.shape[2]
        rotate = decoder.rope(count, len(tokens))
        bias = causal_bias(len(tokens), count + len(tokens), decoder.device)

        def attend(layer: int, q: torch.Tensor, k: torch.Tensor, v: torch.Tensor) -> torch.Tensor:
            kv = torch.cat([before[layer], torch.stack([rotate(k), v], 2).transpose(0, 1)], 1)
            query = rotate(q).transpose(0, 1).unflatten(0, (len(kv), -1)).float() * decoder.scaling
            attention = (logits_of(query, kv[:, :, 0]) + bias).softmax(-1)
            seen.append(see(layer, attention[..., :count]))
            return (attention @ kv[:, None, :, 1].float()).flatten(0, 1).transpose(0, 1).to(q.dtype)

        decoder.forward(tokens, attend)
        return torch.stack(seen)

    def attention_from(self, queries: Sequence[int]) -> torch.Tensor:
        """[layers, heads, tokens]: the sum of the attention that each token gets from the tokens at
        the positions `queries`, over all query heads of its KV head. Takes a prefill."""
        decoder, sums = self.decoder, torch.zeros(self.shape, device=self.decoder.device)
        rotate = decoder.rope(0, len(self.tokens))
        positions = torch.arange(len(self.tokens), device=decoder.device)

        def attend(layer: int, q: torch.Tensor, k: torch.Tensor, v: torch.Tensor) -> torch.Tensor:
            q, k, v = (each.transpose(0, 1) for each in (rotate(q), rotate(k), v))
            for some in positions[list(queries)].split(_QUERIES_AT_ONCE):
                query = q[:, some].unflatten(0, (len(k), -1)).float() * decoder.scaling
                logits = logits_of(query, k).masked_fill_(positions > some[:, None], -torch.inf)
                sums[layer] += logits.softmax(-1).sum((1, 2))
            output = torch.nn.functional.scaled_dot_product_attention(
                q[None], k[None], v[None], is_causal=True, scale=decoder.scaling, enable_gqa=True
            )
            return output[0].transpose(0, 1)

        decoder.forward(self.tokens, attend)
        return sums

    def observe_window(self, window: int, see: Observer) -> torch.Tensor:
        """As observe(), for the last `window` tokens of the context."""
        if not 0 < window < len(self.tokens):
            raise ValueError(f"window is {window}; it must be 1 to {len(self.tokens) - 1} tokens")
        return self.observe(self.tokens[-window:], see, len(self.tokens) - window)
