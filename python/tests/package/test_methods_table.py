"""Each row of docs/reference/methods.md names a test that exists."""

import pathlib
import re

ROOT = pathlib.Path(__file__).parents[3]
FOLDERS = ("base", "client", "cluster", "kernels", "python", "server", "storage", "tests", "tools")
TABLE = (ROOT / "docs/reference/methods.md").read_text().split("## Not covered")[0]


def test_each_method_names_a_test_that_exists():
    files = [path for folder in FOLDERS for path in (ROOT / folder).rglob("*test*")]
    rows = [line.split("|") for line in TABLE.splitlines() if line.startswith("|")][2:]
    assert rows
    for _, _, method, _, test, _, _ in rows:
        file, name = re.findall("`(.*?)`", test)
        paths = [path for path in files if path.match(file)]
        assert len(paths) == 1, f"{method}: {file} names {paths}"
        declaration = rf"^(def {name}\(|TEST\w*\(\w+,\s+{name}\))"
        assert re.search(declaration, paths[0].read_text(), re.MULTILINE), f"{method}: no {name}"


def test_each_importance_method_has_a_row():
    """The catalog needs torch, so this reads its source."""
    catalog = (ROOT / "python/terrace/engines/transformers/importance/catalog.py").read_text()
    names = re.findall(r'^    "([\w-]+)": ', catalog, re.MULTILINE)
    assert {name for name in names if f"`{name}`" not in TABLE} == {"uniform"}  # has no paper
