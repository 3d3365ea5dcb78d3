"""What changes the KV of a token, besides the weights and the tokens up to it."""

from __future__ import annotations

import inspect
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from terrace.engines.core.identity.settings import digest_of, settings_of
from terrace.engines.transformers.weights import UnsupportedModel, Weights

_PLACEHOLDER = re.compile(r"(image|img|video|audio)\w*_token_(id|index)")
_MEDIA_ARGUMENT = re.compile(r"pixel_values|image_patches|input_features|input_values")
_FIXED_ROPES = ("default", "linear", "llama3", "yarn", "proportional", "ntk_alpha", "axial")


class Conditions:
    """Images, the adapters that are switched on, and the length of the prompt."""

    def __init__(self, model: Weights) -> None:
        """Raises UnsupportedModel."""
        self.placeholders = frozenset(_placeholders(model.inner.config.to_dict()))
        arguments = inspect.signature(model.inner.forward).parameters
        if not self.placeholders and any(map(_MEDIA_ARGUMENT.search, arguments)):
            raise UnsupportedModel(
                model.model, "no token marks its images or sounds; use its language model alone"
            )
        self._adapters = getattr(model.model, "peft_config", {})
        for name, adapter in self._adapters.items():
            if adapter.is_prompt_learning or getattr(adapter, "alora_invocation_tokens", None):
                raise UnsupportedModel(
                    model.model,
                    f"its adapter {name!r} adds tokens or depends on later ones; use plain LoRA",
                )
        self._adapted = [
            module
            for module in model.model.modules()
            if isinstance(getattr(module, "disable_adapters", None), bool)
        ]
        # PEFT names weights after their adapter. Its configuration may outlast a merge.
        names = {part for name, _ in model.model.named_parameters() for part in name.split(".")}
        shows_all = all(hasattr(module, "active_adapters") for module in self._adapted)
        if not (self._adapted and shows_all) and not names.isdisjoint(self._adapters):
            raise UnsupportedModel(
                model.model, "no layer shows which adapters are on; merge them into the weights"
            )
        self._rope_limits = set(_rope_limits(model.config))
        _check_ropes(model, bool(self._rope_limits))
        # From this place on Llama 4 scales a query by its place in the row, padding included.
        is_llama4 = model.config.model_type == "llama4_text"
        scales = getattr(model.config, "attn_temperature_tuning", is_llama4)
        self.padded_tokens_max = model.config.floor_scale - 1 if scales else math.inf
        self.vary = bool(self._adapted or self._rope_limits)  # whether key() has several results

    def text_tokens(self, tokens: Sequence[int]) -> int:
        """How many tokens precede the first image, video or sound."""
        return next((i for i, each in enumerate(tokens) if each in self.placeholders), len(tokens))

    def rope_limit(self, length: int) -> int:
        """The limit beyond which a pass has the RoPE of a prompt of `length` tokens. 0: none."""
        return max((limit for limit in self._rope_limits if limit < length), default=0)

    def key(self, length: int) -> bytes:
        """For a prompt of `length` tokens, now. Empty for a model whose KV does not vary."""
        if not self.vary:
            return b""
        adapters = settings_of(self._adapters, "*_name_or_path inference_mode peft_version")
        switches = settings_of([*map(_switches, self._adapted)], "")
        return digest_of([self.rope_limit(length), adapters, switches]).encode()


def _switches(layer: Any) -> list[Any]:
    """Of a layer of PEFT. Its hooks bring the `adapter_names` of generate()."""
    hooks = [getattr(hook, "keywords", {}) for hook in layer._forward_pre_hooks.values()]
    by_row = [each["adapter_names"] for each in hooks if "adapter_names" in each]
    values = ("disable_adapters", "active_adapters", "merged_adapters", "scaling")
    return [by_row, *(getattr(layer, name, None) for name in values)]


def _placeholders(settings: Mapping[Any, Any]) -> Iterator[int]:
    for name, value in settings.items():
        if isinstance(value, Mapping):
            yield from _placeholders(value)
        elif isinstance(value, int) and _PLACEHOLDER.fullmatch(str(name)):
            yield value


def _check_ropes(model: Weights, has_limits: bool) -> None:
    """The layers show a RoPE whose settings _rope_limits() does not find or does not know."""
    for module in model.inner.get_decoder().modules():
        kinds = getattr(module, "rope_type", {})  # one, or one for each type of layer
        for kind in kinds.values() if isinstance(kinds, Mapping) else [kinds]:
            if kind not in _FIXED_ROPES and not (has_limits and kind in ("dynamic", "longrope")):
                raise UnsupportedModel(
                    model.model,
                    f"its RoPE of the type {kind!r} may change at an unknown length; call "
                    "generate() without this cache",
                )


def _rope_limits(config: Any) -> Iterator[int]:
    """A pass that ends beyond such a position rotates all its tokens with other frequencies."""
    if limit := getattr(config, "original_max_position_embeddings", None):
        yield limit  # where Phi-3 drops its cache, whatever its RoPE
    shared = getattr(config, "rope_parameters", None) or {}
    for rope in (shared, *(each for each in shared.values() if isinstance(each, Mapping))):
        if rope.get("rope_type") == "longrope":
            yield rope["original_max_position_embeddings"]
        elif "dynamic" in rope.get("rope_type", ""):
            yield config.max_position_embeddings
