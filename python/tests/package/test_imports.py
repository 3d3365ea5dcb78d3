"""The modules of the package import each other in one direction only, and load no extra."""

import ast
import graphlib
import importlib
import os
import pathlib
import subprocess
import sys

import pytest

PYTHON = pathlib.Path(__file__).parents[2]
MODULES = {
    ".".join(path.relative_to(PYTHON).with_suffix("").parts).removesuffix(".__init__"): path
    for path in (PYTHON / "terrace").rglob("*.py")
}


def imports_of(path):
    """Also those in functions and those for type checkers."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}:{node.lineno}: a relative import"
            for alias in node.names:
                name = f"{node.module}.{alias.name}"
                yield name if name in MODULES else node.module


def test_the_modules_have_no_cycle():
    graph = {name: set(imports_of(path)) & MODULES.keys() for name, path in MODULES.items()}
    order = list(graphlib.TopologicalSorter(graph).static_order())  # CycleError names the cycle
    layers = ["terrace.operation", "terrace.namespace", "terrace.client", "terrace"]
    assert sorted(layers, key=order.index) == layers


def modules_after(code):
    program = f"import sys\n{code}\nprint(*sys.modules)"
    environment = os.environ | {"PYTHONPATH": str(PYTHON)}
    command = [sys.executable, "-c", program]
    return subprocess.check_output(command, env=environment, text=True).split()


def test_the_package_loads_no_extra():
    loaded = modules_after("import terrace")
    before = {name.partition(".")[0] for name in modules_after("")}
    others = {name.partition(".")[0] for name in loaded} - before - sys.stdlib_module_names
    assert others == {"terrace"}
    extras = ("semantic", "retrieval", "rag", "forms", "evaluation", "engines")
    assert not [name for name in loaded if name.startswith(tuple(f"terrace.{e}" for e in extras))]


def test_the_names_of_the_semantic_cache_load_it():
    for code in (
        "from terrace import *; SemanticCache.check",
        "import terrace; terrace.SemanticCache.check",
        "import terrace; terrace.semantic.cache.SemanticCache",
    ):
        assert "terrace.semantic.cache" in modules_after(code)


@pytest.mark.parametrize(
    ("released", "current"),
    [
        ("options", "core.options"),
        ("identity.settings", "core.identity.settings"),
        ("vllm_plugin", "vllm.plugin"),
        ("sglang_internals", "sglang.internals"),
    ],
)
def test_a_released_module_path_gives_the_module_of_today(released, current):
    module = importlib.import_module(f"terrace.engines.{released}")
    assert module is importlib.import_module(f"terrace.engines.{current}")
    assert module.__spec__.name == f"terrace.engines.{current}"
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module(f"terrace.engines.{released}.absent")
