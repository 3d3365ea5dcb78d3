"""The exact KV of prompts: loads the longest stored prefix, and computes and stores the rest."""

from __future__ import annotations

import dataclasses
import functools
import itertools
from collections.abc import Sequence

import terrace
from terrace import Status
from terrace._library import KEY_BYTES
from terrace.engines.core.documents.memory import CHUNK_TOKENS, chunks_of
from terrace.engines.core.options import Options
from terrace.engines.transformers.conditions import Conditions
from terrace.engines.transformers.continuation import Continuation
from terrace.engines.transformers.exact_cache import ExactCache
from terrace.engines.transformers.layout import NO_TOKEN, Row, States, forget_images
from terrace.engines.transformers.model_client import ModelClient
from terrace.engines.transformers.restore_check import check_padding, checked_layout
from terrace.engines.transformers.turns import Turns
from terrace.engines.transformers.weights import UnsupportedModel, Weights

_LAYOUT = "transformers: token, head, channel; K after RoPE"
_CHECKPOINT = terrace.Retention(type="checkpoint")


class Prefixes(ModelClient):
    """Its own passes compute all that it stores, so no argument of a later generate() can make that
    wrong."""

    def __init__(self, model: Weights, options: Options) -> None:
        """Raises UnsupportedModel."""
        self.conditions = Conditions(model)
        # Before the digest of the weights: a short pass resets the buffers of a RoPE that varies.
        self._layout = checked_layout(model, self.conditions.placeholders)
        self._padding_checked = False
        super().__init__(model, options, _LAYOUT)
        self._stores = bool(
            self.opened("stored prefixes", lambda: (self.namespace, self.checkpoints))
        )

    @functools.cached_property
    def namespace(self) -> terrace.Documents:
        chunks = dataclasses.replace(
            self._model, tokens_per_chunk=CHUNK_TOKENS, layers=self._layout.kv_layers
        )
        return self.client.documents(self._name, chunks)  # with a plane of token ids

    @functools.cached_property
    def checkpoints(self) -> terrace.Namespace | None:
        if not (layers := self._layout.state_layers):
            return None
        states = dataclasses.replace(self._model, tokens_per_chunk=1, layers=layers)
        return self.client.namespace(f"{self._name}-states", states)

    def ranked(self) -> terrace.RankedStore:
        """For the same model."""
        return self.client.ranked(f"{self._name}-ranked", self._model)

    def turns(self) -> Turns:
        """For the same model."""
        namespace = self.client.namespace(f"{self._name}-turns", self._model)
        return Turns(self.client, namespace, self._options)

    def cache(
        self, prompts: Sequence[Sequence[int]], context: int, whole: bool = False
    ) -> ExactCache:
        """`prompts` are equally long, and NO_TOKEN pads them on the left. The cache has the full
        chunks of their first `context` tokens, or with `whole` all of these. It ends before the
        first image."""
        layout, conditions, length = self._layout, self.conditions, len(prompts[0])
        pads = [each.count(NO_TOKEN) for each in prompts]
        if any(pads) and length > conditions.padded_tokens_max:
            raise UnsupportedModel(
                layout.model.model,
                f"its KV depends on the padding beyond {conditions.padded_tokens_max} tokens; give "
                "cache() rows without padding",
            )
        if any(pads) and not self._padding_checked:
            check_padding(layout, conditions.placeholders)
            self._padding_checked = True
        if (text := min(map(conditions.text_tokens, prompts))) < context:
            self.warn("the exact cache ends before the first image, video or sound")
            context = text
        ends = [context - (0 if whole else max(context - pad, 0) % CHUNK_TOKENS) for pad in pads]
        # The rows of a cache end together. KV can be cut to that, but states must be continued.
        if layout.state_layers:
            ends = [max(ends)] * len(ends)
        width, limit = min(ends), conditions.rope_limit(length)
        cache = ExactCache(layout.model.config, min(layout.empty_kv))
        if limit and any(end - pad <= limit for pad, end in zip(pads, ends, strict=True)):
            self.warn(
                f"a prompt gets no KV: the model changes its RoPE beyond {limit} tokens, and the "
                "prompt is longer, but the full chunks of a row are not"
            )
            return cache
        key, rows = conditions.key(length), []
        for prompt, pad, end in zip(prompts, pads, ends, strict=True):
            rows.append(Row(layout, prompt[pad:end]))
            cache.loaded_tokens += min(self._fill(rows[-1], key, limit), max(width - pad, 0))
        layout.restore(cache, rows, pads, width)
        cache.continuation = Continuation([each[:width] for each in prompts])
        if width and conditions.vary:
            cache.fits = lambda tokens: conditions.key(tokens) == key
        forget_images(layout.model)
        return cache

    def _fill(self, row: Row, extra: bytes, rope_limit: int) -> int:
        """Gives the row all its KV, and returns the number of tokens that came from the nodes."""
        count, chunks = len(row.tokens), chunks_of(len(row.tokens))
        if not count:
            return 0
        if not self._stores:
            self._layout.compute(row, count)
            return 0
        padding = [NO_TOKEN % 2**32] * (-count % CHUNK_TOKENS)
        keys = self.namespace.prefix_keys([*row.tokens, *padding], extra=extra)
        found, loaded, place = self._load(keys, row)
        row.length = begin = min(loaded * CHUNK_TOKENS, count)
        stops = {count}
        if self.checkpoints:  # where other prompts may resume: at the branch, and near the end
            stops |= {found * CHUNK_TOKENS, count - count % CHUNK_TOKENS}
        checkpoints = []
        for stop in sorted(each for each in stops if max(begin, rope_limit) < each <= count):
            self._layout.compute(row, stop)
            checkpoints.append((chunks_of(stop), row.states))
        if loaded < chunks:
            blocks = terrace.Blocks(
                self.namespace, row.pool, keys[loaded * KEY_BYTES :], range(loaded, chunks),
                place=place, parent=_key(keys, loaded) if loaded else None,
            )  # fmt: skip
            self._save_blocks(blocks, row)
        for behind, states in checkpoints if self.checkpoints else ():
            blocks = self._checkpoint(_key(keys, behind), states, place)
            self._save_blocks(dataclasses.replace(blocks, retention=_CHECKPOINT), states)
        return begin

    def _load(self, keys: bytes, row: Row) -> tuple[int, int, terrace.Place | None]:
        """The leading chunks that the nodes have, those behind which the row can resume now, and
        the place of the others."""
        chunks, parts = len(keys) // KEY_BYTES, [terrace.Part(self.namespace, keys)]
        if self.checkpoints:
            names = [_key(keys, i + 1) for i in range(chunks)]
            parts.append(terrace.Part(self.checkpoints, self.checkpoints.raw_keys(names), 1))
        self._make_room()
        lookup = self.client.start(
            self.client.lookup_prompt, parts, self._options.find_deadline,
            prompt_tokens=len(row.tokens),
        )  # fmt: skip
        if lookup is None:
            return 0, 0, None
        result = self.client.result(lookup)
        count = found = _leading(result.codes[:chunks])
        while self.checkpoints and count and result.codes[chunks + count - 1] != Status.OK:
            count -= 1
        if not count:
            return found, 0, result.place
        wanted, place = keys[: count * KEY_BYTES], result.place
        batches = [terrace.Blocks(self.namespace, row.pool, wanted, range(count), place=place)]
        if self.checkpoints:
            batches.append(self._checkpoint(_key(keys, count), row.states, place))
        size = sum(len(b.ids) * plane.block_bytes for b in batches for plane in b.pool.planes)
        arrived = _leading(self._load_blocks(batches, size))
        if self.checkpoints:  # the states serve only their own position
            arrived = count if arrived > count else 0
        return found, arrived, place

    def _checkpoint(
        self, chunk: bytes, states: States, place: terrace.Place | None
    ) -> terrace.Blocks:
        """The states behind the chunk with this key."""
        assert self.checkpoints is not None
        key = self.checkpoints.raw_keys([chunk])
        return terrace.Blocks(self.checkpoints, states.pool, key, [0], place=place)


def _key(keys: bytes, chunks: int) -> bytes:
    """Of the last of the first `chunks` chunks."""
    return keys[(chunks - 1) * KEY_BYTES : chunks * KEY_BYTES]


def _leading(codes: Sequence[int]) -> int:
    return sum(1 for _ in itertools.takewhile(lambda code: code == Status.OK, codes))
