"""Generated questions about six short documents: three on people, three on their employers.

Each fact has two look-alikes in other documents, so a guess is right one time in three. Such
documents are the hard case for the reuse of their KV. The same seed gives the same world.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

SYSTEM = "Answer the question from the documents."
SEPARATOR = "\n\n"  # follows each document, and belongs to none
PASSAGE_WORDS = 70  # around the facts of one document

_PEOPLE = "Anna Boris Clara David Elena Felix Greta Hugo Irene Jonas Karen Leo Maria Oscar"
_FIRMS = "Zenith Falcon Orion Maple Atlas Comet Harbor Summit Beacon Cedar Vertex Aurora"
_CITIES = "Oslo Madrid Vienna Dublin Prague Lisbon Tokyo Cairo Boston Denver Sydney Berlin"
_INSTRUMENTS = "piano violin guitar flute drums trumpet cello harp"
_GOODS = "bicycles furniture shoes lamps clocks toys paper boats paint tools"
_ON_PEOPLE = (
    "Friends describe a calm and patient person.",
    "Weekends are kept free for long walks.",
    "The family has a small garden behind the house.",
    "Colleagues value the careful reports.",
)
_ON_FIRMS = (
    "Sales have grown slowly in recent years.",
    "A second factory is being planned.",
    "Most customers order by mail.",
    "The founders still own most of the shares.",
)
# A sentence of filler has one choice from each row. No word of it is the answer to a question.
_FILLER = (
    "In early spring|After the long drought|During the last century|According to an old survey|"
    "In most years|Towards the end of autumn|Before the railway came|On the northern side",
    "the river|the old road|a narrow canal|the coastal path|a line of hills|the forest|"
    "a stone wall|the county border|a strip of marsh|the glacier",
    "divided|protected|surrounded|crossed|bordered|shaped|reached|sheltered",
    "the lower meadows|several small farms|the eastern valley|a group of lakes|the wheat fields|"
    "two quiet villages|the ruins of a mill|a wide plain|the orchards",
    "as the maps of that time show|although few records remain|which slowed all travel|"
    "and little has changed since|until a flood changed the land|where many birds nest today|"
    "while the climate grew milder|but the soil stayed poor",
)
_MARK = "\0"  # stands for the user's message in a chat template


@dataclass(frozen=True)
class Question:
    text: str
    beginning: str  # of the answer; the model continues it
    label: str  # the right continuation, with its leading blank
    candidates: tuple[str, ...]  # the label and its two look-alikes, sorted
    two_hop: bool  # the answer needs facts of two documents


@dataclass(frozen=True)
class World:
    documents: list[str]  # six, shuffled
    questions: list[Question]  # four, of which one is two-hop


def world(seed: int, passages: Sequence[str] = ()) -> World:
    """With `passages`, the facts of each document stand at a random place in the first
    PASSAGE_WORDS words of a random passage. The facts and the questions stay the same."""
    rng = random.Random(seed)
    people, firms, cities, instruments, goods = (
        rng.sample(names.split(), 3) for names in (_PEOPLE, _FIRMS, _CITIES, _INSTRUMENTS, _GOODS)
    )
    facts = []
    for i, (person, firm) in enumerate(zip(people, firms, strict=True)):
        facts += [
            f"Aged {rng.randint(24, 63)}, {person} plays the {instruments[i]}. "
            f"{person} works for {firm}. {rng.choice(_ON_PEOPLE)}",
            f"Founded in {rng.randint(1950, 2015)}, {firm} makes {goods[i]}. "
            f"{firm} is based in {cities[i]}. {rng.choice(_ON_FIRMS)}",
        ]
    rng.shuffle(facts)
    if passages:
        facts = [_surround(text, rng.choice(passages), rng) for text in facts]

    def ask(text: str, beginning: str, answers: list[str], i: int, hops: int = 1) -> Question:
        candidates = tuple(sorted(f" {answer}" for answer in answers))
        return Question(text, beginning, f" {answers[i]}", candidates, hops == 2)

    questions = [
        ask(f"What does {people[0]} play?", f"{people[0]} plays the", instruments, 0),
        ask(f"Where is {firms[1]} based?", f"{firms[1]} is based in", cities, 1),
        ask(f"Where does {people[2]} work?", f"{people[2]}'s company is based in", cities, 2, 2),
        ask(f"What does {firms[0]} make?", f"{firms[0]} makes", goods, 0),
    ]
    return World([f"Document: {text}" for text in facts], questions)


def _surround(facts: str, passage: str, rng: random.Random) -> str:
    words = passage.split()[:PASSAGE_WORDS]
    cut = rng.randint(0, len(words))
    before, after = (
        " ".join(part).rstrip(".,") + "." if part else "" for part in (words[:cut], words[cut:])
    )
    return f"{before} {facts} {after}".strip()


def filler(seed: int, words: int) -> str:
    """Neutral text of exactly so many words, for use as a passage."""
    rng = random.Random(f"filler {seed}")
    text: list[str] = []
    while len(text) < words:
        when, subject, verb, object_, remark = (rng.choice(row.split("|")) for row in _FILLER)
        text += f"{when}, {subject} {verb} {object_}, {remark}.".split()
    return " ".join(text[:words])


def layout(
    tokenizer: Any, documents: Sequence[str], question: Question
) -> tuple[list[int], list[tuple[int, int]]]:
    """The token ids of the chat prompt, which ends with the beginning of the answer, and the range
    [begin, end) of each document. `tokenizer` is one of transformers, with a chat template.

    Each part is encoded alone, so the tokens of a document do not depend on its place."""

    def encode(text: str) -> list[int]:
        return list(tokenizer.encode(text, add_special_tokens=False))

    chat = [{"role": "system", "content": SYSTEM}, {"role": "user", "content": _MARK}]
    template = tokenizer.apply_chat_template(chat, tokenize=False, add_generation_prompt=True)
    lead, end = template.split(_MARK)
    tokens, ranges = encode(lead), []
    for document in documents:
        begin = len(tokens)
        tokens += encode(document)
        ranges.append((begin, len(tokens)))
        tokens += encode(SEPARATOR)
    return tokens + encode(question.text + end + question.beginning), ranges
