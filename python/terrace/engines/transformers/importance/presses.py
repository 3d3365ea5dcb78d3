"""The methods of NVIDIA's kvpress. Only an engine that has to compute scores imports it."""

from __future__ import annotations

import contextlib
import dataclasses
import types
from collections.abc import Callable, Iterator
from typing import Any

import torch

from terrace.engines.core.transformers_names import CACHE_NAMES
from terrace.engines.transformers.importance.budgets import Budget, rows_of
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.scores import Score
from terrace.engines.transformers.importance.tables import order_of


def _kvpress() -> Any:
    try:
        import kvpress
    except ImportError as error:
        raise ValueError(f"this method needs kvpress ({error}): pip install kvpress") from error
    return kvpress


def _parts_of(press: Any) -> Iterator[Any]:
    """The press, and all that it wraps."""
    yield press
    for value in vars(press).values():
        for each in value if isinstance(value, (list, tuple)) else [value]:
            if isinstance(each, _kvpress().BasePress):
                yield from _parts_of(each)


def rename_cache(_: Any, arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
    """A hook before a forward(). kvpress knows only the older name, which transformers accepts."""
    return arguments, {"past_key_values" if k in CACHE_NAMES else k: v for k, v in options.items()}


@contextlib.contextmanager
def _pressing(context: Context, press: Any) -> Iterator[None]:
    """Gives the model the attention that the press needs, and removes what the press leaves."""
    config = context.decoder.model.config
    before = config._attn_implementation
    eager = any(isinstance(each, _kvpress().ObservedAttentionPress) for each in _parts_of(press))
    config._attn_implementation = "eager" if eager else "sdpa"
    modules = (context.decoder.model.model, *context.decoder.attentions)
    hooks = [each.register_forward_pre_hook(rename_cache, with_kwargs=True) for each in modules]
    try:
        yield
    except AssertionError as error:
        raise ValueError(f"{type(press).__name__} refuses the context: {error}") from error
    finally:
        for hook in hooks:
            hook.remove()
        config._attn_implementation = before
        for module in context.decoder.attentions:
            module.masked_key_indices = None  # kvpress would mask these keys in later requests
            module._modules.pop("rotary_emb", None)  # it would change the digest of the weights


def _scores_of(context: Context, press: Any) -> torch.Tensor:
    layers = []

    class Observer(_kvpress().BasePress):  # type: ignore[misc]
        def compress(self, module: Any, hidden: Any, keys: Any, values: Any, *more: Any) -> Any:
            layers.append(press.score(module, hidden, keys, values, *more)[0])
            return keys, values

    with _pressing(context, press), Observer()(context.decoder.model):
        press.post_init_from_model(context.decoder.model)
        context.keep(context.prefill())
    return torch.stack(layers)


def name_of(press: Any) -> str:
    """Covers the settings of a press, but not what it notes while it runs."""

    def shown(value: Any) -> str:
        if isinstance(value, (list, tuple)):
            return f"[{', '.join(map(shown, value))}]"
        return name_of(value) if isinstance(value, _kvpress().BasePress) else repr(value)

    names = [field.name for field in dataclasses.fields(press) if field.init]
    settings = ", ".join(f"{name}={shown(getattr(press, name))}" for name in names)
    return f"{type(press).__module__}.{type(press).__qualname__}({settings})"


def pressed_rows(context: Context, press: Any) -> tuple[torch.Tensor, torch.Tensor]:
    """What any press leaves of the context: [rows, K or V, head size], and the head of each row."""
    kvpress, decoder = _kvpress(), context.decoder
    decoding = (kvpress.DecodingPress, kvpress.PrefillDecodingPress)
    if isinstance(press, decoding) or getattr(press, "decoding", False):
        raise ValueError(f"{type(press).__name__} works while decoding; use it with an exact cache")
    moved = any(
        isinstance(each, kvpress.KeyRerotationPress) or getattr(each, "rerotate_keys", False)
        for each in _parts_of(press)
    )
    rows, heads = [], []
    with _pressing(context, press):
        with press(decoder.model):
            cache = context.prefill()
        for number, (module, layer) in enumerate(
            zip(decoder.attentions, cache.layers, strict=True)
        ):
            keys = layer.keys[0]
            if moved:  # generate() goes on behind the whole context, so the keys must end there
                gap = torch.tensor([len(context.tokens) - keys.shape[1]], device=keys.device)
                keys = decoder.rope_at(gap)(keys) / module.rotary_emb.attention_scaling
            stays = torch.ones(keys.shape[:2], dtype=torch.bool, device=keys.device)
            if (masked := getattr(module, "masked_key_indices", None)) is not None:
                stays[masked[1], masked[2]] = False
            rows.append(torch.stack([keys, layer.values[0]], 2)[stays])
            heads.append(stays.nonzero()[:, 0] + number * len(keys))
    return torch.cat(rows), torch.cat(heads)


@dataclasses.dataclass(frozen=True, repr=False)
class Press:
    """The scores of any ScorerPress. They serve all budgets, so they should not depend on its
    compression_ratio."""

    press: Any

    def __post_init__(self) -> None:
        if not isinstance(self.press, _kvpress().ScorerPress):
            raise ValueError(f"{self.press!r} is no ScorerPress; give it to cache() as the method")

    def __repr__(self) -> str:
        return name_of(self.press)

    def scores(self, context: Context) -> torch.Tensor:
        return _scores_of(context, self.press)


@dataclasses.dataclass(frozen=True)
class H2o:
    """The mean attention from all later tokens (NeurIPS 2023). Its memory grows with the square of
    the context."""

    def scores(self, context: Context) -> torch.Tensor:
        return _scores_of(context, _kvpress().ObservedAttentionPress())


@dataclasses.dataclass(frozen=True)
class SnapKv:
    """The attention of the last tokens, pooled over neighbours (NeurIPS 2024)."""

    window: int = 64
    pool: int = 5

    def scores(self, context: Context) -> torch.Tensor:
        press = _kvpress().SnapKVPress(window_size=self.window, kernel_size=self.pool)
        return _scores_of(context, press)


@dataclasses.dataclass(frozen=True)
class KvZip:
    """The most attention that a token gets while the model repeats the context (NeurIPS 2025).
    kvpress loads the tokenizer by the model's name, and expects a context in its chat template."""

    def scores(self, context: Context) -> torch.Tensor:
        found = []

        class Observer(_kvpress().KVzipPress):  # type: ignore[misc]
            def compress_post(self, model: Any) -> None:
                self.score_val[..., : self.n_sink] = torch.inf
                found.append(self.score_val[:, 0])

        press = Observer(compression_ratio=0.5)  # with 0 it would not score
        with _pressing(context, press), press(context.decoder.model):
            context.keep(context.prefill())
        return found[0]


@dataclasses.dataclass(frozen=True)
class ChunkKv:
    """One score for each chunk of tokens and all heads (NeurIPS 2025). Use it with WholeChunks."""

    score: Score = dataclasses.field(default_factory=SnapKv)
    tokens: int = 20

    def scores(self, context: Context) -> torch.Tensor:
        chunks = self.score.scores(context).float().sum(1).split(self.tokens, -1)
        means = [chunk.mean(-1, keepdim=True).expand_as(chunk) for chunk in chunks]
        return torch.cat(means, -1)[:, None].expand(context.shape)


@dataclasses.dataclass(frozen=True)
class WholeChunks(Budget):
    tokens: int = 20

    def counts(
        self, scores: Callable[[], torch.Tensor], shape: tuple[int, ...], share: float
    ) -> torch.Tensor:
        firsts = torch.arange(0, shape[2], self.tokens)
        best = order_of(scores().cpu()[..., firsts])[..., : rows_of(len(firsts), share)]
        return (shape[2] - firsts).clamp(max=self.tokens)[best].sum(-1)


@dataclasses.dataclass(frozen=True)
class Pyramid(Budget):
    """The budget falls in equal steps from the first layer to the last (PyramidKV, COLM 2025).
    kvpress makes it uniform if the last layer would get less than `window`."""

    window: int = 64
    ratio: int = 20  # of the mean budget to that of the last layer

    def counts(
        self, scores: Callable[[], torch.Tensor], shape: tuple[int, ...], share: float
    ) -> torch.Tensor:
        press = _kvpress().PyramidKVPress(1 - share, window_size=self.window, beta=self.ratio)
        config = types.SimpleNamespace(num_hidden_layers=shape[0])
        layers = (types.SimpleNamespace(config=config, layer_idx=i) for i in range(shape[0]))
        counts = [press.get_layer_budget(layer, shape[2]) for layer in layers]
        return torch.tensor(counts)[:, None].expand(shape[:2])
