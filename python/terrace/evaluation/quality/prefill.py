"""The one prefill of a context, which all modes and methods share."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import torch

from terrace.engines.core.transformers_names import CACHE_NAMES
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.importance.presses import rename_cache
from terrace.evaluation.quality.tasks import Task


@dataclass(frozen=True)
class Prefill:
    task: Task
    kv: torch.Tensor  # [layers, K or V, tokens, heads, head_size], K after RoPE
    seconds: float
    exact: list[torch.Tensor]  # what tasks.predict() gives with this KV

    @contextlib.contextmanager
    def reused(self, decoder: Decoder) -> Iterator[list[float]]:
        """Meanwhile a prefill of the context only fills its cache, and returns nothing. The list
        gets the seconds that each would have taken. A prefill with hooks on the attention still
        runs, because the hooks need more than the KV."""
        base, saved = decoder.model.model, list[float]()
        compute = base.forward

        def forward(*arguments: Any, **options: Any) -> Any:
            ids = options.get("input_ids")
            cache = next((options[name] for name in CACHE_NAMES if name in options), None)
            if (
                ids is None
                or cache is None
                or cache.get_seq_length()
                or ids.tolist() != [self.task.context]
                or any(map(_is_observed, decoder.attentions))
            ):
                return compute(*arguments, **options)
            for layer, (k, v) in enumerate(self.kv.transpose(2, 3)):
                cache.update(k[None], v[None], layer)
            saved.append(self.seconds)
            return None

        base.forward = forward
        try:
            yield saved
        finally:
            base.forward = compute


def _is_observed(module: Any) -> bool:
    hooks = (*module._forward_hooks.values(), *module._forward_pre_hooks.values())
    return any(hook is not rename_cache for hook in hooks)
