"""Decides whether KvStore serves a model: a restored cache must give the logits of a plain pass."""

from __future__ import annotations

import contextlib
import copy
import inspect
import itertools
from collections.abc import Collection, Iterator, Sequence
from typing import Any

import torch
import transformers

from terrace.engines.core.transformers_names import cache_name, call_with_cache
from terrace.engines.transformers.checks import check_logits
from terrace.engines.transformers.continuation import Continuation, NotContinued
from terrace.engines.transformers.exact_cache import ExactCache
from terrace.engines.transformers.layout import Layout, Row, States, forget_images, run
from terrace.engines.transformers.weights import UnsupportedModel, Weights

_FIRST, _CACHED, _NEW, _PADDING = 6, 12, 4, 5  # tokens
_CURE = "call generate() without this cache"


def checked_layout(model: Weights, placeholders: Collection[int]) -> Layout:
    """`placeholders`: tokens that are no text. Raises UnsupportedModel."""
    if "position_ids" not in inspect.signature(model.inner.forward).parameters:
        raise UnsupportedModel(model.model, f"its forward() takes no position_ids; {_CURE}")
    tokens = _sample(model, placeholders)
    with _refusing(model):
        computed = transformers.DynamicCache(config=model.config)
        run(model, tokens[:_FIRST], computed)
        layout = Layout(model, computed)
        row = Row(layout, tokens)
        layout.compute(row, _FIRST)
        has, needs = _contents(_restored(layout, row)), _contents(computed)
        if lost := [name for name in needs if has.get(name) != needs[name]]:
            raise ValueError(f"Terrace does not store {lost[0]}")
        layout.compute(row, _CACHED)  # as behind a stored prefix
        logits = _compare(model, _restored(layout, row), tokens, 0)
        _check_states_are_read(layout, row, logits)
        _check_refusals(layout, row)
    return layout


def check_padding(layout: Layout, placeholders: Collection[int]) -> None:
    """The KV of a sequence alone must also serve it behind padding. Raises UnsupportedModel."""
    tokens = _sample(layout.model, placeholders)
    with _refusing(layout.model):
        row = Row(layout, tokens)
        layout.compute(row, _CACHED)
        _compare(layout.model, _restored(layout, row, _PADDING), tokens, _PADDING)


@contextlib.contextmanager
def _refusing(model: Weights) -> Iterator[None]:
    """A model with a cache of its own kind can fail in any way."""
    try:
        yield
    except (UnsupportedModel, torch.OutOfMemoryError):
        raise
    except Exception as error:
        reason = f"its cache cannot be restored ({type(error).__name__}: {error}); {_CURE}"
        raise UnsupportedModel(model.model, reason) from error


def _sample(model: Weights, placeholders: Collection[int]) -> list[int]:
    size, count = model.config.vocab_size, _CACHED + _NEW
    spread = (size * (2 * i + 1) // (2 * count) % size for i in itertools.count())
    return list(itertools.islice((each for each in spread if each not in placeholders), count))


def _restored(layout: Layout, row: Row, pad: int = 0) -> Any:
    cache = transformers.DynamicCache(config=layout.model.config)
    layout.restore(cache, [row], [pad], pad + row.length)
    return cache


def _logits(model: Weights, cache: Any, tokens: Sequence[int], pad: int = 0) -> torch.Tensor:
    """Of the new tokens, with the mask and the positions that generate() gives."""
    ids = torch.tensor([[*[tokens[0]] * pad, *tokens]], device=model.device)
    positions = torch.arange(-pad, len(tokens), device=model.device)[None]
    first = 0 if cache is None else -_NEW
    return call_with_cache(
        model.inner, cache, input_ids=ids[:, first:], attention_mask=(positions >= 0).long(),
        position_ids=positions[:, first:].clamp(min=0), use_cache=cache is not None,
    ).logits[0, -_NEW:]  # fmt: skip


def _compare(model: Weights, cache: Any, tokens: Sequence[int], pad: int) -> torch.Tensor:
    got, want = (_logits(model, each, tokens, pad) for each in (cache, None))
    source = f"those behind a restored cache{' with padding' if pad else ''}"
    check_logits(model, got, want, source, "give cache() rows without padding" if pad else _CURE)
    return got


def _check_states_are_read(layout: Layout, row: Row, logits: torch.Tensor) -> None:
    """Some models begin every pass of several tokens with empty states. The error of that may be
    below the limit for 16 bits, so other states must show in the logits."""
    states, kinds = row.states.tensors, [kind for _, kind, _ in layout.state_slots]
    for kind in sorted(set(kinds)):
        changed = zip(states, kinds, strict=True)
        row.states = States([each + 1 if its == kind else each for each, its in changed])
        if torch.equal(_logits(layout.model, _restored(layout, row), row.tokens), logits):
            raise ValueError(f"a pass of several tokens ignores the {kind} states")


def _check_refusals(layout: Layout, row: Row) -> None:
    """A Continuation finds the arguments of generate() and of the model by their names, which a
    release or custom code may change. So it has to show that it refuses wrong passes."""
    model, cached = layout.model, row.tokens[: row.length]
    plain = copy.copy(model.inner)  # shares the layers, but not the user's settings for generate()
    plain.generation_config = transformers.GenerationConfig(max_new_tokens=1, use_cache=True)
    for wrong, tokens in (("a repeated pass", cached), ("another prompt", row.tokens[::-1])):
        cache = ExactCache(model.config, min(layout.empty_kv))
        layout.restore(cache, [row], [0], row.length)
        cache.continuation = Continuation(cached)
        ids = torch.tensor([tokens], device=model.device)
        forget_images(model)
        arguments = {"attention_mask": torch.ones_like(ids), cache_name(plain): cache}
        with contextlib.suppress(NotContinued):
            # A user's own generate() around this one may take other arguments.
            transformers.GenerationMixin.generate(plain, ids, **arguments)
            raise UnsupportedModel(model.model, f"its cache does not notice {wrong}; {_CURE}")


def _contents(cache: Any) -> dict[str, Any]:
    """Also shows what only long prompts need, such as the index of sparse attention."""
    owners = {"the cache": cache} | {f"layer {i}": each for i, each in enumerate(cache.layers)}
    return {
        f"{name} of {owner}": _outline(value)
        for owner, each in owners.items()
        for name, value in vars(each).items()
        if name != "dtype"  # a layer with KV and states notes it only if the states come first
    }


def _outline(value: Any) -> Any:
    if isinstance(value, torch.Tensor):
        is_counter = not value.dim() and not value.is_floating_point()
        return int(value) if is_counter else (value.shape, value.dtype)
    if isinstance(value, dict):
        return {name: _outline(each) for name, each in value.items()}
    if isinstance(value, (list, tuple)):
        return [_outline(each) for each in value]
    return value if isinstance(value, int) else type(value)
