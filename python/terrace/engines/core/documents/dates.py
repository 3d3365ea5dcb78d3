"""Finds today's date in a prompt. A document that is stored behind it would miss tomorrow."""

from __future__ import annotations

import bisect
import datetime
import functools
import itertools
import logging
import re
from collections.abc import Iterator, Sequence
from typing import Any

from terrace.engines.core.documents.separator import without_spaces

log = logging.getLogger("terrace")

# A macro replaces the clock, because transformers passes no function to a template.
_CLOCKS = [
    "{% macro strftime_now(format) %}" + day + "{% endmacro %}{{ '' }}"
    for day in ("1999-02-03", "2028-12-26")
]
_FORMATS = ("%Y-%m-%d", "%d%B%Y", "%d%b%Y", "%-d%B%Y", "%-d%b%Y", "%B%d,%Y", "%B%-d,%Y")
_CHATS = (("system", "user"), ("user",))
_MARK = "\0"  # stands for the text of a message
_LEAD_CHARS = 16


class Dates:
    def __init__(self, tokenizer: Any) -> None:
        self._piece = functools.cache(lambda token: without_spaces(tokenizer.decode([token])))
        self._leads = set(_leads(tokenizer))

    def undated(self, tokens: Sequence[int]) -> int:
        """The number of tokens before the date, or of all if there is none."""
        pieces = list(map(self._piece, tokens))
        text = "".join(pieces)
        found = [text.index(lead) + len(lead) for lead in self._leads if lead in text]
        # A server may have another template than the tokenizer, and another time zone.
        days = (datetime.date.today() + datetime.timedelta(shift) for shift in (-1, 0, 1))
        dates = (day.strftime(rf"(?<!\d)((%A|%a),?)?({'|'.join(_FORMATS)})") for day in days)
        found += [at.start() for date in dates if (at := re.search(date, text))]
        if not found:
            return len(tokens)
        end = bisect.bisect_right(list(itertools.accumulate(map(len, pieces))), min(found))
        while end and not pieces[end - 1]:  # a space may belong to another date's first token
            end -= 1
        return end


def _leads(tokenizer: Any) -> Iterator[str]:
    """What the chat template writes directly before the date, without white space."""
    if not getattr(tokenizer, "chat_template", None):
        return
    errors = []
    for roles in _CHATS:
        chat = [{"role": role, "content": _MARK} for role in roles]
        try:
            template = tokenizer.get_chat_template()
            first, second = (
                tokenizer.apply_chat_template(chat, tokenize=False, chat_template=clock + template)
                for clock in _CLOCKS
            )
            same = sum(itertools.takewhile(bool, map(str.__eq__, first, second)))
        except Exception as error:  # some templates refuse a system message
            errors.append(error)
            continue
        *messages, lead = first[:same].split(_MARK)
        if first != second and len(messages) < len(roles):
            yield without_spaces(lead)[-_LEAD_CHARS:]
    if len(errors) == len(_CHATS):
        log.warning(
            "the chat template fails, so Terrace finds today's date only in common formats."
            " Documents behind another date need shared_prefix: %r",
            errors[-1],
        )
