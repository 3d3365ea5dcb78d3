"""Finds options and metrics that a page or a message names, but that nothing has."""

import ast
import functools
import pathlib
import re
from collections.abc import Iterator

from manual import python_api
from manual.pages import CODE_BLOCK, GENERATED, ROOT, Pages, code_spans, prose_of, rows_below
from manual.programs import FLAG, Programs

_PRODUCT = ("base", "client", "cluster", "kernels", "server", "storage", "tools", "transport")
_SCRIPT_FOLDERS = (
    "tools/bench/*", "tools/checks/*", "tools/dev/*", "python/benchmarks/*", "tests/vectors/*",
)  # fmt: skip
_SNAKE = r"[a-z][a-z0-9]*(?:_[a-z0-9]+)+"
_ADVICE = re.compile(rf"(?i:\b(?:raise|lower|set|option|unset|enlarge|give)) [`\"]?({_SNAKE})\b")
_NAMED_TEST = re.compile(r"`[\w/]+\.(?:cc|py)` `\w+`|`\w+_test`")
_ADAPTERS = ROOT / "python/terrace/engines"


def _files(*patterns: str) -> list[pathlib.Path]:
    found = (path for pattern in patterns for path in sorted(ROOT.glob(pattern)))
    return [path for path in found if path.is_file() and path.suffix not in (".pyc", ".md", ".png")]


@functools.cache
def product_sources() -> dict[pathlib.Path, str]:
    patterns = [f"{folder}/**/*.{suffix}" for folder in _PRODUCT for suffix in ("h", "cc")]
    paths = _files(*patterns, "python/terrace/**/*.py")
    return {path: path.read_text() for path in paths if not path.stem.endswith("_test")}


@functools.cache
def _foreign() -> frozenset[str]:
    text = pathlib.Path(__file__).with_name("foreign.txt").read_text()
    return frozenset(re.sub(r"#.*", "", text).split())


@functools.cache
def _script_flags() -> frozenset[str]:
    """Of the scripts and benchmarks, which do not all run without an engine."""
    flags = set()
    for path in _files("tools/*", *_SCRIPT_FOLDERS):
        flags |= set(FLAG.findall(path.read_text()))
    for path in _files("python/terrace/**/*.py", "python/tests/*/__main__.py"):
        flags |= set(re.findall(r'add_argument\(\s*"(--[\w-]+)"', path.read_text()))
    return frozenset(flags)


@functools.cache
def _words_of_the_code() -> frozenset[str]:
    """Outside of comments."""
    texts = [*product_sources().values()]
    texts += [path.read_text() for path in _files("proto/*.proto", "deploy/helm/*/values.yaml")]
    code = re.sub(r"(?m)(^| )(//|# ).*", "", "\n".join(texts))
    return frozenset(re.findall(r"[a-z][a-z0-9_]+", code))


@functools.cache
def table_options() -> set[str]:
    """The keys of [[token]] and [[tenant]], as "[[token]] admin"."""
    source = (ROOT / "server/service/tenant_config.cc").read_text()
    options = set()
    for name, body in re.findall(r"(?ms)^std::vector<TableWord> (\w+)_words\((.*?)^\}", source):
        options |= {f"[[{name}]] {word}" for word in re.findall(r'\{"(\w+)",', body)}
    servers = (text for path, text in product_sources().items() if ROOT / "server" in path.parents)
    limits = re.findall(r'k(?:Rate|IndexQuota)Name\[\] = "(\w+)"', "".join(servers))
    return options | {f"[[tenant]] {name}" for name in limits}


def connector_options() -> set[str]:
    own = python_api.value_of("terrace.engines.vllm.connector.options", "_OWN")
    assert isinstance(own, ast.Dict)
    return {ast.literal_eval(key) for key in own.keys if key} | {"ignore_options"}


def _server_options(programs: Programs) -> set[str]:
    options = {option.name for each in programs.options.values() for option in each}
    return options | {name.split()[1] for name in table_options()}


def _adapter_options(programs: Programs) -> set[str]:
    return {*programs.package["adapter_options"], *connector_options()}


@functools.cache
def _sdk_options() -> frozenset[str]:
    """The fields in the SDK's headers, and the parameters of the Python package."""
    names = set()
    for path, text in product_sources().items():
        if path.suffix == ".py":
            arguments = (node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.arg))
            names |= {each.arg for each in arguments}
        elif path.suffix == ".h" and path.parent in (ROOT / "client", ROOT / "client/capi"):
            names |= set(re.findall(r"(?m)^ +[\w:<>,* ]+ (\w+)(?: = .*|\{.*\})?;", text))
    return frozenset(names)


@functools.cache
def _all_flags(programs: Programs) -> frozenset[str]:
    return frozenset().union(*programs.flags.values(), _script_flags(), _foreign())


def _wrong_in_command(line: str, programs: Programs) -> Iterator[str]:
    """A command of Terrace has only its own flags. Other text may name those of any program."""
    for command in re.split(r"&&|[;|&]| # ", line):
        words = re.sub(r"^\s*(\S*/bin/)?", "", command).replace("python -m ", "python_-m_").split()
        name = words[0].replace("_", " ") if words else ""
        known = _all_flags(programs)
        if name in programs.flags:
            for word in words[1:]:
                name = f"{name} {word}" if f"{name} {word}" in programs.flags else name
            known = programs.flags[name]
        else:
            name = "no program"
        for flag in FLAG.findall(command):
            if flag not in known:
                yield f"{name} takes {flag}" if name == "no program" else f"{name} has no {flag}"


def _wrong_in_page(text: str, programs: Programs) -> Iterator[str]:
    spans, blocks = code_spans(text), CODE_BLOCK.findall(text)
    scripts = [code.replace("\\\n", " ") for language, code in blocks if language in ("sh", "")]
    for line in [*spans, *"\n".join(scripts).splitlines()]:
        yield from _wrong_in_command(line, programs)
    for code in (code for language, code in blocks if language == "toml"):
        for name in set(re.findall(r"(?m)^#?(\w+) = ", code)) - _server_options(programs):
            yield f"no server takes {name}"
    options = _server_options(programs) | _adapter_options(programs) | _sdk_options() | _foreign()
    for name in set(_ADVICE.findall(prose_of(text))) - options:
        yield f"nothing takes the option {name}"
    for span in code_spans(_NAMED_TEST.sub("", text)):
        found = re.fullmatch(rf'"?(?!terrace_)({_SNAKE})"?(?:(?: ?=|:) ?.*)?', span)
        if found and not any(found[1] in known for known in (options, _words_of_the_code())):
            yield f"the code has no {found[1]}"


def option_problems(pages: Pages, programs: Programs) -> Iterator[str]:
    """A name with underscores must be an option, or else occur in the code. The changelog also
    names what is gone, and the formats have names of their own."""
    for path, text in pages.items():
        if path.name != "CHANGELOG.md" and not path.name.startswith("formats"):
            for problem in sorted(set(_wrong_in_page(GENERATED.sub("", text), programs))):
                yield f"{path.relative_to(ROOT)}: {problem}"


def _messages(path: pathlib.Path, source: str) -> Iterator[str]:
    """The string literals with several words. Those of Python's docstrings are no messages."""
    if path.suffix == ".py":
        nodes = list(ast.walk(ast.parse(source)))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        constants = (n for n in nodes if isinstance(n, ast.Constant) and n not in docstrings)
        texts = [node.value for node in constants if isinstance(node.value, str)]
    else:
        literal = r'"(?:[^"\\\n]|\\.)*"'
        found = re.findall(rf"//.*|'(?:[^'\\]|\\.)'|((?:{literal}\s*)+)", source)
        texts = ["".join(each[1:-1] for each in re.findall(literal, run)) for run in found]
    return (text for text in texts if " " in text)


def message_problems(sources: Pages, programs: Programs) -> Iterator[str]:
    """An adapter's user can set only the options of the adapter and of the servers."""
    flags = _all_flags(programs)
    of_adapters = _server_options(programs) | _adapter_options(programs) | _foreign()
    of_others = of_adapters | _sdk_options()
    for path, source in sources.items():
        is_adapter = _ADAPTERS in path.parents and _ADAPTERS / "transformers" not in path.parents
        options = of_adapters if is_adapter else of_others
        for message in _messages(path, source):
            wrong = (set(FLAG.findall(message)) - flags) | (set(_ADVICE.findall(message)) - options)
            for name in sorted(wrong):
                yield f"{path.relative_to(ROOT)}: a message names {name}, which nothing takes"


def table_problems(pages: Pages, programs: Programs) -> Iterator[str]:
    """The tables of options that are not generated must be complete, too."""
    for page, heading, there in (
        ("options.md", "## Tokens and tenants", table_options()),
        ("engine-options.md", "## All adapters", set(programs.package["adapter_options"])),
        ("engine-options.md", "## vLLM connector", connector_options()),
    ):
        rows = rows_below(pages[ROOT / "docs/reference" / page], heading)
        listed = [name for row in rows for name in code_spans(row[0])]
        for name in sorted({*listed, *there}):
            if listed.count(name) != (name in there):
                what = "one row" if name in there else "no row"
                yield f"docs/reference/{page}: {heading[3:]} must have {what} for {name}"


def metric_problems(pages: Pages) -> Iterator[str]:
    """Each metric that a page names is in the reference, and so is each one of the sources."""
    metric = r"\b(?:terrace_(?:server|storage|transport|cluster|vectors)|\w+:terrace)_\w*[a-z0-9]"
    reference = pages[ROOT / "docs/reference/metrics.md"]
    known = set(re.findall(r"(?m)^\| `([\w:]+)` \|", reference))
    for path, text in pages.items():
        for name in sorted(set(re.findall(rf"{metric}|\bterrace_controller_\w+", text)) - known):
            yield f"{path.relative_to(ROOT)}: there is no metric {name}"
    servers = "".join(text for p, text in product_sources().items() if ROOT / "server" in p.parents)
    for name in sorted(set(re.findall(r'"(terrace_(?:controller|vectors)_\w+)"', servers)) - known):
        yield f"docs/reference/metrics.md: it lacks {name}; see tools/manual/metrics.py"
