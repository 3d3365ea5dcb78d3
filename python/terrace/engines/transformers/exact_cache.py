"""The cache that generate() gets for exact KV. It refuses a pass that its KV does not fit."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
import transformers

from terrace.engines.core.callers import calls_with
from terrace.engines.transformers.continuation import Continuation, prompts_of_generate


class ExactCache(transformers.DynamicCache):  # type: ignore[misc]
    loaded_tokens = 0
    continuation = Continuation()
    # Whether a prompt of so many tokens has the conditions of the cached KV. None: all have.
    fits: Callable[[int], bool] | None = None

    def __init__(self, config: Any, first_layer: int) -> None:
        """`first_layer`: the number of the first layer with K and V."""
        super().__init__(config=config)
        self._first_layer = first_layer

    def update(
        self, keys: torch.Tensor, values: torch.Tensor, layer_idx: int, *more: Any, **options: Any
    ) -> Any:
        if layer_idx == self._first_layer:
            past, new = super().get_seq_length(layer_idx), keys.shape[2]
            self.continuation.check(past, new)
            self._check_conditions(past, past + new)
            self._repeat_rows(len(keys))
        return super().update(keys, values, layer_idx, *more, **options)

    # A layer with states calls one of these three first, maybe before any update(). Which one
    # depends on the model and on the release.
    def has_previous_state(self, *arguments: Any, **options: Any) -> Any:
        self._repeat_states()
        return super().has_previous_state(*arguments, **options)

    def get_conv_state(self, *arguments: Any, **options: Any) -> Any:
        self._repeat_states()
        return super().get_conv_state(*arguments, **options)

    def get_recurrent_state(self, *arguments: Any, **options: Any) -> Any:
        self._repeat_states()
        return super().get_recurrent_state(*arguments, **options)

    def get_seq_length(self, layer_idx: int = 0) -> int:
        """Phi-3 drops a cache that is too short for a long prompt, so no update() would see it."""
        past = int(super().get_seq_length(layer_idx))  # a layer with states counts in a tensor
        if self.fits and not layer_idx and (prompts := prompts_of_generate()) is not None:
            self._check_conditions(past, max(past, prompts.shape[-1]))
        return past

    def _check_conditions(self, past: int, length: int) -> None:
        if self.fits and past == self.continuation.length and not self.fits(length):
            raise ValueError(
                f"the {past} cached tokens have other adapters than this pass, or another RoPE "
                f"than a prompt of {length} tokens; call cache() with the whole prompt, and after "
                "you switch adapters"
            )

    def _repeat_states(self) -> None:
        """If this finds no inputs, torch refuses to join them with states of fewer rows."""
        (inputs,) = next(calls_with("hidden_states"), (None,))
        if isinstance(inputs, torch.Tensor):
            self._repeat_rows(len(inputs))

    def _repeat_rows(self, rows: int) -> None:
        """generate() repeats the prompt for each beam or sample, but not its cache."""
        layer = self.layers[self._first_layer]
        if layer.get_seq_length() and rows > (own := len(layer.keys)) and not rows % own:
            self.reorder_cache(torch.arange(own).repeat_interleave(rows // own))
