"""Whether one English text follows from another, by a model for natural language inference."""

from __future__ import annotations

import functools
import math
import os
from typing import NamedTuple

from terrace.semantic.models import SAFETENSORS, OnnxModel, Preloaded

DEFAULT_MODEL = "cross-encoder/nli-deberta-v3-xsmall"
PROBABLE, SURE = 0.5, 0.9
_TOKENS_MAX = 384
_PAIRS_KEPT = 4096


class Inference(NamedTuple):
    """Probabilities."""

    entailment: float
    contradiction: float


class Entailment:
    """Thread-safe. `model` is a folder or a name on the Hugging Face hub, with a DeBERTa
    classifier as safetensors. Raises as OnnxModel does."""

    def __init__(self, model: str | os.PathLike[str] = DEFAULT_MODEL) -> None:
        self._model = OnnxModel(os.fspath(model), [SAFETENSORS])
        self._model.tokenizer.no_truncation()
        labels = {name.lower(): i for name, i in self._model.config.get("label2id", {}).items()}
        if not labels.keys() >= set(Inference._fields):
            raise ValueError(
                f"the model {model} has the labels {list(labels)}; it needs entailment and "
                "contradiction"
            )
        self._columns = [labels[name] for name in Inference._fields]
        self.infer = functools.lru_cache(_PAIRS_KEPT)(self._infer)

    def _infer(self, premise: str, hypothesis: str) -> Inference:
        """Nothing follows from texts that are too long for the model."""
        # The tokenizer refuses lone surrogates.
        texts = (text.encode(errors="replace").decode() for text in (premise, hypothesis))
        tokens = self._model.tokenizer.encode(*texts).ids
        if len(tokens) > _TOKENS_MAX:
            return Inference(0.0, 0.0)
        odds = [math.exp(logit) for logit in self._model.run([tokens])[0][0]]
        return Inference(*(odds[column] / sum(odds) for column in self._columns))


ENTAILMENT = Preloaded(DEFAULT_MODEL, Entailment)
