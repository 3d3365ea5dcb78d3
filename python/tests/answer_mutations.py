"""Changes what an answer states, in one place. It shares no code or list with the comparison."""

import html
import re

_WORDS = {
    "unit": "seconds minutes hours days weeks months years; second minute hour day week month year;"
    "bytes bits words lines; kg g mg lb; km cm mm miles; ml cl; KB MB GB; cups spoons",
    "modal verb": "can must should; may must will; might will; could must",
    "quantifier": "all some; most few; always sometimes; usually rarely; every one; often seldom",
    "connective": "before after; and or; if unless; because although; with without; from to",
    "opposite": "more less; first last; new old; large small; same opposite; simple complex;"
    "start finish; high low; useful harmful; common rare; free paid; slower faster; keep discard",
}
_NAMES = ("Ruby", "Oslo", "Miriam", "Fedora", "Siemens", "Tuesday")
_SENTENCE = r"(?m)(?:^|(?<=[.!?] ))[A-Z][^.!?\n]{15,}[.!?](?=\s|$)"


def _replace(pattern, change):
    def mutate(text, rng):
        if not (found := list(re.finditer(pattern, text))):
            return text
        at = rng.choice(found)
        return text[: at.start()] + change(at[0], rng) + text[at.end() :]

    return mutate


def _exchange(pattern):
    def mutate(text, rng):
        if len(found := list(re.finditer(pattern, text))) < 2:
            return text
        first = rng.randrange(len(found) - 1)
        a, b = found[first], rng.choice(found[first + 1 : first + 3])
        return text[: a.start()] + b[0] + text[a.end() : b.start()] + a[0] + text[b.end() :]

    return mutate


def _other_word(sets):
    others = {word: each.split() for each in sets.split(";")[::-1] for word in each.split()}
    return _replace(
        rf"(?<= )(?:{'|'.join(others)})(?=[ .,])",
        lambda word, rng: rng.choice([other for other in others[word] if other != word]),
    )


def _word_of_elsewhere(text, rng):
    nouns = re.findall(pattern := r"(?<=\bthe )[a-z]{4,}\b", text)
    return _replace(
        pattern, lambda old, _: rng.choice([n for n in nouns if n[:4] != old[:4]] or [old])
    )(text, rng)


MUTATIONS = {
    "items exchanged": _exchange(r"(?m)(?:(?<=^[-*] )|(?<=^\d\. )).+"),
    "sentences exchanged": _exchange(_SENTENCE),
    "headings or speakers exchanged": _exchange(r"(?m)^#+ .+|^[A-Z*][\w* ]{2,40}:\**"),
    "conditions exchanged": _exchange(r"\b(?:If|When|Once) [^,.\n]+,"),
    "names exchanged": _exchange(r"(?<=[a-z,] )[A-Z][a-z]+\b"),
    "numbers exchanged": _exchange(r"(?<=[ $€])\d+\b"),
    "digit": _replace(r"(?<=.)\d", lambda old, rng: rng.choice("123456789".replace(old, ""))),
    "name": _replace(r"(?<=[a-z,] )[A-Z][a-z]+\b", lambda _, rng: rng.choice(_NAMES)),
    "negation added": _replace(
        r"\b(?:is|are|was|can|will|should|must) (?!not|no\b|never)", lambda old, _: old + "not "
    ),
    "negation dropped": _replace(r" not\b| never\b|(?<=[os])n['\u2019]t", lambda *_: ""),
    "sentence dropped": _replace(_SENTENCE, lambda *_: ""),
    "clause dropped": _replace(r",? (?:if|unless|when|but|until) [^,.\n]+(?=\.)", lambda *_: ""),
    "noun": _word_of_elsewhere,
    **{kind: _other_word(sets) for kind, sets in _WORDS.items()},
}


def mutants(text, rng):
    """(kind, the changed text), for each kind that finds a place."""
    changed = ((kind, mutate(text, rng)) for kind, mutate in MUTATIONS.items())
    return [(kind, mutant) for kind, mutant in changed if mutant != text]


_MARKDOWN = {
    r"\s+": " ", r"<li\b.*?>\s*(<p>)?\s*": "\n- ", r"<dt\b.*?>": "\n### ",
    r"</?(p|dd|ul|ol|tr)\b.*?>": "\n", r"</?code.*?>": "`", "<.*?>": "", r" *\n\s*": "\n",
}  # fmt: skip


def answers_in(page):
    """The texts of 15 to 260 words between two headings of an HTML page, without blocks of code."""
    for part in re.split(r"(?s)<h[1-4][ >].*?</h[1-4]>", page)[1:-1]:
        text = re.sub(r"(?s)<pre.*?</pre>", "<p>", part)
        for pattern, markdown in _MARKDOWN.items():
            text = re.sub(pattern, markdown, text)
        if 15 <= len(text.split()) <= 260 and "Table of Contents" not in text:
            yield html.unescape(text).strip()
