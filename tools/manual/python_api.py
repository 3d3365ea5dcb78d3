"""The public names of the Python package, read from its sources: some modules need torch."""

import ast
import functools
import textwrap
from collections.abc import Iterator
from typing import Any

from manual.pages import ROOT, escaped

MODULES = (
    "terrace",
    "terrace.kernels",
    "terrace.rag",
    "terrace.rag.metis",
    "terrace.retrieval",
    "terrace.semantic",
    "terrace.engines.transformers",
)
_WIDTH = 100
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef


@functools.cache
def source_of(module: str) -> str:
    path = ROOT / "python" / module.replace(".", "/")
    return (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text()


@functools.cache
def tree_of(module: str) -> ast.Module:
    return ast.parse(source_of(module))


def value_of(module: str, name: str) -> ast.expr | None:
    """What the module assigns to the name."""
    for node in tree_of(module).body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == name:
            return node.value
        if isinstance(node, ast.AnnAssign) and ast.unparse(node.target) == name:
            return node.value
    return None


def constant_of(module: str, name: str) -> Any:
    return ast.literal_eval(value_of(module, name) or "None")


def _find(module: str, name: str) -> tuple[str, Definition] | None:
    """The module that defines a class or function, and the definition."""
    body = tree_of(module).body
    conditional = [node for each in body if isinstance(each, ast.If) for node in each.body]
    for node in [*body, *conditional]:
        if isinstance(node, (*_FUNCTIONS, ast.ClassDef)) and node.name == name:
            return module, node
        imports = isinstance(node, ast.ImportFrom) and name in (each.name for each in node.names)
        if imports and (origin := getattr(node, "module", "")).startswith("terrace"):
            return _find(origin, name)
    return None


def _docstring(node: Definition) -> list[str]:
    if not (text := ast.get_docstring(node)):
        return []
    return [textwrap.indent(f'"""{text}"""', "    ")]


def _function(node: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
    result = f" -> {ast.unparse(node.returns)}" if node.returns else ""
    head = f"def {node.name}({ast.unparse(node.args)}){result}:"
    # Breaks only after commas.
    words = head.replace(" ", "\0").replace(",\0", ", ")
    lines = textwrap.wrap(
        words, _WIDTH - 4, subsequent_indent=" " * 8, break_long_words=False, break_on_hyphens=False
    )
    head = "\n".join(lines).replace("\0", " ")
    decorators = [f"@{ast.unparse(each)}" for each in node.decorator_list]
    docstring = _docstring(node)
    return "\n".join([*decorators, head if docstring else f"{head} ...", *docstring])


def _field(module: str, node: ast.stmt) -> str:
    """With the comments above and behind it."""
    lines, first = source_of(module).splitlines(), node.lineno - 1
    while lines[first - 1].lstrip().startswith("#"):
        first -= 1
    return textwrap.dedent("\n".join(lines[first : node.end_lineno]))


def _members(module: str, node: ast.ClassDef) -> Iterator[str]:
    for each in node.body:
        if isinstance(each, _FUNCTIONS):
            if each.name == "__init__" or not each.name.startswith("_"):
                yield "\n" + _function(each)
        elif isinstance(each, (ast.AnnAssign, ast.Assign)) and ast.unparse(each)[0] != "_":
            yield _field(module, each)
    for base in node.bases:
        if found := _find(module, ast.unparse(base)):
            assert isinstance(found[1], ast.ClassDef)
            own = tuple(f"def {each.name}(" for each in node.body if isinstance(each, _FUNCTIONS))
            inherited = _members(found[0], found[1])
            yield from (text for text in inherited if not any(name in text for name in own))


def _stub(module: str, node: Definition) -> str:
    if not isinstance(node, ast.ClassDef):
        return _function(node)
    bases = f"({', '.join(map(ast.unparse, node.bases))})" if node.bases else ""
    members = [textwrap.indent(text, "    ") for text in _members(module, node)]
    return "\n".join([f"class {node.name}{bases}:", *_docstring(node), *members])


def reference() -> str:
    parts, described = [], set()
    for module in MODULES:
        tree = tree_of(module)
        defined = [each.name for each in tree.body if isinstance(each, (*_FUNCTIONS, ast.ClassDef))]
        summary = (ast.get_docstring(tree) or "").split("\n\n")[0]
        parts += [f"## {module}", escaped(summary)]
        for name in constant_of(module, "__all__") or defined:
            if name[0] != "_" and (found := _find(module, name)) and found not in described:
                described.add(found)
                parts += [f"### {name}", f"```python\n{_stub(*found)}\n```"]
    return "\n\n".join(parts) + "\n"
