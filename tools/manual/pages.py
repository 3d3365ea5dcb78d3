"""The Markdown files of the project, and their parts."""

import pathlib
import re
from collections.abc import Iterable, Mapping, Sequence

ROOT = pathlib.Path(__file__).resolve().parents[2]
Pages = Mapping[pathlib.Path, str]
CODE_BLOCK = re.compile(r"(?ms)^```(\w*)\n(.*?)^```")
GENERATED = re.compile(r"(?ms)^(<!-- generated: ([^>]*) -->\n).*?^(<!-- end -->)")


def all_pages() -> dict[pathlib.Path, str]:
    patterns = ("*.md", "docs/**/*.md", "tools/bench/*.md")
    return {path: path.read_text() for each in patterns for path in sorted(ROOT.glob(each))}


def prose_of(text: str) -> str:
    return CODE_BLOCK.sub("", text)


def code_spans(text: str) -> list[str]:
    return [span.replace("\n", " ") for span in re.findall(r"`([^`]+)`", prose_of(text))]


def anchor_of(heading: str) -> str:
    """As GitHub makes it. mkdocs.yml asks for the same."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def anchors_of(text: str) -> set[str]:
    return set(map(anchor_of, re.findall(r"(?m)^#+ (.*)$", prose_of(text))))


def rows_below(text: str, line: str) -> list[list[str]]:
    """The cells of the first table after this line, without its heading."""
    _, found, rest = text.partition(f"\n{line}\n")
    lines = re.search(r"(?m)(^\|.*\n)+", rest)
    if not found or not lines:
        raise ValueError(f"no table follows the line {line}")
    return [[cell.strip() for cell in row[1:-1].split("|")] for row in lines[0].splitlines()[2:]]


def escaped(text: str) -> str:
    """Text of a program, which Markdown then shows as it is. Code spans stay code spans."""
    parts = re.split(r"(`[^`]*`)", text)
    parts[::2] = [re.sub(r"([*\[\]])", r"\\\1", each).replace("<", "&lt;") for each in parts[::2]]
    return "".join(parts)


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = ["| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in rows]
    return "\n".join([f"| {' | '.join(head)} |", "|---" * len(head) + "|", *lines]) + "\n"
