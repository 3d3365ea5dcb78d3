"""The probe of an engine's names, and the rule that only one package for each engine has them."""

import ast
import dataclasses
import logging
import types

import pytest
from conftest import ROOT
from terrace.engines.core.features import CACHE, Features


@dataclasses.dataclass
class Declared:
    field: int

    def start_again(self):
        self.of_helper = 0
        self.begin()

    def never_called(self):
        self.of_other_method = 0


class Assigned(Declared):
    def __init__(self):
        self.own = self.only_read
        self.begin()

    def begin(self):
        self.start_again()


@pytest.mark.parametrize(
    ("need", "there"),
    [
        ("root.inner.name", True), ("root.inner.other", False), ("root.other.name", False),
        ("root.unset.name", True), ("of_another_process.name", True),
        ("root.other|root.inner", True), ("kind.field", True), ("kind.own", True),
        ("kind.only_read", False), ("os.path:join", True), ("os.path:other", False),
        ("no.such.module:name", False), ("kind.of_helper", True), ("kind.of_other_method", False),
    ],
)  # fmt: skip
def test_a_missing_name_turns_off_its_feature(need, there):
    root = types.SimpleNamespace(inner=types.SimpleNamespace(name=None), unset=None)
    features = Features()
    features.probe("Engine", {"one": need, "two": "root.inner"}, root=root, kind=Assigned)
    assert features.off == ({} if there else {"one": f"this release of Engine has no {need}"})


def test_the_line_is_a_warning_unless_options_have_chosen(caplog):
    features, log = Features(), logging.getLogger("features")
    with caplog.at_level(logging.INFO):
        features.turn_off("an option", "a", chosen=True)
        features.log(log, ("a", "b", "c"))
        features.turn_off("a model", "a", "b", "c")
        features.log(log, ("a", "b", "c"))
        features.turn_off("a release", CACHE)
        features.log(log, ("a", "b", "c"))
    assert [(each.levelname, each.getMessage()) for each in caplog.records] == [
        ("INFO", "Terrace features. On: the cache, b, c. Off: a: an option."),
        ("WARNING", "Terrace features. On: the cache. Off: a: an option. Off: b, c: a model."),
        ("ERROR", "Terrace caches nothing: a release"),
    ]


@pytest.mark.parametrize("engine", ["vllm", "sglang"])
def test_only_one_package_imports_an_engine(engine):
    importers = {
        path.parent
        for path in (ROOT / "python/terrace").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, (ast.Import, ast.ImportFrom))
        for module in ([node.module] if hasattr(node, "module") else [n.name for n in node.names])
        if module.split(".")[0] == engine
    }
    assert importers == {ROOT / f"python/terrace/engines/{engine}/internals"}
