"""Recognizes greetings, thanks and offers of more help, by their words or by their meaning."""

from __future__ import annotations

import functools
import json
import pathlib
import re
from typing import Any

from terrace.semantic import guards
from terrace.semantic.embedding import OnnxEmbedding
from terrace.semantic.models import package

_EXAMPLES = json.loads(pathlib.Path(__file__).with_name("courtesy_examples.json").read_bytes())
# A courtesy has one of these words, and no others but neutral ones.
_COURTEOUS = frozenset(
    """hi hello hey greetings welcome thanks thank sorry apologies apologize sure certainly course
    absolutely okay ok alright gladly glad happy pleasure great good excellent nice hope hopefully
    help helps helped helpful helping assist assistance question questions ask asking asked know
    explain answer answers understand understood luck cheers regards wishes
    enjoy else further here sort sorted short basically unclear unfortunately got
    好 亲 谢""".split()  # noqa: SIM905
)
_NEUTRAL = frozenset(
    """a an the i me my we us our you your it its this that these those there what how anything
    something everything any all some other more much very so too again also and or but if as to of
    for with in on at out up about through from is are am was be been do does did have has had can
    could would should will s d m ll re ve let just please feel need needs want like
    take look go back come reach reaching touch contact contacting hear see tell give say walk
    quick quickly simple easy fix solve solves resolve works work clear clears things thing way one
    day today time anytime wonderful lovely best kind right common detail details information
    follow message trouble then always care useful goes well 您 你 的""".split()  # noqa: SIM905
)
_IDIOM = re.compile(
    r"^(no|not a) (problem|worries)|(n't| not|not to) (hesitate|worry)|feel free"
    r"|^good (morning|afternoon|evening)"
)
_FACT = re.compile(r"\d|\b(yes|ja|nein|oui|sí|sì|sim|да|нет)\b|^(non?|não)\W*$")
_ADDRESS = re.compile("(Dear|Hi|Hello),? [A-Z][a-z]")
_RIDGE = 0.3
# The examples of courtesies score about 1. Those of statements score about 0, as does all that is
# unrelated. The multilingual embedding finds all sentences more alike.
_SCORE_MIN, _MULTILINGUAL_SCORE_MIN = 0.4, 0.45
_CHARS = range(4, 140)


def is_plain(text: str) -> bool:
    tokens = guards.tokens_of(_IDIOM.sub(" okay", text.casefold()))
    words = {token for token in tokens if any(map(str.isalnum, token))}
    return bool(words & _COURTEOUS) and words <= _COURTEOUS | _NEUTRAL


@functools.lru_cache(4096)
def seems(text: str, embedding: OnnxEmbedding, english: bool) -> bool:
    """Whether the sentence or clause states nothing. A number, a name, a yes or a no is a fact."""
    plain = _IDIOM.sub("", text.casefold())
    states = (
        _FACT.search(plain)
        or _ADDRESS.match(text)
        or (english and "not" in guards.signature(plain))
    )
    if states or len(text) not in _CHARS or len(guards.tokens_of(text)) < 2:
        return False
    examples, weights = _regression(embedding, english)
    score = weights @ (examples @ embedding.embed_batch([text])[0]).clip(0) ** 3
    return bool(score > (_SCORE_MIN if english else _MULTILINGUAL_SCORE_MIN))


@functools.cache
def _regression(embedding: OnnxEmbedding, english: bool) -> tuple[Any, Any]:
    """Kernel ridge regression. The kernel is the cosine's cube: about 0 for unrelated texts."""
    np, courtesies = package("numpy"), _EXAMPLES["courtesies"]
    texts = [text for text in courtesies + _EXAMPLES["statements"] if text.isascii() or not english]
    examples = np.array(embedding.embed_batch(texts))
    kernel = (examples @ examples.T).clip(0) ** 3 + _RIDGE * np.eye(len(texts))
    return examples, np.linalg.solve(kernel, [float(text in courtesies) for text in texts])
