"""Checks that each pass of the model continues the tokens whose KV a cache holds.

transformers trusts a cache that is not empty, and gives other tokens if it does not fit. A cache
gets only K and V as arguments, so the check reads those of the model and of generate().
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch
import transformers

from terrace.engines.core.callers import calls_with
from terrace.engines.core.transformers_names import CACHE_NAMES, releases
from terrace.engines.transformers.layout import NO_TOKEN


class NotContinued(ValueError):
    """A pass does not fit its cache."""


class Continuation:
    def __init__(self, tokens: Sequence[int] | Sequence[Sequence[int]] = ()) -> None:
        """`tokens`: those whose KV the store has put into the cache; one row, or several that
        NO_TOKEN pads on the left."""
        self._tokens = torch.atleast_2d(torch.tensor(tokens, dtype=torch.int64))
        self.length: int = self._tokens.shape[1]
        self._padded = bool((self._tokens == NO_TOKEN).any())

    def check(self, past: int, new: int) -> None:
        """In a pass that adds `new` tokens to the `past` ones of the cache. Raises ValueError."""
        if not (count := min(past, self.length)):
            return
        mask, positions = _arguments_of_model()
        padded = mask is not None and mask.dim() == 2 and not mask.all()
        if padded:
            first = mask.shape[1] - new
        elif positions is None or self._padded:
            first = past
        else:  # multimodal RoPE has several axes, and the first counts the tokens
            first = int((positions[0] if positions.dim() == 3 else positions)[..., 0].min())
        if first < past:
            raise NotContinued(
                f"the model computes from token {first} on, but the cache has {past} tokens. Use "
                "each cache once, directly after cache(), with use_cache=True, and without "
                "prompt_lookup_num_tokens, assistant_model or prefill_chunk_size"
            )
        if padded or self._padded:
            self._check_padding(mask if padded else None, count)
        if past == self.length:
            self._check_positions(positions, mask if padded else None)
        prompts = prompts_of_generate()
        # Shorter: the caller has only new tokens. Longer: the pass is a chunk of a prefill.
        if prompts is None or prompts.shape[-1] < past + new:
            return
        cached = self._rows_like(prompts)[:, :count]
        if len(differing := ((prompts[:, :count] != cached) & (cached != NO_TOKEN)).nonzero()):
            row, token = differing[0].tolist()
            raise NotContinued(
                f"row {row} of the prompt differs from the cached tokens at token {token}; call "
                "cache() for each prompt"
            )

    def _check_padding(self, mask: torch.Tensor | None, count: int) -> None:
        if mask is None or not torch.equal(
            mask[:, :count].bool(), self._rows_like(mask)[:, :count] != NO_TOKEN
        ):
            raise NotContinued(
                f"the pass has other padding than the {count} cached tokens; give cache() and "
                "generate() the same attention_mask"
            )

    def _check_positions(self, positions: torch.Tensor | None, mask: torch.Tensor | None) -> None:
        """Of the first new token. They must not count padding, or the images of another prompt."""
        if positions is None:
            positions = torch.tensor([[self.length]], device=self._tokens.device)
        if not self._padded and positions.dim() < 3:
            return
        if mask is None:
            wrong = positions[..., 0] != self.length
        else:
            before, visible = mask[:, : self.length].sum(1), mask[:, self.length].bool()
            wrong = (positions[..., 0] != before) & visible
        if wrong.any():
            raise NotContinued(
                "the positions of the pass do not continue the cached tokens; call generate() "
                "directly after cache(), or pass position_ids that do not count the padding"
            )

    def _rows_like(self, batch: torch.Tensor) -> torch.Tensor:
        """generate() repeats each row for its beams or samples."""
        self._tokens = self._tokens.to(batch.device)
        repeats, rest = divmod(len(batch), len(self._tokens))
        if rest:
            raise NotContinued(
                f"the pass has {len(batch)} rows, but the cache has {len(self._tokens)}; call "
                "cache() for each batch"
            )
        return self._tokens.repeat_interleave(repeats, 0)


def prompts_of_generate() -> Any:
    """The token ids of the generate() that runs on this thread. None: none runs. The check at the
    start proves that this finds one."""
    return next(calls_with("input_ids", "generation_config"), (None, None))[0]


def _arguments_of_model() -> tuple[Any, Any]:
    """The mask and the positions of the outermost forward pass. Inner ones overwrite theirs."""
    for name in reversed(CACHE_NAMES):  # custom code with the older name may wrap a newer model
        calls = calls_with("self", "attention_mask", "position_ids", name)
        if found := [each for each in calls if isinstance(each[0], transformers.PreTrainedModel)]:
            return found[-1][1], found[-1][2]
    raise ValueError(
        "the cache cannot check this pass, because it finds no forward() of a model with "
        f"attention_mask and position_ids; call the model itself ({releases()})"
    )
