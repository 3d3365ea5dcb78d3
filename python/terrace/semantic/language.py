"""Tells English from other languages, to choose the models, and two languages from each other."""

from __future__ import annotations

import re
from typing import Any

from terrace.semantic.guards import tokens_of
from terrace.semantic.models import Preloaded, package

_CHARS_READ = 2000
_WORD = re.compile(r"[^\W\d_]+")
_OTHER_SCRIPT = re.compile(r"[^\x00-\u024f\u1e00-\u1eff]")
_ENGLISH = frozenset(
    "the of and to it that what how why when where which who my your you can could would should "  # noqa: SIM905
    "does did have has are be been not with for from this there about if or get need want please "
    "i is do at by will s t".split()
)
# Frequent words of languages in the Latin script, without those that English has too.
_OTHER = frozenset(
    # German and Dutch
    "ich ist das der und nicht wie wo kann mein meine meinen ein eine einen zu mit wird sie wir "  # noqa: SIM905
    "warum wann welche habe gibt bitte auf von es den dem im ik het een hoe mijn niet wat waar "
    "kan voor zijn van "
    # French, Spanish, Portuguese and Italian
    "je le les est une pas que qui des du mon mes pourquoi quel quelle vous avec dans et puis "
    "votre de la el los las una por para como mi puedo con del se cual donde quiero su tengo en "
    "meu minha uma posso qual quero onde il che di mio mia sono della dove perche voglio un "
    # Scandinavian languages, Polish, Czech, Turkish and Indonesian
    "jag jeg hur hvordan och og ikke inte jak nie czy jest moje na bir ve ne benim nedir saya "
    "bagaimana apa yang tidak cara untuk".split()
)


def is_english(text: str) -> bool:
    """True also if nothing speaks for another language, as with a name or a formula."""
    english = other = 0
    for word in _WORD.findall(text[:_CHARS_READ].casefold()):
        if _OTHER_SCRIPT.search(word):
            other += max(1, len(word) // 2)  # a script without spaces has several words here
        else:
            other += word in _OTHER or not word.isascii()
            english += word in _ENGLISH
    return english >= other


def _identifier(name: str) -> Any:
    module = package(f"{name}.langid")
    model = module.LanguageIdentifier.from_model_file(module.MODEL_FILE, norm_probs=True)
    # It often takes a short question for one of the dialects, most of which have longer codes.
    model.set_languages({code for code in model.nb_classes if len(code) == 2} - {"lb"})
    return model


IDENTIFIER = Preloaded("py3langid", _identifier, "fewer questions hit that are not English")


def same_language(first: str, second: str) -> bool:
    """False unless that is likely. A multilingual embedding puts translations together."""
    a, b = ({*filter(str.isalpha, tokens_of(text.casefold()))} for text in (first, second))
    english = is_english(first) and is_english(second)
    if len(a & b) >= 0.7 * len(a | b) or (english and min(len(w & _ENGLISH) for w in (a, b)) > 1):
        return True
    if (model := IDENTIFIER.or_warn(0)) is None:
        return english or len(a & b) >= 0.4 * len(a | b)
    (ours, p), (theirs, q) = found = [model.classify(t[:_CHARS_READ]) for t in (first, second)]
    # Keywords without a sign of another language count as English.
    english &= all(name == "en" or chance < 0.5 for name, chance in found)
    return english or (ours == theirs and min(p, q) > 0.2)
