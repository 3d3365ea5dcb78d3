"""Checks that each pass of the model continues the tokens whose KV a cache holds.

transformers trusts a cache that is not empty, and gives other tokens if it does not fit. A cache
gets only K and V as arguments, so the check reads those of the model and of generate().
"""

from __future__ import annotations

from collections.abc import Sequence

import torch

from terrace.engines.callers import calls_with


class Continuation:
    def __init__(self, tokens: Sequence[int] = ()) -> None:
        """`tokens`: those whose KV the store has put into the cache."""
        self._tokens = torch.tensor(tokens, dtype=torch.int64)

    def check(self, past: int, new: int) -> None:
        """In a pass that adds `new` tokens to the `past` ones of the cache. Raises ValueError."""
        if not (count := min(past, len(self._tokens))):
            return
        of_model = calls_with("input_ids", "attention_mask", "position_ids")
        _, mask, positions = next(of_model, (None, None, None))
        padded = mask is not None and mask.dim() == 2 and not mask.all()
        if padded and not mask[:, :count].all():
            raise ValueError(
                f"attention_mask hides some of the {count} cached tokens; give cache() and "
                "generate() the prompt without padding"
            )
        if padded:
            first = mask.shape[1] - new
        else:
            first = past if positions is None else int(positions[..., 0].min())
        if first < past:
            raise ValueError(
                f"the model computes from token {first} on, but the cache has {past} tokens. Use "
                "each cache once, with use_cache=True, and without prompt_lookup_num_tokens, "
                "assistant_model or prefill_chunk_size"
            )
        prompts, _ = next(calls_with("input_ids", "generation_config"), (None, None))
        if prompts is None or prompts.shape[-1] != past + new:  # the caller has only new tokens
            return
        self._tokens = self._tokens.to(prompts.device)
        if len(differing := (prompts[:, :count] != self._tokens[:count]).nonzero()):
            row, token = differing[0].tolist()
            raise ValueError(
                f"row {row} of the prompt differs from the cached tokens at token {token}; call "
                "cache() for each prompt"
            )
