"""The public data on which the semantic cache is tested and measured, and how a stream is scored.

The files lie in the folder semantic/ beside that of TERRACE_TRACES, by default ../shared/semantic.
"""

import csv
import io
import json
import os
import pathlib
from typing import NamedTuple

_TRACES = os.environ.get("TERRACE_TRACES") or pathlib.Path(__file__).parents[3] / "shared/traces"
FOLDER = pathlib.Path(_TRACES).parent / "semantic"
MISSING = f"no folder {FOLDER} beside that of TERRACE_TRACES"
MISS, RIGHT, WRONG = range(3)


def _text(name):
    try:
        import zstandard

        opened = zstandard.open(FOLDER / name)
    except ImportError:  # only the adapters' environment has it
        import pyarrow

        opened = pyarrow.input_stream(FOLDER / name, compression="zstd")
    with opened as stream:
        return stream.read().decode()


def banking77():
    """(question, intent), sorted by intent within the training part and within the test part."""
    files = (_text(f"banking77_{part}.csv.zst") for part in ("train", "test"))
    return [tuple(row) for text in files for row in list(csv.reader(io.StringIO(text)))[1:]]


def pairs():
    """GPTCache's paraphrases as (text, the number of its pair). Many pairs resemble others."""
    listed = json.loads(_text("gptcache_mock_data.json.zst"))
    return [(pair[side], str(i)) for i, pair in enumerate(listed) for side in ("origin", "similar")]


def cast():
    """For each dialogue of CAsT 2020, its turns as (as it was asked, rewritten to stand alone)."""
    return [
        [(turn["raw_utterance"], turn["manual_rewritten_utterance"]) for turn in topic["turn"]]
        for topic in json.loads(_text("cast2020_manual_topics.json.zst"))
    ]


def answers(name):
    """A set of semantic_answers.json, which describes itself."""
    return json.loads(pathlib.Path(__file__).with_name("semantic_answers.json").read_text())[name]


def rewordings(words):
    """(an answer of 20, 65 or 200 words, its rewording, that with one wrong fact)"""
    sets = json.loads(pathlib.Path(__file__).with_name("semantic_rewordings.json").read_bytes())
    return [
        (each["answer"], each["reworded"], each["reworded"].replace(*each["change"]))
        for each in sets[str(words)]
    ]


def sample(rows, intents, each, rng):
    """`each` different questions of so many intents, or of the named ones, in random order."""
    questions = {}
    for question, intent in dict(rows).items():
        questions.setdefault(intent, []).append(question)
    if isinstance(intents, int):
        intents = rng.sample([i for i in sorted(questions) if len(questions[i]) >= each], intents)
    chosen = [(q, intent) for intent in intents for q in rng.sample(questions[intent], each)]
    return rng.sample(chosen, len(chosen))


class Score(NamedTuple):
    """Shares, 0 to 1."""

    hits: float
    wrong: float  # of the requests
    wrong_of_hits: float


def score(outcomes):
    wrong, hits = outcomes.count(WRONG), len(outcomes) - outcomes.count(MISS)
    return Score(hits / len(outcomes), wrong / len(outcomes), wrong / max(hits, 1))


def thirds(outcomes):
    count = len(outcomes)
    return [score(outcomes[count * i // 3 : count * (i + 1) // 3]) for i in range(3)]


def play(cache, stream, **options):
    """Asks each (question, answer) as an application would. Returns the outcomes."""
    outcomes = []
    for question, answer in stream:
        if found := cache.check(question, **options):
            outcomes.append(RIGHT if found.answer == answer else WRONG)
        else:
            outcomes.append(MISS)
            cache.store(question, answer, **options)
    return outcomes


class Remembered:
    """An embedding that computes the vectors of `texts` beforehand, in batches."""

    def __init__(self, embedding, texts):
        self.identity, self.reads, self._embedding = embedding.identity, embedding.reads, embedding
        self.vectors = dict(zip(texts, embedding.embed_batch(texts), strict=True))

    def embed_batch(self, texts):
        return [self.vectors.get(text) or self._embedding.embed(text) for text in texts]


def play_dialogues(cache, dialogues):
    """Stores each later turn of each dialogue. Then asks it again in its own dialogue, in that
    dialogue with other case and punctuation in the last five questions, and behind as many turns of
    three other dialogues. The answers between the turns are all alike, so only the questions tell
    dialogues apart. Returns the share of hits for each of the three."""

    def chat(questions, change=str):
        texts = [*questions[:-5], *map(change, questions[-5:])]  # earlier ones must match exactly
        turns = [({"role": "user", "content": text}, _REPLY) for text in texts]
        return [message for turn in turns for message in turn][:-1]

    def retyped(text):
        return text.lower().rstrip("?.") + " "

    asked = [[question for question, _ in turns] for turns in dialogues]
    later = [(d, t) for d, turns in enumerate(asked) for t in range(1, len(turns))]
    for d, t in later:
        assert cache.store(chat(asked[d][: t + 1]), dialogues[d][t][1])
    hits = {"same": [], "retyped": [], "other": []}
    for d, t in later:
        for kind, change in (("same", str), ("retyped", retyped)):
            found = cache.check(chat(asked[d][: t + 1], change))
            hits[kind].append(found.answer == dialogues[d][t][1])
        others = [turns for turns in asked[d + 1 :] + asked[:d] if len(turns) >= t]
        hits["other"] += [cache.check(chat([*turns[:t], asked[d][t]])).hit for turns in others[:3]]
    return {kind: sum(found) / len(found) for kind, found in hits.items()}


_REPLY = {"role": "assistant", "content": "Here is what I found."}
