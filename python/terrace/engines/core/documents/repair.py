"""The repair methods. Each chooses the tokens of moved documents that the engine computes again.

A method is a generator, because it may have to run the model: it yields whenever the engine should
go on with other requests, and returns the positions of its tokens.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import torch

from terrace import kernels
from terrace.engines.core.documents.methods import ALIGNED
from terrace.engines.core.documents.plan import DocumentPlan
from terrace.engines.core.documents.search import Source

Steps = Generator[None, None, None]
Choice = Generator[None, None, torch.Tensor]
Queries = Callable[[torch.Tensor], torch.Tensor]  # of these rows of a pass, after RoPE

_CHECK_LAYER = 1  # of CacheBlend: the first whose V depends on earlier tokens
_WINDOW_TOKENS = 8  # of CacheClip
_QUERIES_AT_ONCE = 32  # bounds the memory of attention probabilities


class Seen(NamedTuple):
    """What one layer's attention gets in a pass: [tokens, heads, head size], on the device."""

    layer: int
    positions: torch.Tensor  # in any order
    queries: Queries
    k: torch.Tensor
    v: torch.Tensor
    plain_k: torch.Tensor  # before RoPE
    scale: float  # of the logits


Watcher = Callable[[Seen], None]


class Model(Protocol):
    """What a method can do with the engine, whose cache holds the unrepaired documents."""

    def stored_k(self, layer: int, positions: torch.Tensor) -> torch.Tensor:
        """Of tokens of documents, rotated to these positions. With MLA, their whole latents."""

    def stored_v(self, layer: int, positions: torch.Tensor) -> torch.Tensor: ...

    def compute_others(self, watch: Watcher) -> Steps:
        """Computes all tokens that were not loaded, the question included."""

    def compute_first_layers(self, last_layer: int, watch: Watcher) -> Steps:
        """Computes all tokens, up to the attention of this layer."""

    def auxiliary_scores(self) -> Choice:
        """For each position, the attention of the question in the auxiliary model."""

    def sum_over_ranks(self, scores: torch.Tensor) -> torch.Tensor:
        """All ranks get the same result, on the CPU, so that they choose alike."""


@dataclass(frozen=True)
class Prompt:
    """The documents of one request. Positions are ascending, and on the CPU."""

    plan: DocumentPlan
    sources: Sequence[Source]
    question: range  # the tokens that choose the repair. No document lies behind its start
    loaded: torch.Tensor  # positions
    moved: torch.Tensor  # those of them whose KV was computed behind other tokens
    block_tokens: int
    layers: int
    device: torch.device

    @property
    def ranges(self) -> list[tuple[int, int]]:
        return [(source.begin, source.end) for source in self.sources]

    @property
    def count(self) -> int:
        """The tokens to repair, if the amount is in percent."""
        return min(round(len(self.loaded) * self.plan.amount / 100), len(self.moved))

    def moved_in(self, spans: Iterable[tuple[int, int]]) -> torch.Tensor:
        wanted = torch.zeros(self.question.stop, dtype=torch.bool)
        for begin, end in spans:
            wanted[begin:end] = True
        return self.moved[wanted[self.moved]]

    def highest(self, scores: torch.Tensor) -> torch.Tensor:
        """`scores`: by position."""
        return self.moved[kernels.select_highest(scores[self.moved], self.count)]


def attention(
    seen: Seen, queries: torch.Tensor, keys: torch.Tensor, key_positions: torch.Tensor
) -> Iterable[tuple[torch.Tensor, torch.Tensor]]:
    """Causal attention of the pass's rows `queries` to these keys alone, summed over the heads.
    Yields the positions of some queries, and their probabilities [queries, keys]."""
    by_head = keys.float().permute(1, 2, 0)
    for some in queries.split(_QUERIES_AT_ONCE) if len(queries) else ():
        q = (seen.queries(some).float() * seen.scale).unflatten(1, (len(by_head), -1))
        logits = (q.permute(1, 2, 0, 3).flatten(1, 2) @ by_head).unflatten(1, (-1, len(some)))
        positions = seen.positions[some]
        if int(positions.min()) < int(key_positions[-1]):
            logits.masked_fill_(key_positions > positions[:, None], -math.inf)
        yield positions, logits.softmax(-1).sum((0, 1))


def _by_question(prompt: Prompt, model: Model) -> Choice:
    """The tokens to which the question attends most, over all layers."""
    loaded = prompt.loaded.to(prompt.device)
    scores = torch.zeros(prompt.question.stop, device=prompt.device)

    def watch(seen: Seen) -> None:
        question = (seen.positions >= prompt.question.start).nonzero()[:, 0]
        if len(question):
            for _, each in attention(seen, question, model.stored_k(seen.layer, loaded), loaded):
                scores[loaded] += each.sum(0)

    yield from model.compute_others(watch)
    return prompt.highest(model.sum_over_ranks(scores))


def _by_deviation(prompt: Prompt, model: Model) -> Choice:
    """CacheBlend: the tokens whose V in an early layer is farthest from that of a full prefill."""
    layer, moved = min(_CHECK_LAYER, prompt.layers - 1), prompt.moved.to(prompt.device)
    scores = torch.zeros(prompt.question.stop, device=prompt.device)

    def watch(seen: Seen) -> None:
        if seen.layer == layer:
            rows = torch.isin(seen.positions, moved)
            positions = seen.positions[rows]
            scores[positions] = kernels.deviation(seen.v[rows], model.stored_v(layer, positions))

    yield from model.compute_first_layers(layer, watch)
    return prompt.highest(model.sum_over_ranks(scores))


def _by_auxiliary_model(prompt: Prompt, model: Model) -> Choice:
    """CacheClip: the windows of neighbouring tokens to which a smaller model attends most."""
    scores = yield from model.auxiliary_scores()
    moved = set(prompt.moved.tolist())
    windows = [
        (first, min(first + _WINDOW_TOKENS, end))
        for begin, end in prompt.ranges
        for first in range(begin, end, _WINDOW_TOKENS)
        if first in moved
    ]
    means = torch.tensor([float(scores[begin:end].mean()) for begin, end in windows])
    count = min(math.ceil(prompt.count / _WINDOW_TOKENS), len(windows))
    return prompt.moved_in(windows[i] for i in kernels.select_highest(means, count).tolist())


def _nothing(prompt: Prompt) -> torch.Tensor:
    """TurboRAG and Block-Attention. Also KVLink, whose link tokens stand between the documents."""
    return prompt.moved[:0]


def _first_tokens(prompt: Prompt) -> torch.Tensor:
    """EPIC and MPIC: a document's first tokens draw attention, as if they began the prompt."""
    count = int(prompt.plan.amount)
    return prompt.moved_in((begin, min(begin + count, end)) for begin, end in prompt.ranges)


def _first_block(prompt: Prompt) -> torch.Tensor:
    """MEPIC: a document's tokens in its first block of the KV cache."""
    size = prompt.block_tokens
    spans = ((begin, min((begin // size + 1) * size, end)) for begin, end in prompt.ranges)
    return prompt.moved_in(spans)


def _by_old_context(prompt: Prompt) -> torch.Tensor:
    """Cache-Craft: the tokens that attended most to the documents before them when they were
    computed. The more those documents differ from the present ones, the more tokens."""
    chosen = [prompt.moved[:0]]
    before: list[bytes] = []
    for (begin, end), source in zip(prompt.ranges, prompt.sources, strict=True):
        if (variant := source.variant) is not None:
            share = variant.share_to_repair(before, prompt.plan.amount / 100)
            outward = torch.tensor(variant.outward.tolist())
            chosen.append(begin + kernels.select_highest(outward, math.ceil(share * (end - begin))))
        before.append(source.mark)
    return prompt.moved[torch.isin(prompt.moved, torch.cat(chosen))]


_WITH_MODEL: dict[str, Callable[[Prompt, Model], Choice]] = {
    "query": _by_question,
    "cacheblend": _by_deviation,
    "cacheclip": _by_auxiliary_model,
}
_WITHOUT_MODEL: dict[str, Callable[[Prompt], torch.Tensor]] = {
    "none": _nothing,
    "kvlink": _nothing,
    "epic": _first_tokens,
    "mpic": _first_tokens,
    "mepic": _first_block,
    ALIGNED: _first_block,
    "cachecraft": _by_old_context,
}


def choose(prompt: Prompt, model: Model) -> Choice:
    """The positions that the prompt's method repairs."""
    if prompt.plan.method in _WITHOUT_MODEL:
        return _WITHOUT_MODEL[prompt.plan.method](prompt)
    if prompt.count in (0, len(prompt.moved)):
        return prompt.moved[: prompt.count]
    return (yield from _WITH_MODEL[prompt.plan.method](prompt, model))
