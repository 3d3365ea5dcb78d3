"""Makes LiteLLM's cache from the options in the configuration file of its proxy."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from terrace.semantic.answers import SimilarAnswers, same_words
from terrace.semantic.cache import SemanticCache
from terrace.semantic.decisions import FixedThreshold
from terrace.semantic.embedding import OnnxEmbedding
from terrace.semantic.litellm import TerraceCache
from terrace.semantic.meaning import same_meaning

_NUMBER, _TEXT = ((int, float), "a number"), ((str,), "a text")
_SECONDS = ((int, float), "a number of seconds")
_ENDPOINTS = ((str, list), "HOST:PORT, or a list of such")
_COMPARISONS = {"same_meaning": same_meaning, "same_words": same_words}
OPTIONS: dict[str, tuple[tuple[type, ...], str]] = {
    "endpoints": _ENDPOINTS,
    "index_endpoints": _ENDPOINTS,
    "name": _TEXT,
    "error_rate": _NUMBER,
    "threshold": _NUMBER,
    "same_answer": _TEXT,
    "answer_similarity": _NUMBER,
    "embedding": _TEXT,
    "dialogue": _TEXT,
    "durability": _TEXT,
    "ttl": _SECONDS,
    "deadline": _SECONDS,
    "share": _TEXT,
    "mode": _TEXT,
    "wait": _SECONDS,
}


def cache_from(settings: Mapping[str, Any]) -> TerraceCache:
    """ValueError names a wrong option."""
    try:
        if not isinstance(settings, Mapping):
            raise ValueError(f"it is {settings!r:.60}; it must have lines such as `ttl: 3600`")
        options = {name: value for name, value in settings.items() if value is not None}
        for name, value in options.items():
            if name not in OPTIONS:
                raise ValueError(f"there is no option {name!r}; choose from {', '.join(OPTIONS)}")
            if type(value) not in OPTIONS[name][0]:
                raise ValueError(f"{name} is {value!r:.60}; it must be {OPTIONS[name][1]}")
        if "threshold" in options:
            if "error_rate" in options:
                raise ValueError("a fixed threshold has no error_rate; give one of the two")
            options["decision"] = FixedThreshold(options.pop("threshold"))
        if "same_answer" in options:
            if "answer_similarity" in options:
                raise ValueError("give same_answer or answer_similarity, not both")
            if (chosen := options["same_answer"]) not in _COMPARISONS:
                raise ValueError(
                    f"same_answer is {chosen!r:.60}; it must be {' or '.join(_COMPARISONS)}"
                )
            options["same_answer"] = _COMPARISONS[chosen]
        adapter = {name: options.pop(name) for name in ("share", "mode", "wait") if name in options}
        if "embedding" in options:
            options["embedding"] = OnnxEmbedding(options["embedding"])
        if "answer_similarity" in options:
            similarity = options.pop("answer_similarity")
            embedding = options.get("embedding") or OnnxEmbedding()
            options["same_answer"] = SimilarAnswers(embedding, similarity)
        return TerraceCache(SemanticCache(options.pop("endpoints", None), **options), **adapter)
    except ValueError as error:
        raise ValueError(f"callback_settings.terrace: {error}") from None
