"""Builds requests whose documents a vLLM with Terrace reuses at any position, approximately.

    request = terrace.rag.chat_request(system_prompt, documents, question)
    response = openai_client.chat.completions.create(model=model, **request)

It needs no tokenizer and no other package. docs/engines/rag.md says what reuse costs in quality.
"""

from __future__ import annotations

import difflib
import warnings
from collections.abc import Iterable, Sequence
from typing import Any

from terrace.engines.core.documents.methods import ALIGNED, AMOUNT_RULE, METHODS, is_fraction
from terrace.engines.core.documents.separator import SEPARATOR_RULE, is_separator, without_spaces
from terrace.rag.lead import LEAD

SEPARATOR = "\n\n=#=\n\n"
# What the connector reads in kv_transfer_params
_FIELDS = (
    "amount", "do_remote_decode", "do_remote_prefill", "document_count", "documents", "ingest",
    "kv_scores", "max_load_tokens", "max_offload_tokens", "repair", "repair_anew",
    "separator", "shared_prefix", "store", "terrace", "terrace_prefill",
)  # fmt: skip


def normalized(text: str) -> str:
    """A text has the same tokens whichever program has read its file."""
    return text.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n").strip()


def chat_request(
    system: str,
    documents: Iterable[str],
    question: str,
    *,
    repair: str | None = None,
    amount: float | None = None,
    separator: str = SEPARATOR,
    cache_salt: str | None = None,
    **params: Any,
) -> dict[str, Any]:
    """The arguments `messages` and `extra_body` for an OpenAI client. For a plain HTTP request,
    join "messages" and the fields of "extra_body" in one object.

    Documents are found again if `cache_salt` is that of their ingest.
    `repair` is one of METHODS, by default the engine's. `params` are further fields of
    kv_transfer_params, such as store=True; an unknown one gives a warning. ValueError: a misspelled
    keyword, an unknown method, an empty salt, an amount between 0 and 1, or a separator that cannot
    be found again."""
    if isinstance(documents, str):
        raise ValueError("documents is one text; it must be a list of texts")
    if repair is not None and repair not in METHODS:
        raise ValueError(f'repair is "{repair}"; it must be one of {", ".join(METHODS)}')
    if is_fraction(amount):
        raise ValueError(f"amount is {amount}; it must be {AMOUNT_RULE}")
    if not is_separator(separator):
        raise ValueError(f"separator is {separator!r:.80}; it must be {SEPARATOR_RULE}")
    mark = without_spaces(separator)
    if mark in without_spaces(system):
        raise ValueError(f'the system prompt contains the separator "{mark}"; choose another one')
    texts = [text for text in map(normalized, documents) if text]
    # A document that contains the separator counts as several. One in the question is plain text.
    count = sum(bool(part) for text in texts for part in without_spaces(text).split(mark))
    fields = {"separator": separator, "document_count": count} if count else {"documents": []}
    fields |= {"repair": repair, "amount": amount, **params}
    content = separator.join(["", *texts, question]).lstrip() if texts else question
    is_for_any_prompt = params.get("ingest") and params.get("shared_prefix") is None
    if texts and is_for_any_prompt and mark not in without_spaces(LEAD):
        content = separator.join([LEAD, *texts, question])
    lead = [{"role": "system", "content": normalized(system)}] if system else []
    return {
        "messages": [*lead, {"role": "user", "content": content}],
        "extra_body": _extra_body(fields, cache_salt),
    }


def aligned_request(
    system: Sequence[int],
    documents: Iterable[Sequence[int]],
    question: Sequence[int],
    *,
    block_tokens: int,
    pad_token: int,
    cache_salt: str | None = None,
    **params: Any,
) -> dict[str, Any]:
    """The arguments `prompt` and `extra_body` of an OpenAI client's completions.create(), for the
    repair "mepic-aligned". All parts are token ids, with the model's chat template applied.

    It pads `system` at its end and each document at its front, to whole blocks of the engine's
    `block_tokens`. The model sees the padding. `cache_salt` and `params` are as in chat_request().
    ValueError: a misspelled keyword, an empty question, or `block_tokens` below 1."""
    if block_tokens < 1:
        raise ValueError(f"block_tokens is {block_tokens}; it must be the engine's --block-size")
    if not question:
        raise ValueError("question is empty; at least one token must follow the documents")

    def padding(part: Sequence[int]) -> list[int]:
        return [pad_token] * (-len(part) % block_tokens)

    prompt, ranges = [*system, *padding(system)], []
    for document in filter(len, documents):
        begin = len(prompt)
        prompt += [*padding(document), *document]
        ranges.append([begin, len(prompt)])
    return {
        "prompt": [*prompt, *question],
        "extra_body": _extra_body({"documents": ranges, "repair": ALIGNED, **params}, cache_salt),
    }


def _extra_body(fields: dict[str, Any], cache_salt: str | None) -> dict[str, Any]:
    for name in sorted(fields.keys() - _FIELDS):
        if "salt" in name or difflib.get_close_matches(name, ["cache_salt", *_FIELDS], cutoff=0.8):
            raise ValueError(
                f"unknown keyword {name}; choose from cache_salt, {', '.join(_FIELDS)}"
            )
        warnings.warn(
            f"unknown keyword {name}: it goes into kv_transfer_params, where Terrace ignores it. "
            "If it is for another connector, add it to the result instead",
            stacklevel=3,
        )
    if cache_salt is not None and not (isinstance(cache_salt, str) and cache_salt):
        raise ValueError(f"cache_salt is {cache_salt!r:.80}; it must be a text that is not empty")
    given = {name: each for name, each in fields.items() if each is not None}
    return {"kv_transfer_params": given, **({"cache_salt": cache_salt} if cache_salt else {})}
