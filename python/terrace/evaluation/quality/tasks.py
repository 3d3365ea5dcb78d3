"""A context of real text with planted facts, and what a model is asked after it was cached."""

from __future__ import annotations

import itertools
import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import torch

from terrace.engines.core.transformers_names import call_with_cache
from terrace.forms.texts import default_texts, encode, windows

CONTINUATION = 64  # tokens whose prediction is compared
_ANIMALS = (
    "walrus", "otter", "falcon", "badger", "camel", "rabbit",
    "tiger", "salmon", "spider", "donkey", "turtle", "beaver",
)  # fmt: skip
_FIRST_FACT = 24  # no fact lies in the first block, or in the last tokens: these stay exact
_TAIL = 64


@dataclass(frozen=True)
class Part:
    """Tokens that follow the context. The model is given the first ones, and predicts the rest."""

    tokens: list[int]
    given: int


@dataclass(frozen=True)
class Task:
    context: list[int]
    parts: list[Part]  # the true continuation of the text, then the questions


@dataclass(frozen=True)
class Grade:
    kl: float  # nats for each token of the continuation
    answer_kl: float  # the same for the tokens of the answers
    top1: float  # the share of the continuation at which the likeliest token is the exact KV's
    right: int  # answers whose tokens are all the likeliest

    def __str__(self) -> str:
        return (
            f"KL {self.kl:.4f} nat, of the answers {self.answer_kl:.4f} nat, "
            f"top-1 {100 * self.top1:.1f} %, {self.right} right"
        )


def plant(tokenizer: Any, text: Sequence[int], tokens: int, seed: int) -> Task:
    """A context of so many tokens, from a text that is at least as long. It has four secret numbers
    and a table of twelve keys. The questions ask for the numbers and for four keys."""
    rng = random.Random(seed)
    secrets = [
        (f"\nThe secret number of the {animal} is ", str(rng.randrange(10_000, 100_000)))
        for animal in rng.sample(_ANIMALS, 4)
    ]
    table = [
        (f"\n{key:04x} = ", str(rng.randrange(1000, 10_000)))
        for key in rng.sample(range(1 << 16), 12)
    ]
    facts = [encode(tokenizer, f"{question}{answer}.\n") for question, answer in secrets]
    rows = "".join(itertools.chain(*table))
    facts.insert(rng.randrange(len(facts) + 1), encode(tokenizer, f"\nTable of keys:{rows}\n\n"))
    room = tokens - sum(map(len, facts))
    if (lack := _FIRST_FACT + len(facts) + _TAIL - room) > 0:
        raise ValueError(f"a context of {tokens} tokens cannot hold the facts; add {lack} or more")
    cuts = [0, *sorted(rng.sample(range(_FIRST_FACT, room - _TAIL), len(facts))), room]
    context = []
    for (begin, end), fact in zip(itertools.pairwise(cuts), [*facts, []], strict=True):
        context += [*text[begin:end], *fact]
    asked = secrets + [(f"\nFrom the table:{key}", value) for key, value in rng.sample(table, 4)]
    continuation = Part(list(text[room : room + CONTINUATION + 1]), 1)
    return Task(context, [continuation, *(_question(tokenizer, *each) for each in asked)])


def plant_all(
    tokenizer: Any, texts: Sequence[str], tokens: int, contexts: int, seed: int
) -> list[Task]:
    """At most `contexts` tasks. Without texts, it takes some that come with Python."""
    runs = windows(tokenizer, texts or default_texts("quality"), tokens, contexts)
    return [plant(tokenizer, run, tokens, seed * 1000 + i) for i, run in enumerate(runs)]


def _question(tokenizer: Any, question: str, answer: str) -> Part:
    """A tokenizer may join the question's last blank with the answer."""
    alone, whole = encode(tokenizer, question), encode(tokenizer, question + answer)
    given = next((i for i, token in enumerate(alone) if token != whole[i]), len(alone))
    return Part(whole, given)


def predict(model: Any, task: Task, cache: Any) -> list[torch.Tensor]:
    """For each part, the log-probabilities at the tokens that it does not give. One pass of the
    model serves all parts: each attends to the context in `cache`, and to itself."""
    past, device = len(task.context), model.device
    tokens, positions, numbers, outputs = torch.tensor(
        [
            (token, past + i, number, i + 1 >= part.given)
            for number, part in enumerate(task.parts)
            for i, token in enumerate(part.tokens[:-1])
        ],
        device=device,
    ).T
    mask = torch.zeros(len(tokens), past + len(tokens), dtype=model.dtype, device=device)
    mask[:, past:].masked_fill_(~(numbers[:, None] == numbers).tril(), -torch.inf)
    logits = call_with_cache(
        model, cache, tokens[None], position_ids=positions[None], attention_mask=mask[None, None],
        logits_to_keep=outputs.nonzero()[:, 0],
    ).logits[0]  # fmt: skip
    counts = [len(part.tokens) - part.given for part in task.parts]
    return list(logits.float().log_softmax(-1).split(counts))


def grade(task: Task, got: Sequence[torch.Tensor], exact: Sequence[torch.Tensor]) -> Grade:
    """Both are results of predict()."""
    kl = [(want.exp() * (want - each)).sum(-1) for each, want in zip(got, exact, strict=True)]
    right = [
        each.argmax(-1).tolist() == part.tokens[part.given :]
        for each, part in zip(got[1:], task.parts[1:], strict=True)
    ]
    top1 = (got[0].argmax(-1) == exact[0].argmax(-1)).float().mean()
    return Grade(float(kl[0].mean()), float(torch.cat(kl[1:]).mean()), float(top1), sum(right))
