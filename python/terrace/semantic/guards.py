"""Differences between two texts that embeddings hardly see: numbers, negations, and entities in
exchanged places."""

from __future__ import annotations

import re
import unicodedata

from terrace.semantic import guards_chinese, guards_languages, guards_swaps

_SMALL = (
    "zero one two three four five six seven eight nine ten eleven twelve thirteen fourteen fifteen "
    "sixteen seventeen eighteen nineteen"
)
_DIGITS_OF = {word: str(value) for value, word in enumerate(_SMALL.split())}
_NUMBER_WORD = re.compile(
    r"(twen|thir|for|fif|six|seven|eigh|nine)t(y|ies|ieths?)|(thir|four|fif|six|seven|eigh|nine)teenths?"
    r"|(hundred|thousand|(m|b|tr|quadr)illion)(th)?s?|first|second|once|twice|thrice|half|halves"
    r"|(third|fourth|fifth|sixth|seventh|eighth|ninth|tenth|eleventh|twelfth|quarter|dozen)s?"
    r"|single|double|triple|quadruple|lakhs?|crores?"
)
_ROMAN = re.compile(r"(?!I$)(?=.)X{0,3}(IX|IV|V?I{0,3})|(?=..)x{0,3}(ix|iv|v?i{0,3})")
# These count in a text that has a number.
_OPERATORS = re.compile(r"[-+*/^%<>=]|plus|minus|negative|times|divided|squared|cubed|percent")
_NEGATION = re.compile(
    r"no|not|never|none|nothing|nobody|nowhere|neither|nor|non|without|cannot|unable|except"
    r"|excluding|hardly|barely|scarcely|\w+n't"
    r"|(do|does|did|is|are|was|were|has|have|had|ca|wo|would|could|should|must|need|ai)nt"
    # The most common ones of German, French, Spanish, Italian, Portuguese, Dutch and Russian
    r"|nicht|nie|kein(e[mnrs]?)?|ohne|pas|jamais|sans|nunca|sin|senza|não|sem|niet|geen|не|нет|без"
)
_PREFIXES = ("un", "in", "im", "il", "ir", "dis", "non", "de", "anti", "mis", "ab", "a")
_FILLERS = frozenset(
    "a an the my your our their his her its this that it i you we they he she me to be been being "  # noqa: SIM905
    "is are am was were do does did have has had yet even ever really any still".split()
)
_TOKEN = re.compile(
    r"[\u3040-\u9fff]"  # a script without spaces
    r"|(?:(?<!\w)\.(?=\d))?(?:[^\W_\u3040-\u9fff]|(?<=\d)[.,:](?=\d)|(?<=[nN])'(?=[tT]\b))+"
    r"|(?<![^\W\d])-|-(?=\d)|[^\w\s-]"  # a hyphen after a letter joins words
)


def tokens_of(text: str) -> list[str]:
    """Words, numbers and single symbols."""
    text = re.sub("[\u2018\u2019\u02bc\u00b4`]", "'", text).replace("\u2212", "-")
    return _TOKEN.findall(unicodedata.normalize("NFC", text))


def signature(text: str) -> tuple[str, ...]:
    """The numbers of a text in their order, and a mark for each negation. Texts whose signatures
    differ do not have the same answer. Entries store its digest, so it must not change for English
    text."""
    text = unicodedata.normalize("NFC", text)
    text = guards_chinese.in_english(guards_languages.in_english(text))
    numbers: list[str] = []
    negations: list[str] = []
    counted = False
    for token in tokens_of(text):
        word = token.casefold()
        if _is_number(token, word):
            numbers.append(_DIGITS_OF.get(word, word))
            counted = True
        elif _OPERATORS.fullmatch(word) or unicodedata.category(word[0]) in ("Sc", "Sm"):
            numbers.append(word)
        elif _NEGATION.fullmatch(word):
            negations.append("not")
    return (*(numbers if counted else ()), *negations)


def opposed(first: str, second: str) -> bool:
    """Whether one text negates a word that the other has without negation, as in "safe" and
    "unsafe", or in "paid but not sent" and "sent but not paid". Also whether two entities have
    changed places, as in "dollars to euros" and "euros to dollars"."""
    a, b = ([token.casefold() for token in tokens_of(text)] for text in (first, second))
    return (
        _negates(a, b)
        or _negates(b, a)
        or guards_chinese.opposed(first, second)
        or guards_swaps.swapped(first, second)
    )


def _is_number(token: str, word: str) -> bool:
    if "\u3400" <= word <= "\u9fff":  # a numeral that is left here is part of an ordinary word
        return False
    return (
        word in _DIGITS_OF
        or (not (word.isascii() and word.isalpha()) and any(map(str.isnumeric, word)))
        or bool(_NUMBER_WORD.fullmatch(word) or _ROMAN.fullmatch(token))
    )


def _negates(words: list[str], others: list[str]) -> bool:
    own, other = _negated(words), _negated(others)
    if (own - other) & set(map(stem, others)) and (other - own) & set(map(stem, words)):
        return True
    missing = set(others) - set(words)
    for word in set(words) - set(others):
        roots = [word[len(prefix) :] for prefix in _PREFIXES if word.startswith(prefix)]
        if word.endswith("less"):
            roots.append(word[:-4])
        for root in roots:
            forms = {root, f"en{root}", f"in{root}", f"{root}ful"}
            if len(root) >= 3 and forms & missing:
                return True
    return False


def _negated(words: list[str]) -> set[str]:
    """The stem of the first word with a meaning after each negation."""
    stems, pending = set(), False
    for word in words:
        if _NEGATION.fullmatch(word):
            pending = True
        elif pending and word.isalnum() and word not in _FILLERS:
            stems.add(stem(word))
            pending = False
    return stems


def stem(word: str) -> str:
    return re.sub(r"(?<=...)(ing|ed|es|e|s)$", "", word)
