"""A cache of transformers that holds a part of its context, and the attention that it needs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NoReturn

import torch
import transformers
from transformers.integrations.sdpa_attention import sdpa_attention_forward
from transformers.masking_utils import sdpa_mask

from terrace.engines.transformers.continuation import Continuation
from terrace.engines.transformers.importance import presses
from terrace.engines.transformers.importance.attention import (
    Rows,
    Softmax,
    by_head,
    causal_bias,
    rows_at,
)
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.eviction import Eviction
from terrace.engines.transformers.importance.method import Attend, Decoding, Method, Pass, Step
from terrace.engines.transformers.importance.packing import packed, unpacked
from terrace.engines.transformers.importance.speculation import Speculation
from terrace.engines.transformers.importance.stored import Kept, StoredContext
from terrace.engines.transformers.importance.table_group import TableGroup
from terrace.engines.transformers.importance.tables import Contents, Tables
from terrace.engines.transformers.weights import UnsupportedModel

_ATTENTION = "terrace"


class _Layer(transformers.DynamicLayer):  # type: ignore[misc]
    """The kept rows of the context, what a plug-in adds for each query, and the later tokens."""

    is_croppable = False
    attended = False  # since the last update()

    def __init__(
        self,
        tokens: int,
        kept: list[Rows],
        step: Step | None = None,
        eviction: Eviction | None = None,
        share: float = 1,
    ) -> None:
        super().__init__()
        self._context_tokens, self._length = tokens, tokens
        self._kept, self._step, self._eviction, self._share = kept, step, eviction, share
        self._later: torch.Tensor | None = None  # [heads, tokens, K or V, head size]
        self._weights: torch.Tensor | None = None  # their attention so far, for the eviction

    def get_seq_length(self) -> int:
        return self._length

    def get_mask_sizes(self, query: int | torch.Tensor) -> tuple[int, int]:
        """The mask covers only the new tokens. Before version 5.4 `query` has their positions."""
        return query if isinstance(query, int) else len(query), self._length

    def update(self, keys: torch.Tensor, values: torch.Tensor, *_: Any, **__: Any) -> Any:
        new = torch.stack([keys[0], values[0]], 2)
        self._later = new if self._later is None else torch.cat([self._later, new], 1)
        self._length += new.shape[1]
        self.attended = False
        keys.terrace_layer = self  # the attention gets no other argument from a cache
        return keys, values

    def attend(self, query: torch.Tensor, mask: torch.Tensor | None) -> torch.Tensor:
        added = self._step(query) if self._step else ()
        softmax, later = Softmax(query), self._later_rows(query, mask)
        for rows in (later, *self._kept):
            softmax.add(rows)
        for rows in added:
            softmax.add(rows)
        if self._eviction is not None:
            self._evict(self._eviction, softmax.weights(later), query.shape[2])
        return softmax.output()

    def _later_rows(self, query: torch.Tensor, mask: torch.Tensor | None) -> Rows:
        assert self._later is not None
        count = query.shape[2]
        bias = causal_bias(count, self._later.shape[1], query.device) if count > 1 else None
        if bias is not None and mask is not None:
            new = mask[:, :1, :, -count:]
            bias[..., -count:] = torch.where(new, 0, -torch.inf) if new.dtype == torch.bool else new
        return Rows(self._later, bias)

    def _evict(self, eviction: Eviction, weights: torch.Tensor, new: int) -> None:
        assert self._later is not None
        if self._weights is not None:
            weights[:, :-new] += self._weights * eviction.decay**new
        stay = eviction.keep(weights, int(self._share * (self._length - self._context_tokens)))
        self._weights = weights if stay is None else weights.gather(1, stay)
        if stay is not None:
            self._later = rows_at(self._later, stay)


class _DecodingLayer(_Layer):
    """Its plug-in holds all rows."""

    def __init__(self, tokens: int, attend: Attend) -> None:
        super().__init__(tokens, [])
        self._attend, self.guessed = attend, 0

    def attend(self, query: torch.Tensor, mask: torch.Tensor | None) -> torch.Tensor:
        new = Pass(query, self._later_rows(query, mask), self.guessed)
        self._later, self._length = None, self._length - self.guessed
        return self._attend(new)


class BudgetCache(transformers.Cache):  # type: ignore[misc]
    def __init__(
        self, source: TableGroup, layers: Sequence[_Layer], speculation: Speculation | None = None
    ) -> None:
        super().__init__(layers=list(layers))
        self.speculation = speculation
        source.release()
        self._config = source.context.decoder.model.config
        self.loaded_tokens = 0 if source.computed else len(source.context.tokens)
        self._continuation = Continuation(source.context.tokens)

    def update(
        self, keys: torch.Tensor, values: torch.Tensor, layer_idx: int, *more: Any, **options: Any
    ) -> Any:
        if self._config._attn_implementation != _ATTENTION:
            raise RuntimeError("this cache needs its own model, and a KvStore that is open")
        if len(keys) != 1:
            raise ValueError(f"a cache with a method takes one sequence, not {len(keys)}")
        if layer_idx == 0:
            self._continuation.check(self.get_seq_length(), keys.shape[2])
        return super().update(keys, values, layer_idx, *more, **options)

    def _refuse(self, *_: Any) -> NoReturn:
        raise ValueError("a cache with a method cannot be copied or cut; call cache() again")

    __deepcopy__ = crop = reset = _refuse


def budget_cache(tables: Tables, context: Context, method: Method, share: float) -> BudgetCache:
    stored = StoredContext(tables, context, method.score, method.budget)
    if method.decoding is not None:
        return _decoding_cache(stored, method.decoding, share)
    kept_share = share * (method.fetch.kept_share if method.fetch else 1)
    kept: Sequence[Kept] = stored.kept(kept_share) if kept_share else ()
    steps: Sequence[Step | None] = [None] * context.shape[0]
    if method.fetch is not None:
        steps = method.fetch.open(stored, kept, share)
    elif method.rest is not None:
        steps = method.rest.open(stored, kept)
    rows = [by_head(each.kv, each.counts) for each in kept] or [[]] * len(steps)
    layers = [
        _Layer(len(context.tokens), its_rows, step, method.eviction, share)
        for its_rows, step in zip(rows, steps, strict=True)
    ]
    return BudgetCache(stored, layers)


def _decoding_cache(stored: StoredContext, decoding: Decoding, share: float) -> BudgetCache:
    context = stored.context
    layers = [_DecodingLayer(len(context.tokens), each) for each in decoding.open(stored, share)]

    def announce(guessed: int) -> None:
        for layer in layers:
            layer.guessed = guessed

    speculation = Speculation(context.decoder.model, announce) if decoding.speculates else None
    return BudgetCache(stored, layers, speculation)


def press_cache(tables: Tables, context: Context, press: Any) -> BudgetCache:
    """The result of a press serves only its own ratio. Each stored row names its head."""
    shape = context.decoder.shape

    def make() -> Contents:
        kv, heads = presses.pressed_rows(context, press)
        return Contents(packed(kv.flatten(1), heads.int()[:, None])[None, None])

    group = TableGroup(tables, context)
    table = group.table(f"pressed by {presses.name_of(press)}", make)
    rows = table.read(lambda reader: reader.first([reader.shape.tokens])[0])
    kv, heads = unpacked(rows, (shape.dtype, 2 * shape.head_size), (torch.int32, 1))
    counts = heads[:, 0].bincount(minlength=shape.layers * shape.heads).view(shape.layers, -1)
    layers = kv.to(context.decoder.device).unflatten(1, (2, -1)).split(counts.sum(1).tolist())
    kept = map(by_head, layers, counts.tolist())
    return BudgetCache(group, [_Layer(len(context.tokens), each) for each in kept])


class AttentionSwitch:
    """Gives a model our attention during each pass with a BudgetCache. Other passes keep theirs."""

    def __init__(self, model: Any) -> None:
        self._model, self._hooks = model.model, list[Any]()
        self._own = model.config._attn_implementation

    def install(self) -> None:
        if self._hooks:
            return
        transformers.AttentionInterface.register(_ATTENTION, _attention)
        transformers.AttentionMaskInterface.register(_ATTENTION, sdpa_mask)
        self._hooks = [
            self._model.register_forward_pre_hook(self._before, with_kwargs=True),
            self._model.register_forward_hook(self._after, with_kwargs=True, always_call=True),
        ]

    def remove(self) -> None:
        while self._hooks:
            self._hooks.pop().remove()
        self._restore()

    def _before(self, _: Any, arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
        if (cache := _cache_in(options)) is None:
            return None
        mask, config = options.get("attention_mask"), self._model.config
        if mask is not None and mask.dim() == 2 and not mask.all():
            raise ValueError("a cache with a method takes no padding: attention_mask must be all 1")
        if config._attn_implementation != _ATTENTION:
            self._own, config._attn_implementation = config._attn_implementation, _ATTENTION
        if cache.speculation is None:
            return None
        return (), cache.speculation.extended(arguments, options)

    def _after(self, _: Any, __: Any, options: dict[str, Any], output: Any = None) -> Any:
        """`output` is None if the pass has failed."""
        if (cache := _cache_in(options)) is None:
            return None
        self._restore()
        if output is not None and not all(layer.attended for layer in cache.layers):
            raise UnsupportedModel(self._model, "its attention does not read a cache with a method")
        if cache.speculation is None or output is None:
            return None
        return cache.speculation.shortened(output)

    def _restore(self) -> None:
        if self._model.config._attn_implementation == _ATTENTION:
            self._model.config._attn_implementation = self._own


def _cache_in(options: dict[str, Any]) -> BudgetCache | None:
    """Under any name. A BudgetCache that this misses refuses its update()."""
    return next((each for each in options.values() if isinstance(each, BudgetCache)), None)


def _attention(
    module: Any, query: torch.Tensor, key: torch.Tensor, *more: Any, **options: Any
) -> Any:
    layer: _Layer | None = getattr(key, "terrace_layer", None)
    if layer is None:  # a pass within a pass, which computes a table that a node has lost
        return sdpa_attention_forward(module, query, key, *more, **options)
    scaled = query[0].unflatten(0, (key.shape[1], -1)).float() * module.scaling
    output = layer.attend(scaled.contiguous(), more[1])
    layer.attended = True
    return output.flatten(0, 1).transpose(0, 1)[None].to(query.dtype), None
