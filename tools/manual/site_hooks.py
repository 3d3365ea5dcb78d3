"""Hooks of MkDocs. A link may lead out of docs/, to a header or the changelog, so that it works in
a checkout. The site gets a page for each such file, below source/."""

import os
import pathlib
import re
from typing import Any

from mkdocs.structure.files import File, InclusionLevel

ROOT = pathlib.Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
_LINK = re.compile(r"(?<!\\)\]\((?!https?:)([\w./-]+)(?=[#)])")
_LANGUAGES = {".h": "cpp", ".cc": "cpp"}
_origins: dict[str, pathlib.Path] = {}  # of the pages below source/


def _targets(path: pathlib.Path, text: str) -> list[pathlib.Path]:
    targets = [(path.parent / link).resolve() for link in _LINK.findall(text)]
    return [target for target in targets if target.is_file()]


def _place(path: pathlib.Path) -> str:
    """In the site."""
    if DOCS in path.parents:
        return str(path.relative_to(DOCS))
    return f"source/{path.relative_to(ROOT)}{'' if path.suffix in ('.md', '.png') else '.md'}"


def _content(path: pathlib.Path) -> bytes | str:
    if path.suffix in (".md", ".png"):
        return path.read_bytes()
    language = _LANGUAGES.get(path.suffix, path.suffix[1:])
    return f"# {path.relative_to(ROOT)}\n\n````{language}\n{path.read_text()}````\n"


def on_files(files: Any, config: Any) -> None:
    _origins.clear()
    waiting = list(DOCS.rglob("*.md"))
    while waiting:
        page = waiting.pop()
        for target in _targets(page, page.read_text()):
            if DOCS not in target.parents and (place := _place(target)) not in _origins:
                _origins[place] = target
                hidden = InclusionLevel.NOT_IN_NAV
                files.append(
                    File.generated(config, place, content=_content(target), inclusion=hidden)
                )
                waiting += [target] if target.suffix == ".md" else []


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    place = page.file.src_uri
    path = _origins.get(place, DOCS / place)
    if place in _origins and path.name != "CHANGELOG.md":
        page.meta["search"] = {"exclude": True}

    def moved(link: re.Match[str]) -> str:
        target = (path.parent / link[1]).resolve()
        if path.suffix != ".md" or not target.is_file():
            return link[0]
        return "](" + os.path.relpath(_place(target), os.path.dirname(place) or ".")

    return _LINK.sub(moved, markdown)
