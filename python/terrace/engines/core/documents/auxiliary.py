"""The auxiliary model of CacheClip: a small model on the CPU whose attention chooses the repair."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import torch

from terrace.engines.core.transformers_names import cache_name, call_with_cache


class AuxiliaryModel:
    """It must have the tokenizer of the engine's model. It runs on a thread of its own."""

    def __init__(self, name: str, vocabulary: dict[str, int] | None) -> None:
        """`name`: a folder, or a model of the Hugging Face hub. `vocabulary`: that of the engine;
        None: unknown. Raises ValueError, or what transformers raises."""
        from transformers import AutoModelForCausalLM, AutoTokenizer

        if vocabulary is not None:
            own = AutoTokenizer.from_pretrained(name).get_vocab()
            if any(own.get(text, number) != number for text, number in vocabulary.items()):
                raise ValueError("its tokenizer is not that of the engine's model")
        self._model = AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32).base_model
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="terrace-auxiliary")

    def score(self, tokens: Sequence[int], question: int) -> Future[torch.Tensor]:
        """For each token, the attention of the last layer from the tokens from `question` on."""
        return self._thread.submit(self._score, torch.tensor([list(tokens)]), question)

    def _score(self, tokens: torch.Tensor, question: int) -> torch.Tensor:
        if question == tokens.shape[1]:
            return torch.zeros(question)
        with torch.inference_mode():
            self._model.set_attn_implementation("sdpa")
            cache = self._model(tokens[:, :question], use_cache=True)[cache_name(self._model)]
            self._model.set_attn_implementation("eager")  # only that returns probabilities
            asked = call_with_cache(
                self._model, cache, tokens[:, question:], output_attentions=True
            )
            return asked.attentions[-1].sum((0, 1, 2))

    def close(self) -> None:
        self._thread.shutdown(wait=False, cancel_futures=True)
