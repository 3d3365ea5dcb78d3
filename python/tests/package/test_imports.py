"""The modules of the package import each other in one direction only."""

import ast
import graphlib
import pathlib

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
