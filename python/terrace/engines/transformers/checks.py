"""Checks of the models and the tokens that users give."""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Any

import torch

from terrace.engines.transformers.cache import Cache
from terrace.engines.transformers.decoder import Decoder, UnsupportedModel
from terrace.engines.transformers.plan import Tokens

_CHECK_TOKENS = 8


def checked_decoder(model: Any) -> Decoder:
    """Custom code or a new release of transformers may compute other logits than a Decoder does."""
    decoder = Decoder(model)
    tokens = [model.config.vocab_size * i // _CHECK_TOKENS for i in range(_CHECK_TOKENS)]
    with torch.inference_mode():
        want = model(torch.tensor([tokens], device=decoder.device)).logits[0, -1].float()
        got = decoder.logits(Cache(decoder).append(tokens))
    error = float((got - want).norm() / want.norm())
    limit = 1e-3 if model.dtype == torch.float32 else 0.1
    if not error <= limit:
        raise UnsupportedModel(
            model,
            f"its logits differ from those of its layers alone by {error:.2g} of their size, and "
            f"the limit is {limit}; use it in eval mode and without custom code",
        )
    return decoder


def checked_tokens(decoder: Decoder, name: str, tokens: Sequence[int]) -> Tokens:
    checked, size = tuple(map(operator.index, tokens)), decoder.model.config.vocab_size
    if not checked:
        raise ValueError(f"{name} is empty; it needs at least one token")
    for token in (min(checked), max(checked)):
        if not 0 <= token < size:
            raise ValueError(f"{name} has the token {token}; the model has 0 to {size - 1}")
    return checked


def check_positions(decoder: Decoder, needed: int) -> None:
    if needed > (limit := decoder.model.config.max_position_embeddings):
        raise ValueError(
            f"the sequence needs {needed} positions; the model has {limit}: shorten it"
        )
