"""Goal: each command, option, function, argument and metric of a release still exists.
Method: lists what this build offers, and looks for each line of the released lists in that."""

import functools
import importlib
import inspect
import re
import subprocess

import pytest
import releases
from manual import metrics as manual_metrics

SERVERS = ("terraced", "terrace-controller", "terrace-index")
PUBLIC_MODULES = (
    "terrace",
    "terrace.rag",
    "terrace.semantic",
    "terrace.retrieval",
    "terrace.engines.transformers",
    "terrace.engines.transformers.importance",
)
FILES_OF_EVERY_RELEASE = ("options.txt", "metrics.txt", "store.tar.zst")

OPTION = re.compile(r"(?:^|[ ,])(--[a-z][a-z0-9-]+)", re.MULTILINE)
SUBCOMMAND_SECTION = re.compile(r"^Subcommands.*\n(?:.+\n)*", re.MULTILINE)
SUBCOMMAND = re.compile(r"^  ([a-z]+)", re.MULTILINE)


def output_of(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def options_of(program, *words):
    """Yields a line for each option of this command, and for all that is below the command."""
    command = " ".join([program, *words])
    text = output_of(releases.PROGRAMS / program, *words, "--help")
    for option in OPTION.findall(text):
        yield f"{command} {option}"
    for section in SUBCOMMAND_SECTION.findall(text):
        for word in SUBCOMMAND.findall(section):
            yield f"{command} {word}"
            yield from options_of(program, *words, word)


@functools.cache
def options():
    """Returns the lines of options.txt: the commands and options of the programs."""
    return {line for program in ("terrace", *SERVERS) for line in options_of(program)}


def c_functions():
    symbols = output_of("nm", "--dynamic", "--defined-only", releases.BUILD / "libterrace.so")
    for line in symbols.splitlines():
        kind, name = line.split()[-2:]
        if kind == "T":
            yield "c " + name.replace("@@", "@")


def public_names(module):
    """Returns the module's __all__, or else the public functions that it defines."""
    if hasattr(module, "__all__"):
        return module.__all__
    return [
        name
        for name, function in inspect.getmembers(module, inspect.isfunction)
        if not name.startswith("_") and function.__module__.startswith(module.__name__)
    ]


def python_lines(name, value):
    """Yields a line for the name, and for each public method and each argument that it has."""
    yield f"python {name}"
    if inspect.isfunction(value):
        for place, parameter in enumerate(inspect.signature(value).parameters.values()):
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
                yield f"python {name} {parameter.name} at {place}"
            else:
                yield f"python {name} {parameter.name}"
    elif inspect.isclass(value):
        for member, method in inspect.getmembers(value, inspect.isfunction):
            if member == "__init__" or not member.startswith("_"):
                yield from python_lines(f"{name}.{member}", method)


@functools.cache
def interfaces():
    """Returns the lines of interfaces.txt: what programs in C and Python can call."""
    lines = set(c_functions())
    for module in map(importlib.import_module, PUBLIC_MODULES):
        for name in public_names(module):
            listed_name = f"{module.__name__}.{name}".removeprefix("terrace.")
            lines.update(python_lines(listed_name, getattr(module, name)))
    return lines


@functools.cache
def metrics():
    """Returns the lines of metrics.txt: the name and the type of each metric."""
    lines = set()
    for group in manual_metrics.collect(releases.PROGRAMS).values():
        if group is not None:  # else this build lacks the feature
            lines.update(f"{name} {metric.kind}" for name, metric in group.items())
    return lines


LISTS = {"options.txt": options, "interfaces.txt": interfaces, "metrics.txt": metrics}


@pytest.mark.parametrize(
    "released_list",
    [path for name in LISTS for path in releases.files_named(name)],
    ids=lambda path: f"{releases.release_of(path)}-{path.stem}",
)
def test_nothing_of_a_released_list_is_gone(released_list):
    released = set(released_list.read_text().splitlines())
    assert released, "the list is empty"
    offered = LISTS[released_list.name]()
    gone = sorted(released - offered)
    assert not gone, "released, but gone:\n" + "\n".join(gone)


def test_each_release_has_its_folder_and_each_folder_its_release():
    with_files = {path.parent for path in releases.HERE.glob("*/*.*") if path.suffix != ".pyc"}
    assert with_files == set(releases.folders())
    for folder in releases.folders():
        for name in FILES_OF_EVERY_RELEASE:
            assert (folder / name).exists()
