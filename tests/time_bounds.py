"""Finds assertions that put an upper limit on a measured time, for tests/tidy.py.

Such a test fails when other tests take the CPU. It must run alone, so it says that it is timed:
a C++ test by a name that begins with `timed_`, a test of pytest by the mark `timed`, and a whole
source or script by the label `timed` in its CMakeLists.txt. A loop that only gives up at some
moment is no such limit."""

import ast
import pathlib
import re
from collections.abc import Iterator

CURE = "limits a measured time; count events, or mark the test as timed (docs/contributing.md)"

MAY_MEASURE = re.compile(r"(now|time|seconds|monotonic|counter|_ns)\(\)|elapsed")
ASSERTION = re.compile(r"\b(EXPECT|ASSERT)_(LT|LE|GT|GE|NEAR|TRUE)\(")
TEST_NAME = re.compile(r"^TEST(?:_[FP])?\(\w+,\s+(\w+)\)|^\}", re.M)
REAL_CLOCK = re.compile(r"\bSystemClock (\w+)")
ASSIGNMENT = re.compile(r"\b(\w+)(?: [-+]?= |\.push_back\()([^;]+);")
RETURNED_TIME = re.compile(r"\bNanos (\w+) = \w+\(&")
PYTHON_CLOCK = re.compile(r"(monotonic|perf_counter|process_time|thread_time)(_ns)?|time(_ns)?")


def arguments_at(text: str, begin: int) -> list[str]:
    """The arguments of the call whose parenthesis opens just before `begin`."""
    arguments, depth = [""], 0
    for character in text[begin:]:
        depth += (character in "([{") - (character in ")]}")
        if depth < 0:
            break
        if character == "," and depth == 0:
            arguments.append("")
        else:
            arguments[-1] += character
    return [" ".join(argument.split()) for argument in arguments]


def smaller_and_larger(kind: str, arguments: list[str]) -> tuple[str, str]:
    if kind == "TRUE":
        sides = re.split(r" ([<>])=? ", arguments[0], maxsplit=1)
        if len(sides) == 1:
            return "", ""
        kind, arguments = "LT" if sides[1] == "<" else "GT", sides[::2]
    if kind == "NEAR":
        return " ".join(arguments[:2]), ""
    return (arguments[0], arguments[1]) if kind in ("LT", "LE") else (arguments[1], arguments[0])


def cpp_bounds(text: str, headers: str = "") -> Iterator[int]:
    """The lines. `headers`: the text of the source's fixtures, which may declare its clock."""
    text = re.sub(r'"(?:\\.|[^"\\\n])*"|//.*', '""', text)
    clocks = [rf"\b{name}(?:\.|->)now\(\)" for name in REAL_CLOCK.findall(text + headers)]
    clocks += [r"_clock::now\(\)", r"SystemClock[({][)}]\.now\(\)", r"\w+_(?:time|seconds)\(\)"]
    now = "(?:" + "|".join(clocks) + ")"
    measured = [rf"{now} - ", r"(?:\.|->)elapsed\b"]
    names = set(RETURNED_TIME.findall(text)) if REAL_CLOCK.search(text + headers) else set()

    def is_measured(expression: str) -> bool:
        return bool(re.search("|".join(measured + [rf"\b{n}\b" for n in names]), expression))

    assignments = ASSIGNMENT.findall(text)
    while more := {name for name, value in assignments if is_measured(value)} - names:
        names |= more
    for found in ASSERTION.finditer(text):
        smaller, larger = smaller_and_larger(found[2], arguments_at(text, found.end()))
        gives_up = found[1] == "ASSERT" and larger.isidentifier()
        if is_measured(smaller) or (re.fullmatch(now, smaller) and not gives_up):
            test = ["", *TEST_NAME.findall(text, 0, found.start())][-1]
            if not test.startswith("timed_"):
                yield text.count("\n", 0, found.start()) + 1


def is_clock(node: ast.AST) -> bool:
    called = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
    return bool(PYTHON_CLOCK.fullmatch(called.removeprefix("time.")))


def has_time(node: ast.AST, names: set[str]) -> bool:
    """`names`: the variables and functions that are known to have a measured time."""
    return any(
        (isinstance(part, ast.BinOp) and isinstance(part.op, ast.Sub) and is_clock(part.left))
        or (isinstance(part, ast.Attribute) and part.attr == "elapsed")
        or (isinstance(part, ast.Name) and part.id in names)
        for part in ast.walk(node)
    )


def flows(function: ast.AST) -> Iterator[tuple[ast.AST, ast.AST]]:
    """Each variable or list of the function, with a value that it gets."""
    for node in ast.walk(function):
        if isinstance(node, ast.Assign):
            target = node.targets[0]
            yield target.elts[0] if isinstance(target, ast.Tuple) else target, node.value
        elif isinstance(node, ast.AugAssign | ast.NamedExpr):
            yield node.target, node.value
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            if node.func.attr == "append" and node.args:
                yield node.func.value, node.args[0]


def names_with_time(function: ast.AST, known: set[str]) -> set[str]:
    names = set(known)
    named = [(to.id, value) for to, value in flows(function) if isinstance(to, ast.Name)]
    while more := {name for name, value in named if has_time(value, names)} - names:
        names |= more
    return names


def comparisons(function: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    """The smaller and the larger side of each assertion."""
    for node in ast.walk(function):
        if isinstance(node, ast.Assert):
            for part in ast.walk(node.test):
                if isinstance(part, ast.Compare):
                    sides = [part.left, *part.comparators]
                    for left, operator, right in zip(sides, part.ops, sides[1:], strict=False):
                        if isinstance(operator, ast.Lt | ast.LtE):
                            yield left, right
                        elif isinstance(operator, ast.Gt | ast.GtE):
                            yield right, left
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            if node.func.attr.startswith("assertLess"):
                yield node.args[0], node.args[1]
            elif node.func.attr.startswith("assertGreater"):
                yield node.args[1], node.args[0]


def python_bounds(text: str) -> Iterator[int]:
    """The lines."""
    functions = [
        node
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    ]
    timers = {
        function.name
        for function in functions
        for node in ast.walk(function)
        if isinstance(node, ast.Return) and has_time(node, names_with_time(function, set()))
    }
    lines, allowed = set(), set()
    for function in functions:
        names = names_with_time(function, timers)
        is_timed = "pytest.mark.timed" in map(ast.unparse, function.decorator_list)
        for smaller, larger in comparisons(function):
            too_late = is_clock(smaller) and isinstance(larger, ast.BinOp)
            if too_late or (has_time(smaller, names) and not is_clock(larger)):
                (allowed if is_timed else lines).add(smaller.lineno)
    yield from sorted(lines - allowed)


def problems(root: pathlib.Path, sources: list[pathlib.Path], built: str) -> Iterator[str]:
    """`sources`: all C++ files. `built`: the text of all CMakeLists.txt."""
    labelled = re.findall(r"_test\(\S*?(\w+)\s[^()]*LABELS[^()]*\btimed\b", built)
    tests = [p for p in sources if p.stem.endswith("_test") or p.is_relative_to(root / "tests")]
    for path in [*tests, *root.glob("tests/**/*.py"), *root.glob("python/tests/**/*.py")]:
        if path.stem in labelled:
            continue
        text = path.read_text()
        if not MAY_MEASURE.search(text):
            continue
        if path.suffix == ".py":
            lines = python_bounds(text)
        else:
            fixtures = re.findall(r'^#include "((?:tests/|\w+/testing/).+)"', text, re.M)
            found = filter(pathlib.Path.is_file, map(root.joinpath, fixtures))
            lines = cpp_bounds(text, "".join(map(pathlib.Path.read_text, found)))
        yield from (f"{path.relative_to(root)}:{line}: {CURE}" for line in lines)
