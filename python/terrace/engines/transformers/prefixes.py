"""The exact KV of prompts: loads the longest stored prefix, and computes and stores the rest."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Sequence
from typing import Any

import torch
import transformers

import terrace
from terrace import Status
from terrace._library import KEY_BYTES
from terrace.engines.documents.memory import CHUNK_TOKENS, DocumentMemory
from terrace.engines.options import Options
from terrace.engines.transformers.continuation import Continuation
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.model_client import ModelClient

_LAYOUT = "transformers: token, head, channel; K after RoPE"


class ExactCache(transformers.DynamicCache):  # type: ignore[misc]
    loaded_tokens = 0
    continuation = Continuation()

    def update(
        self, keys: torch.Tensor, values: torch.Tensor, layer_idx: int, *more: Any, **options: Any
    ) -> Any:
        """generate() repeats the prompt for each beam or sample, but not its cache."""
        if layer_idx == 0:
            self.continuation.check(self.get_seq_length(), keys.shape[2])
        if self.get_seq_length(layer_idx) and len(self.layers[layer_idx].keys) == 1 < len(keys):
            self.layers[layer_idx].batch_repeat_interleave(len(keys))
        return super().update(keys, values, layer_idx, *more, **options)


class Prefixes(ModelClient):
    def __init__(self, decoder: Decoder, options: Options) -> None:
        super().__init__(decoder, options, _LAYOUT)
        self._decoder = decoder
        chunks = dataclasses.replace(self._model, **self._shape.geometry())
        self.namespace = self.client.documents(self._name, chunks)  # as DocumentMemory has them

    def ranked(self) -> terrace.RankedStore:
        """For the same model."""
        return self.client.ranked(f"{self._name}-ranked", self._model)

    def cache(self, tokens: Sequence[int]) -> ExactCache:
        """With the KV of the full chunks of `tokens`. This call computes what it stores, so no
        argument of a later generate() can make that wrong."""
        cache = self._filled(tokens)
        cache.continuation = Continuation(tokens[: cache.get_seq_length()])
        return cache

    def _filled(self, tokens: Sequence[int]) -> ExactCache:
        cache, keys = ExactCache(), self.namespace.prefix_keys(tokens)
        chunks = len(keys) // KEY_BYTES
        if not chunks:
            return cache
        memory = DocumentMemory(self._shape, [chunks * CHUNK_TOKENS], self._device)
        loaded, place = self._load(keys, len(tokens), memory)
        cache.loaded_tokens = begin = loaded * CHUNK_TOKENS
        for layer, (k, v) in enumerate(memory.kv[:, :, :begin].transpose(2, 3) if loaded else ()):
            cache.update(k[None], v[None], layer)
        if loaded == chunks:
            return cache
        tokens = tokens[: chunks * CHUNK_TOKENS]
        rest = torch.tensor([tokens[begin:]], device=self._device)
        self._decoder.model.model(rest, past_key_values=cache, use_cache=True)
        for into, layer in zip(memory.kv.transpose(2, 3), cache.layers, strict=True):
            into[0, :, begin:] = layer.keys[0, :, begin:]
            into[1, :, begin:] = layer.values[0, :, begin:]
        memory.seal(0, tokens)
        at = loaded * KEY_BYTES
        blocks = terrace.Blocks(
            self.namespace, memory.pool, keys[at:], range(loaded, chunks), place=place,
            parent=keys[at - KEY_BYTES : at] if loaded else None,
        )  # fmt: skip
        self._save_blocks(blocks, memory)
        return cache

    def _load(
        self, keys: bytes, tokens: int, memory: DocumentMemory
    ) -> tuple[int, terrace.Place | None]:
        """The number of leading chunks that have arrived, and the place of the others."""
        self._make_room()
        lookup = self.client.start(
            self.client.lookup_prompt, [terrace.Part(self.namespace, keys)],
            self._options.find_deadline, prompt_tokens=tokens,
        )  # fmt: skip
        if lookup is None:
            return 0, None
        found = self.client.result(lookup)
        if not (count := _leading(found.codes)):
            return 0, found.place
        blocks = terrace.Blocks(
            self.namespace, memory.pool, keys[: count * KEY_BYTES], range(count), place=found.place
        )
        return _leading(self._load_blocks([blocks], count * self._shape.chunk_bytes)), found.place


def _leading(codes: Sequence[int]) -> int:
    return sum(1 for _ in itertools.takewhile(lambda code: code == Status.OK, codes))
