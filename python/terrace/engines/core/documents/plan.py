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
# So many tokens after the last document choose the repair. They are computed twice.
QUESTION_TOKENS_MAX = 256

_METHODS = METHODS | {ALIGNED: METHODS["mepic"]}

Range = tuple[int, int]


class PlanError(ValueError):
    """Why a request reuses no documents. It then gets an exact answer."""


@dataclass(frozen=True)
class DocumentPlan:
    ranges: tuple[Range, ...]  # tokens [begin, end) of each document, ascending
    question_end: int  # the tokens from the last document up to here choose the repair
    method: str
    amount: float
    prefix: int  # documents are stored as computed behind so many tokens of the prompt
    store: bool = False  # missing documents are computed behind the prefix, and stored
    ingest: str = ""  # the answer waits until they have this durability

    @property
    def uses_tree(self) -> bool:
        """Whether documents are loaded and stored as nodes of the knowledge tree, whose KV depends
        on the documents before them."""
        return not self.ingest and self.method != ALIGNED

    @property
    def repairs_a_share(self) -> bool:
        """Whether the repair of a token depends on which other tokens are loaded."""
        return _METHODS[self.method].unit == "percent"


@dataclass(frozen=True)
class Defaults:
    """Of the engine, for requests that do not say otherwise."""

    separator: str
    method: str
    block_tokens: int


def read_plan(
    params: Mapping[str, Any],
    prompt_tokens: int,
    cut: Callable[[str], list[Range]],
    undated: Callable[[int], int],
    defaults: Defaults,
) -> DocumentPlan | None:
    """`cut` finds the documents between a separator. `undated` says how many of so many first
    tokens precede today's date. None: the request names no documents. Raises PlanError."""
    implied = params.get("documents") is None and params.get("separator") is None
    ranges = _read_ranges(params, cut, defaults.separator)
    if not ranges:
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
    prefix = params.get("shared_prefix", 0)
    if "shared_prefix" not in params and not method.alone:
        prefix = undated(ranges[0][0])
    if type(prefix) is not int or not 0 <= prefix <= ranges[0][0]:
        raise _wrong("shared_prefix", prefix, f"0 to {ranges[0][0]}, the first document's start")
    store, ingest = params.get("store", implied or name == ALIGNED), params.get("ingest", "")
    if type(store) is not bool:
        raise _wrong("store", store, "true or false")
    if ingest not in ("", *DURABILITIES):
        raise _wrong("ingest", ingest, f"one of {', '.join(DURABILITIES)}")
    if ingest:
        name, method, amount = "none", METHODS["none"], 0
    end = ranges[-1][1]
    if method.reads_question:
        end = min(end + QUESTION_TOKENS_MAX, prompt_tokens - 1)
    return DocumentPlan(tuple(ranges), end, name, amount, prefix, store or bool(ingest), ingest)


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
