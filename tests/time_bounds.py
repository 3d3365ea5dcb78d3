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
END_OF_FUNCTION = re.compile(r"(?<=\n\}\n)")
TIMED_TEST = re.compile(r"^TEST(?:_[FP])?\(\w+,\s+timed_", re.M)
REAL_CLOCK = re.compile(r"\bSystemClock (\w+)")
ASSIGNMENT = re.compile(r"\b(\w+)(?: [-+]?=\s|\{|\.push_back\()([^;]+);")
RETURN = re.compile(r"\b(\w+)\([^()]*\)(?: const)? \{\s+return ([^;]+);")
PYTHON_CLOCK = re.compile(r"(monotonic|perf_counter|process_time|thread_time|time)(_ns)?")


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


def smaller_side(kind: str, arguments: list[str]) -> str:
    if kind == "TRUE":
        sides = re.split(r" ([<>])=? ", arguments[0], maxsplit=1)
        if len(sides) == 1:
            return ""
        kind, arguments = "LT" if sides[1] == "<" else "GT", sides[::2]
    if kind == "NEAR":
        return " ".join(arguments[:2])
    return arguments[0] if kind in ("LT", "LE") else arguments[1]


def is_in_loop(code: str, at: int) -> bool:
    """By its own line, and the lines before it that are indented less."""
    depth = len(code)
    for line in reversed((code[:at] + ";").split("\n")):
        indent = len(line) - len(line.lstrip())
        if line.strip() and indent < depth:
            depth = indent
            if line.lstrip().startswith(("while ", "for ", "do ")):
                return True
    return False


def bounds_in_function(code: str, now: str, known: set[str]) -> Iterator[int]:
    """Where they begin. `now` matches the reading of a real clock, and `known` names times."""
    assignments = ASSIGNMENT.findall(code)
    moments = [name for name, value in assignments if re.fullmatch(now, value.strip(" \n}"))]
    moment = "(?:" + "|".join([now, *(rf"\b{name}" for name in moments)]) + ")"
    names = set(known)

    def is_measured(expression: str) -> bool:
        patterns = [rf"{moment} - ", r"(?:\.|->)elapsed\b(?!\()", *(rf"\b{n}\b" for n in names)]
        return bool(re.search("|".join(patterns), expression))

    while more := {name for name, value in assignments if is_measured(value)} - names:
        names |= more
    for found in ASSERTION.finditer(code):
        smaller = smaller_side(found[2], arguments_at(code, found.end()))
        gives_up = found[1] == "ASSERT" and is_in_loop(code, found.start())
        if is_measured(smaller) or (re.fullmatch(moment, smaller) and not gives_up):
            yield found.start()


def cpp_bounds(text: str, headers: str = "") -> Iterator[int]:
    """The lines. `headers`: the text of the source's fixtures, which may declare its clock."""
    text = re.sub(r'"(?:\\.|[^"\\\n])*"|//.*', '""', text)
    clocks = [rf"\b{name}(?:\.|->)now\(\)" for name in REAL_CLOCK.findall(text + headers)]
    clocks += [r"\w+_clock::now\(\)", r"SystemClock[({][)}]\.now\(\)", r"\w+_(?:time|seconds)\(\)"]
    now = "(?:" + "|".join(clocks) + ")"
    kept = RETURN.findall(text) + re.findall(r"\.(\w+) \+?= ([^;]+);", text)
    known = {name for name, value in kept if re.search(f"{now} - ", value)}
    line = 1
    for code in END_OF_FUNCTION.split(text):
        if not TIMED_TEST.search(code):
            yield from (
                line + code.count("\n", 0, at) for at in bounds_in_function(code, now, known)
            )
        line += code.count("\n")


def is_clock(node: ast.AST) -> bool:
    called = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
    return bool(PYTHON_CLOCK.fullmatch(called.removeprefix("time.")))


def assignments_in(function: ast.AST) -> Iterator[tuple[ast.AST, ast.AST]]:
    """Each variable or list of the function, with a value that it gets."""
    for node in ast.walk(function):
        match node:
            case ast.Assign([ast.Tuple(targets), *_], ast.Tuple(values)):
                yield from zip(targets, values, strict=False)
            case ast.Assign([ast.Tuple([target, *_]) | target, *_], value):
                yield target, value
            case ast.AugAssign() | ast.NamedExpr() | ast.AnnAssign() if node.value:
                yield node.target, node.value
            case ast.Call(ast.Attribute(target, "append"), [value]):
                yield target, value


class Times:
    """What has a measured time in one function. `timers`: the functions that return one."""

    def __init__(self, function: ast.AST, timers: set[str]) -> None:
        named = [(to.id, v) for to, v in assignments_in(function) if isinstance(to, ast.Name)]
        self._moments = {name for name, value in named if is_clock(value)}
        self._names = set(timers)
        while more := {name for name, value in named if self.has_time(value)} - self._names:
            self._names |= more

    def is_moment(self, node: ast.AST) -> bool:
        return is_clock(node) or (isinstance(node, ast.Name) and node.id in self._moments)

    def has_time(self, node: ast.AST) -> bool:
        for part in ast.walk(node):
            match part:
                case ast.BinOp(later, ast.Sub()) if self.is_moment(later):
                    return True
                case ast.Attribute(attr="elapsed"):
                    return True
                case ast.Name(name) if name in self._names:
                    return True
        return False


def orders_in(claim: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    """The smaller and the larger side of each comparison."""
    for node in ast.walk(claim):
        if isinstance(node, ast.Compare):
            sides = [node.left, *node.comparators]
            for left, operator, right in zip(sides, node.ops, sides[1:], strict=False):
                if isinstance(operator, ast.Lt | ast.LtE) or "approx(" in ast.unparse(right):
                    yield left, right
                elif isinstance(operator, ast.Gt | ast.GtE):
                    yield right, left


def asserted_orders(code: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    for node in ast.walk(code):
        match node:
            case ast.Assert(claim) | ast.Call(ast.Attribute(attr="assertTrue"), [claim, *_]):
                yield from orders_in(claim)
            case ast.Call(ast.Attribute(attr=name), [first, second, *_]):
                if name.startswith(("assertLess", "assertAlmost")):
                    yield first, second
                elif name.startswith("assertGreater"):
                    yield second, first


def python_bounds(text: str) -> Iterator[int]:
    """The lines."""
    if re.search(r"^pytestmark = .*pytest\.mark\.timed", text, re.M):
        return
    nodes = list(ast.walk(ast.parse(text)))
    functions = [each for each in nodes if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)]
    timers = set()
    for function in functions:
        returns = [each for each in ast.walk(function) if isinstance(each, ast.Return)]
        if returns and any(map(Times(function, set()).has_time, returns)):
            timers.add(function.name)
    allowed, lines = set(), set()
    for loop in (each for each in nodes if isinstance(each, ast.While | ast.For)):
        for smaller, _ in asserted_orders(loop):
            is_since = isinstance(loop, ast.While) and is_clock(getattr(smaller, "left", loop))
            if is_clock(smaller) or is_since:
                allowed.add(smaller.lineno)
    for function in functions:
        times = Times(function, timers)
        is_timed = "pytest.mark.timed" in map(ast.unparse, function.decorator_list)
        for smaller, larger in asserted_orders(function):
            if (times.is_moment(smaller) or times.has_time(smaller)) and not is_clock(larger):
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
