"""What a request asks for in its kv_transfer_params. docs/reference/engine-options.md describes the
fields."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from terrace.engines.core.documents.methods import ALIGNED, AMOUNT_RULE, METHODS, is_fraction
from terrace.engines.core.documents.separator import SEPARATOR_RULE, is_separator
from terrace.namespace import DURABILITIES

DOCUMENTS_MAX = 256  # in one request

_METHODS = METHODS | {ALIGNED: METHODS["mepic"]}

Range = tuple[int, int]


class PlanError(ValueError):
    """Why a request reuses no documents. It then gets an exact answer."""


@dataclass(frozen=True)
class DocumentPlan:
    ranges: tuple[Range, ...]  # tokens [begin, end) of each named document, ascending
    method: str
    amount: float
    prefix: int  # the names of stored documents cover so many tokens of the prompt
    store: bool = False  # missing documents are computed behind the prefix, and stored
    ingest: str = ""  # the answer waits until they have this durability
    # Documents are found by their content, whatever preceded them. An ingest allows that.
    by_content: bool = False
    searches_prompt: bool = False  # also outside of the named documents
    is_implied: bool = False  # by the engine's options; the request names no documents
    repairs_anew: bool = False  # it shares no approximate blocks with other requests
    is_forced: bool = False  # the request has chosen its repair, whatever that costs

    @property
    def uses_tree(self) -> bool:
        """Whether a document may be loaded as computed behind all that precedes it here. Earlier
        releases stored documents like that, and Cache-Craft does."""
        return not self.ingest and self.method != ALIGNED

    @property
    def lead(self) -> int:
        """Missing documents are computed behind so many tokens. An ingest also takes those behind
        today's date, although the names of its documents leave them out."""
        return self.ranges[0][0] if self.ingest and self.by_content else self.prefix

    @property
    def reads_question(self) -> bool:
        return _METHODS[self.method].reads_question


@dataclass(frozen=True)
class Defaults:
    """Of the engine, for requests that do not say otherwise."""

    separator: str
    method: str
    block_tokens: int
    searches_prompts: bool = False


def read_plan(
    params: Mapping[str, Any],
    prompt_tokens: int,
    cut: Callable[[str], list[Range]],
    undated: Callable[[int], int],
    defaults: Defaults,
) -> DocumentPlan | None:
    """`cut` finds the documents between a separator. `undated` says how many of so many first
    tokens precede today's date. None: the request reuses no documents. Raises PlanError."""
    implied = params.get("documents") is None and params.get("separator") is None
    ranges = _read_ranges(params, cut, defaults.separator)
    searches_prompt = implied and defaults.searches_prompts
    if not ranges and not searches_prompt:
        if implied or params.get("documents") == []:
            return None
        raise PlanError("no document stands between two separators")
    _check_ranges(ranges, prompt_tokens)
    name = params.get("repair", defaults.method)
    if not isinstance(name, str) or name not in _METHODS:
        raise _wrong("repair", name, f"one of {', '.join(_METHODS)}")
    if name == ALIGNED:
        _check_alignment(ranges, defaults.block_tokens)
    method = _METHODS[name]
    amount = params.get("amount", method.amount)
    most = {"percent": 100, "tokens": 1 << 20, "": 0}[method.unit]
    if type(amount) not in (int, float) or not 0 <= amount <= most:
        raise _wrong("amount", amount, f"0 to {most} {method.unit}" if most else f"0 for {name}")
    if is_fraction(amount):
        raise _wrong("amount", amount, AMOUNT_RULE)
    first = ranges[0][0] if ranges else 0
    prefix = params.get("shared_prefix", 0)
    if ranges and "shared_prefix" not in params and not method.alone:
        prefix = undated(first)
    if type(prefix) is not int or not 0 <= prefix <= first:
        raise _wrong("shared_prefix", prefix, f"0 to {first}, the first document's start")
    store, ingest = _read_storing(params, name)
    if store and not ranges:
        raise PlanError("it stores documents, but names none; give it documents or a separator")
    by_content = "shared_prefix" not in params
    if ingest:
        name = "none"
        amount = 0
    else:
        by_content &= finds_by_content(name) and not store
    if not (ranges or by_content):
        return None
    return DocumentPlan(
        tuple(ranges),
        name,
        amount,
        prefix,
        store,
        ingest,
        by_content=by_content,
        searches_prompt=searches_prompt,
        is_implied=implied,
        repairs_anew=_read_flag(params, "repair_anew", False),
        is_forced="repair" in params or "amount" in params,
    )


def finds_by_content(method: str) -> bool:
    """False: the method needs KV that was computed in a way of its own."""
    return method not in ("cachecraft", ALIGNED) and not _METHODS[method].alone


def _read_flag(params: Mapping[str, Any], field: str, default: bool) -> bool:
    value = params.get(field, default)
    if type(value) is not bool:
        raise _wrong(field, value, "true or false")
    return value


def _read_storing(params: Mapping[str, Any], method: str) -> tuple[bool, str]:
    """DocumentPlan.store and DocumentPlan.ingest."""
    store = _read_flag(params, "store", method == ALIGNED)
    ingest = params.get("ingest", "")
    if ingest not in ("", *DURABILITIES):
        raise _wrong("ingest", ingest, f"one of {', '.join(DURABILITIES)}")
    return store or bool(ingest), ingest


def _wrong(field: str, value: object, wanted: str) -> PlanError:
    return PlanError(f"{field} is {value!r:.80}; it must be {wanted}")


def _read_ranges(
    params: Mapping[str, Any], cut: Callable[[str], list[Range]], default_separator: str
) -> list[Range]:
    given = params.get("documents")
    if given is not None:
        if not isinstance(given, list | tuple):
            raise _wrong("documents", given, "a list of [begin, end] in tokens")
        for pair in given:
            if not isinstance(pair, list | tuple) or [type(each) for each in pair] != [int, int]:
                raise _wrong("a document", pair, "[begin, end] in tokens")
        return [(begin, end) for begin, end in given]
    separator, count = params.get("separator"), params.get("document_count")
    if separator is not None and not is_separator(separator):
        raise _wrong("separator", separator, SEPARATOR_RULE)
    if count is not None and (type(count) is not int or count < 1):
        raise _wrong("document_count", count, "a whole number from 1")
    separator = separator or default_separator
    return cut(separator)[:count] if separator else []


def _check_ranges(ranges: list[Range], prompt_tokens: int) -> None:
    if len(ranges) > DOCUMENTS_MAX:
        raise PlanError(f"the request has {len(ranges)} documents; at most {DOCUMENTS_MAX}")
    earliest = 0
    for number, (begin, end) in enumerate(ranges, 1):
        if not earliest <= begin < end < prompt_tokens:
            raise _wrong(
                f"document {number}",
                [begin, end],
                f"one or more tokens from {earliest} on that end before the last of the prompt's "
                f"{prompt_tokens} tokens",
            )
        earliest = end


def _check_alignment(ranges: list[Range], block_tokens: int) -> None:
    for number, (begin, end) in enumerate(ranges, 1):
        if begin % block_tokens or end % block_tokens:
            raise _wrong(
                f"document {number}",
                [begin, end],
                f"whole blocks of {block_tokens} tokens for {ALIGNED}; pad the prompt with "
                "terrace.rag.aligned_request()",
            )
