"""Reads a user's questions and answers from a CSV file, as editors and spreadsheets save it."""

from __future__ import annotations

import codecs
import csv
import io
import pathlib
import unicodedata

BYTES_MAX = 64 << 20
QUESTION_NAMES = ("question", "text", "query", "prompt")
ANSWER_NAMES = ("answer", "label", "category", "intent", "response")
_NAMES = (QUESTION_NAMES, ANSWER_NAMES)
_HEADER_LINES = 20  # a title may stand above the header
_MARKS = (  # UTF-32's begins as UTF-16's does
    *((mark, "utf-32") for mark in (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)),
    *((mark, "utf-16") for mark in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)),
)


def read_questions(path: pathlib.Path) -> list[tuple[str, str]]:
    """The questions and answers in the file's order. Raises OSError, and ValueError with the line
    and the cure."""
    lines = io.StringIO(_text_of(path), newline=None).readlines()
    header = _header_of(lines)
    if header is None:
        raise ValueError(
            f"{path} has no header in its first {_HEADER_LINES} lines; name one column "
            f"{' or '.join(QUESTION_NAMES)}, and one {' or '.join(ANSWER_NAMES)}"
        )
    first, delimiter, names = header
    columns = [next(names.index(n) for n in kind if n in names) for kind in _NAMES]
    rows = csv.reader(lines[first + 1 :], delimiter=delimiter, skipinitialspace=True, strict=True)
    pairs = []
    try:
        for row in rows:
            cells = [" ".join(unicodedata.normalize("NFC", cell).split()) for cell in row]
            if not any(cells) or _names_of(cells) == names:
                continue
            if any(cells[len(names) :]):
                raise csv.Error(f'more cells than the header; quote a text that has "{delimiter}"')
            question, answer = (cells[i] if i < len(cells) else "" for i in columns)
            if not question or not answer:
                raise csv.Error(
                    f"no {'answer' if question else 'question'}; add it, or delete the line"
                )
            pairs.append((question, answer))
    except csv.Error as error:
        raise ValueError(f"{path}, line {first + 1 + rows.line_num}: {error}") from None
    if not pairs:
        raise ValueError(f"{path} has no question below its header")
    return pairs


def _text_of(path: pathlib.Path) -> str:
    with path.open("rb") as file:
        data = file.read(BYTES_MAX + 1)
    if len(data) > BYTES_MAX:
        raise ValueError(f"{path} has more than {BYTES_MAX >> 20} MiB; give a part of it")
    encoding = next((name for mark, name in _MARKS if data.startswith(mark)), "utf-8-sig")
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:
        raise ValueError(f'{path} is not Unicode text; save it as "CSV UTF-8"')
    return text.rstrip("\x1a")


def _names_of(cells: list[str]) -> list[str]:
    return [cell.strip().lower().removesuffix("s") for cell in cells]


def _header_of(lines: list[str]) -> tuple[int, str, list[str]] | None:
    """Its position, its delimiter and its names."""
    for number, line in enumerate(lines[:_HEADER_LINES]):
        for delimiter in ",;\t|":
            cells = next(csv.reader([line[:4096]], delimiter=delimiter, skipinitialspace=True), [])
            names = _names_of(cells)
            if all(set(names) & set(kind) for kind in _NAMES):
                return number, delimiter, names
    return None
