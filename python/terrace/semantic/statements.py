"""What an answer states: its sentences, without layout, greetings and offers of more help."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise

from terrace.semantic import guards
from terrace.semantic.courtesy import is_plain
from terrace.semantic.guards_languages import words

Words = tuple[str, ...]

_CODE = re.compile(r"(```.*?(?:```|\Z))", re.DOTALL)
_BOLD = re.compile(r"(?<![a-zA-Z\d)*/])\*\*(?=\S)([^*\n]+)(?<=\S)\*\*(?![a-zA-Z\d(])")
_NUMBERED = re.compile(r"^(\d{1,3})[.)] +", re.MULTILINE)
_LAYOUT = re.compile(r"^(?:[-*•]|#+) +|^[-=*_|: ]{3,}$", re.MULTILINE)
_ITEM = re.compile(r"(?:^(?:[-*•]|\d+[.)]) +|:\n+)(\S.*)", re.MULTILINE)
_NESTED = re.compile(r"^([ \t]+)(?=\S)", re.MULTILINE)
_SENTENCE_END = re.compile(r"\n|(?<=[.!?;])(?<![ .][A-Za-z]\.)\s|(?<=[\u3002\uff01\uff1f\uff1b])")
_CLAUSE_END = re.compile(r"[,:]\s|\s[-\u2013]\s|[\u2014\uff0c\uff1a]")
# Punctuation, and other spellings of the same words
_SPELLINGS = {
    r"(?<=\S)(?<!\bno(?=,))(?:[.,;:]|(?<!\d)(?<!\b[a-z])!)(?=[\s\"')]|$)|[\"`\u201c\u201d]": "",
    r"[\u2014\u3001\u3002\uff01\uff0c\uff1a\uff1b]": " ",
    r"\bcan(?:'t|not)": "can not", r"\bwon't": "will not", r"n't\b": " not", r"'ll\b": " will",
    r"'re\b": " are", r"'ve\b": " have", r"\b(it|that|there|here)'s": r"\1 is",
    r"(?<!not )(?<!what you )\b(?:will )?(?:have|has|needs?) to\b": "must",
    r"\b(?:is|are) able to\b": "can", r"^should\b": "if", r"\bhalf an hour": "30 minutes",
    r"\b([ap])\.m\b": r"\1m", r"'m\b": " am", r" percent\b": "%", "\u2013": "-",
    r"(?:^a|(?-i:\ba)|\ban|\bthe) (?!few|little)(?=[\w$€£])": "",
}  # fmt: skip
# Code, addresses, options, camelCase and units such as Mb
_LITERAL = re.compile(
    r"(?s)(```.*?(?:```|\Z))|`([^`\n]+)`|(\b[\w-]{2,64}(?:[._/@]\w{2,})+|\B--?[a-zA-Z]+"
    r"|\b[a-z]+[A-Z]\w*)|\d ?([KMGT]i?[bBW])"
)
# Ways to lead into the same advice
_LEAD_IN = re.compile(
    r"^(?:(?:please|just|simply|go ahead and|(?:make|be) sure (?:to|that you|you)"
    r"|you (?:can|should|must|will want to)(?! not)|(?:all|what) you (?:\w+ ){0,3}do is(?: to)?"
    r"|(?:best|easiest|simplest|quickest) way(?: to do \w+)? is to|(?:note|remember) that) )+"
)
FILLERS = words("is are be do does that which your simply please and 😊")
_GRAMMAR = FILLERS | words(
    "i me my we us our you they them their its this these those there here was were been am has "
    "have had did to of in on at by for from with as into out up off over about or but if when "
    "while since because how what where not no get can could may might should must will would ? "
    "it then just also so ( ) ' s"
)


class Passage:
    """Statements in a row. `wordings` has the words of each, and `parts` the content of each."""

    def __init__(self, statements: Sequence[str]) -> None:
        self.statements, self.text = statements, " ".join(statements)
        self.literals = tuple(map("".join, _LITERAL.findall(self.text)))
        self.wordings = list(map(words_of, statements))
        self.parts = list(map(content_of, self.wordings))
        self.words, self.content = sum(self.wordings, ()), sum(self.parts, ())
        bare = (_LEAD_IN.sub("", " ".join(each)).split() for each in self.wordings)
        self.bare = tuple(word for each in bare for word in each)  # the words without lead-ins


def statements_of(answer: str, courteous: Callable[[str], bool] = lambda _: False) -> list[str]:
    """A block of code is one statement. Courtesies go from both ends, unless they are all.
    `courteous` can recognize more courtesies than is_plain() does."""
    answer = textwrap.dedent(answer).strip()
    items = list(map(str.strip, _ITEM.findall(answer)))  # "- Good" is no courtesy
    numbers = [int(number) for number in _NUMBERED.findall(answer)]
    if numbers[:2] == [1, 2] and all(b in (1, a + 1) for a, b in pairwise(numbers)):
        answer = _NUMBERED.sub("", answer)
    sentences: list[str] = []
    for i, part in enumerate(_CODE.split(answer)):
        plain = _LAYOUT.sub("", _BOLD.sub(r"\1", part.replace("\u2019", "'")))
        depths = sorted(set(_NESTED.findall(plain)))
        for depth, indent in enumerate(depths, 1):  # it says to which item an item belongs
            plain = re.sub(f"(?m)^{indent}(?=\\S)([-*•] +)?", "> " * depth, plain)
        sentences += [part] if i % 2 else filter(None, map(str.strip, _SENTENCE_END.split(plain)))
    kept = list(sentences)
    for end in (0, -1):
        while kept and kept[end][0] not in '`"' and kept[end] not in items:
            kept[end] = _unframed(kept[end], courteous)
            if kept[end]:
                break
            del kept[end]
    return kept or sentences


def words_of(text: str) -> Words:
    """Without articles and punctuation. Only a single letter keeps its case, as in %Y."""
    for pattern, spelling in _SPELLINGS.items():
        text = re.sub(pattern, spelling, text, flags=re.IGNORECASE)
    return tuple(t if len(t) == 1 and t != "I" else t.casefold() for t in guards.tokens_of(text))


def content_of(found: Iterable[str]) -> Words:
    """The roots of the words that are more than grammar."""
    return tuple(guards.stem(word)[:5] for word in map(str.casefold, found) if word not in _GRAMMAR)


def _unframed(sentence: str, courteous: Callable[[str], bool]) -> str:
    def is_frame(clause: str) -> bool:
        # A few words may be a condition, such as "as you go higher", and look like a courtesy.
        return is_plain(clause) or (len(guards.tokens_of(clause)) >= 5 and courteous(clause))

    if is_plain(sentence):
        return ""
    while (end := _CLAUSE_END.search(sentence)) and is_frame(sentence[: end.start()]):
        sentence = sentence[end.end() :].lstrip()
    ends = list(_CLAUSE_END.finditer(sentence))
    if ends and ends[-1][0][0] not in ":\uff1a" and is_frame(sentence[ends[-1].end() :]):
        sentence = sentence[: ends[-1].start()] + "."
    return "" if is_plain(sentence) or courteous(sentence) else sentence
