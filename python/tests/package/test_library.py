"""Python has the structures, codes and functions of client/capi. A C compiler is the oracle."""

import ctypes
import json
import pathlib
import re
import runpy
import shutil
import struct
import subprocess

import pytest
from terrace import (
    _abi,
    _library,
    client,
    documents,
    hot_cold,
    identity,
    kernels,
    namespace,
    planned_load,
    retention,
)
from terrace.errors import Status

FOLDER = pathlib.Path(__file__).parents[3] / "client/capi"
HEADER = FOLDER / "terrace.h"
OTHER_HEADERS = [f"-include{header}" for header in sorted(FOLDER.glob("terrace_*.h"))]
GENERATED = pathlib.Path(_abi.__file__).read_text()
NAMES = {
    **{f"TERRACE_{status.name}": status.value for status in Status},
    **{f"TERRACE_{name.upper()}": i for i, name in enumerate(client.DATA_PATHS)},
    **{f"TERRACE_{name.upper()}": i for i, name in enumerate(namespace.DURABILITIES)},
    **{f"TERRACE_{name.upper()}": i + 1 for i, name in enumerate(identity.DTYPES)},
    **{f"TERRACE_{name.upper()}": i + 1 for i, name in enumerate(identity.ATTENTIONS)},
    **{f"TERRACE_{name.upper()}": i for i, name in enumerate(retention.PRIORITIES)},
    **{f"TERRACE_{name.upper()}": i for i, name in enumerate(client.NODE_STATES)},
    **{f"TERRACE_{name.upper()}": i for i, name in enumerate(documents.QUALITIES)},
    **{f"TERRACE_STEP_{name.upper()}": i for i, name in enumerate(planned_load.STEPS)},
    **{f"TERRACE_FORM_{name.upper()}": i for i, name in enumerate(hot_cold.FORMS)},
    "TERRACE_ON_CPU": kernels._ON_CPU,
    "TERRACE_ABI_VERSION": _library.ABI_VERSION,
}


def layouts():
    """Structure -> (size, {field: (offset, size)}) in Python."""
    found = {}
    for name in re.findall(r"^class (\w+)", GENERATED, re.MULTILINE):
        structure = getattr(_abi, name)
        places = {field: getattr(structure, field) for field, _ in structure._fields_}
        found["terrace" + re.sub("([A-Z])", r"_\1", name).lower()] = (
            ctypes.sizeof(structure),
            {field: (place.offset, place.size) for field, place in places.items()},
        )
    for fields, name, format_ in re.findall(r'# (.*)\n(\w+) = Struct\("(.*)"', GENERATED):
        places = {}
        for field, code in zip(fields.split(", "), re.finditer(r"\d*\w", format_), strict=True):
            size = struct.calcsize(code[0])
            places[field] = (struct.calcsize(format_[: code.end()]) - size, size)
        found[f"terrace_{name.lower()}"] = (struct.calcsize(format_), places)
    return found


def run_c(*command):
    compiler = shutil.which("cc")
    if compiler is None:
        pytest.skip("no C compiler")
    return subprocess.run([compiler, *command], capture_output=True, check=True, text=True).stdout


@pytest.fixture(scope="module")
def declarations():
    """The header without comments, macros and what it includes."""
    return run_c("-std=c11", "-E", "-P", *OTHER_HEADERS, "-x", "c", "/dev/null")


@pytest.fixture(scope="module")
def header(tmp_path_factory):
    """What a C program prints that includes the header."""
    folder = tmp_path_factory.mktemp("header")
    lines = [f'printf("\\"%s\\": %d,", "{name}", {name});' for name in NAMES]
    for name, (_, fields) in layouts().items():
        lines.append(f'printf("\\"{name}\\": [%zu, {{", sizeof({name}));')
        for i, field in enumerate(fields):
            place = f"offsetof({name}, {field}), sizeof((({name}*)0)->{field})"
            lines.append(f'printf("{", " if i else ""}\\"{field}\\": [%zu, %zu]", {place});')
        lines.append('printf("}],");')
    (folder / "print.c").write_text(
        f"""#include <stdio.h>
#include "{HEADER}"
int main(void) {{
  putchar('{{');
  {" ".join(lines)}
  puts("\\"end\\": 0}}");
  return 0;
}}
"""
    )
    run_c("-std=c11", *OTHER_HEADERS, folder / "print.c", "-o", folder / "print")
    return json.loads(subprocess.run(folder / "print", capture_output=True, check=True).stdout)


def test_the_generated_module_is_current():
    generator = runpy.run_path(str(FOLDER.parents[1] / "tools/dev/python-abi"))
    assert generator["module"]() == GENERATED, generator["__doc__"]


def test_structures(header, declarations):
    assert set(layouts()) == set(re.findall(r";\s*} (terrace_\w+);", declarations))
    for name, (size, fields) in layouts().items():
        c_size, c_fields = header[name]
        assert {field: tuple(place) for field, place in c_fields.items()} == fields, name
        assert c_size == size, name


def test_names(header, declarations):
    assert {name: header[name] for name in NAMES} == NAMES
    enumerators = set(re.findall(r"\bTERRACE_\w+", declarations)) - {"TERRACE_ABI_VERSION"}
    assert enumerators - set(NAMES) == {"TERRACE_LOAD", "TERRACE_PREFETCH", "TERRACE_STORE"}


def matches(c_type, python_type):
    if c_type.strip() == "void":
        return python_type is None
    if "*" in c_type:
        pointers = (ctypes.c_void_p, ctypes.c_char_p, ctypes._Pointer)
        return issubclass(python_type, pointers)
    scalar = next(word for word in c_type.split() if word != "const")
    if scalar.startswith("terrace_"):
        return scalar.replace("_", "") == "terrace" + python_type.__name__.lower()
    return python_type is getattr(ctypes, "c_" + re.sub(r"(\d)_t", r"\1", scalar))


def test_functions(declarations):
    """Every function, with the same result and arguments."""
    declared = re.findall(r"\)\)\) ([^;()]*?)(terrace_\w+)\(([^)]*)\);", declarations)
    assert {name for _, name, _ in declared} == set(_abi.FUNCTIONS)
    for result, name, arguments in declared:
        python_result, python_arguments = _abi.FUNCTIONS[name]
        assert matches(result, python_result), name
        c_arguments = [] if arguments == "void" else arguments.split(",")
        assert len(c_arguments) == len(python_arguments), name
        for c_type, python_type in zip(c_arguments, python_arguments, strict=True):
            assert matches(c_type, python_type), f"{name}: {c_type.strip()}"
