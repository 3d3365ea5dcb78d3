"""Each row of docs/reference/methods.md has a status and an engine, and names tests that exist."""

import pathlib
import re

ROOT = pathlib.Path(__file__).parents[3]
FOLDERS = ("base", "client", "cluster", "kernels", "python", "server", "storage", "tests", "tools")
TABLE = (ROOT / "docs/reference/methods.md").read_text().split("## Not covered")[0]
ROWS = [
    [cell.strip() for cell in line.split("|")[2:-1]]
    for line in TABLE.splitlines()
    if line.startswith("|")
][2:]


def test_each_method_names_tests_that_exist():
    files = [path for folder in FOLDERS for path in (ROOT / folder).rglob("*test*")]
    assert ROWS
    for method, _, _, _, tests, _ in ROWS:
        for test in tests.split(";"):
            file, name = re.findall("`(.*?)`", test)
            paths = [path for path in files if path.match(file)]
            assert len(paths) == 1, f"{method}: {file} names {paths}"
            declaration = rf"^(def {name}\(|TEST\w*\(\w+,\s+{name}\))"
            text = paths[0].read_text()
            assert re.search(declaration, text, re.MULTILINE), f"{method}: no {name}"


def test_each_status_is_defined_and_only_an_implemented_method_may_name_no_difference():
    defined = re.findall(r"^- \*(.*?)\*: ", TABLE, re.MULTILINE)
    assert defined == ["implemented", "variant", "storage support"]
    for method, status, _, _, _, differences in ROWS:
        assert status in defined, f"{method}: {status!r}"
        assert differences or status == "implemented", f"{method} must say what differs"


def test_each_method_names_the_engine_that_its_tests_run() -> None:
    for method, _, engines, _, tests, _ in ROWS:
        assert re.match("vLLM|SGLang|transformers|simulator|none: |any: ", engines), method
        for engine in "vLLM", "SGLang", "transformers":
            # The kernels' tests call no engine.
            if re.search(rf"`test_{engine.lower()}_(?!kernels)", tests):
                assert engine in engines, f"{method} is tested under {engine}"


def test_a_method_that_lacks_the_training_of_its_paper_is_not_implemented() -> None:
    for method, status, _, _, _, differences in ROWS:
        if re.search("fine-tuned|no trained", differences):
            assert status != "implemented", method


def test_each_importance_method_has_a_row():
    """The catalog needs torch, so this reads its source."""
    catalog = (ROOT / "python/terrace/engines/transformers/importance/catalog.py").read_text()
    names = re.findall(r'^    "([\w-]+)": ', catalog, re.MULTILINE)
    assert {name for name in names if f"`{name}`" not in TABLE} == {"uniform"}  # has no paper
    details = (ROOT / "docs/reference/selection-methods.md").read_text()
    assert [name for name in names if f"`{name}`" not in details] == []
