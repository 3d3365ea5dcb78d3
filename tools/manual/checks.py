"""The checks of the manual. Each yields one line for each problem."""

import re
from collections.abc import Iterator

from manual import generated, names
from manual.pages import ROOT, Pages, all_pages, anchors_of, prose_of
from manual.programs import Programs


def link_problems(pages: Pages) -> Iterator[str]:
    for path, text in pages.items():
        for link in re.findall(r"(?<!\\)\]\((?!https?:)([^)\s]+)\)", prose_of(text)):
            name, _, anchor = link.partition("#")
            target = (path.parent / name).resolve() if name else path
            if not target.exists() or (anchor and anchor not in anchors_of(pages.get(target, ""))):
                yield f"{path.relative_to(ROOT)}: broken link {link}"


def path_problems(sources: Pages) -> Iterator[str]:
    """Comments and messages name pages, too."""
    for path, text in sources.items():
        for page in sorted(set(re.findall(r"(?<![\w/])docs/[\w/-]+\.md", text))):
            if not (ROOT / page).exists():
                yield f"{path.relative_to(ROOT)}: there is no {page}"


def contents_problems(pages: Pages) -> Iterator[str]:
    """Both tables of contents have every page."""
    contents, site = pages[ROOT / "docs/README.md"], (ROOT / "mkdocs.yml").read_text()
    for path in pages:
        if ROOT / "docs" in path.parents and path.name != "README.md":
            name = path.relative_to(ROOT / "docs")
            if f"]({name})" not in contents or f" {name}\n" not in site:
                yield f"docs/{name}: add it to docs/README.md and to mkdocs.yml"


def stale_problems(pages: Pages, programs: Programs) -> Iterator[str]:
    for path in generated.changes(pages, programs):
        yield f"{path.relative_to(ROOT)}: a generated part is stale; run tools/docs"


def all_problems(programs: Programs) -> Iterator[str]:
    pages = all_pages()
    yield from link_problems(pages)
    yield from path_problems(names.product_sources())
    yield from contents_problems(pages)
    yield from stale_problems(pages, programs)
    yield from names.option_problems(pages, programs)
    yield from names.table_problems(pages, programs)
    yield from names.metric_problems(pages)
    yield from names.message_problems(names.product_sources(), programs)
