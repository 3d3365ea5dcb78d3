"""The structures, codes and functions of terrace._library are those of client/capi/terrace.h. A C
compiler says what the header has."""

import ctypes
import json
import pathlib
import re
import shutil
import struct
import subprocess

import pytest
from terrace import (
    _library,
    client,
    documents,
    events,
    hot_cold,
    identity,
    index,
    kernels,
    namespace,
    operation,
    planned_load,
    prompt,
    ranked,
    retention,
)
from terrace.errors import Status

FOLDER = pathlib.Path(__file__).parents[2] / "client/capi"
HEADER = FOLDER / "terrace.h"
OTHER_HEADERS = [f"-include{header}" for header in sorted(FOLDER.glob("terrace_*.h"))]
STRUCTURES = {
    "terrace_config": _library.Config,
    "terrace_fingerprint": _library.Fingerprint,
    "terrace_options": _library.Options,
    "terrace_objects": _library.Objects,
    "terrace_coding": _library.Coding,
    "terrace_retention": _library.Retention,
    "terrace_block_options": _library.BlockOptions,
    "terrace_result": _library.ResultStruct,
    "terrace_entry": _library.Entry,
    "terrace_statistics": _library.Statistics,
    "terrace_node": _library.Node,
    "terrace_member": _library.Member,
    "terrace_prompt": _library.Prompt,
    "terrace_cursor": events._Cursor,
    "terrace_event_batch": events._Batch,
    "terrace_document": documents._Document,
    "terrace_strided_plane": kernels._Plane,
    "terrace_rope_scatter": kernels._RopeScatter,
    "terrace_selection": kernels._Selection,
    "terrace_deviation": kernels._Deviation,
    "terrace_attention_merge": kernels._AttentionMerge,
    "terrace_planned_request": planned_load._Request,
    "terrace_planned_report": planned_load._Report,
    "terrace_step": planned_load._Step,
    "terrace_table_shape": ranked._Shape,
    "terrace_table_contents": ranked._Contents,
    "terrace_ranked_options": ranked._Options,
    "terrace_profile": ranked._Profile,
    "terrace_bytes": index._Bytes,
    "terrace_scope": index._Scope,
    "terrace_index_entry": index._Entry,
    "terrace_neighbor": index._Neighbor,
    "terrace_note_cursor": index._Cursor,
    "terrace_index_reply": index._Reply,
}
# Those that Python packs itself, with their fields in the order of the format.
PACKED = {
    "terrace_layer": (
        identity._LAYER,
        "kv_heads head_dim v_head_dim dtype attention window_tokens alias_of joined",
    ),
    "terrace_segment": (
        namespace.Pool._SEGMENT,
        "address block_stride block_bytes layer v_plane block_count",
    ),
    "terrace_coded_plane": (
        hot_cold._PLANE,
        "offset tokens heads head_size token_stride head_stride channel_stride keys dtype "
        "first_head first_token",
    ),
    "terrace_part": (prompt._PART, "keys count ns trailing"),
    "terrace_event": (events._EVENT, "key ns before after unused"),
    "terrace_key_info": (operation._INFO, "code tiers bytes load_us"),
    "terrace_fragment": (struct.Struct("<QQQ"), "object_offset address bytes"),
}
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
SCALARS = {
    "double": ctypes.c_double,
    "int": ctypes.c_int,
    "int32_t": ctypes.c_int32,
    "uint32_t": ctypes.c_uint32,
    "uint64_t": ctypes.c_uint64,
    "size_t": ctypes.c_size_t,
    "terrace_cursor": events._Cursor,
    "terrace_bytes": index._Bytes,
    "terrace_note_cursor": index._Cursor,
}


def layouts():
    """Structure -> (size, {field: (offset, size)}) in Python."""
    found = {}
    for name, structure in STRUCTURES.items():
        fields = [field for field, _ in structure._fields_]
        places = {field: getattr(structure, field) for field in fields}
        found[name] = (
            ctypes.sizeof(structure),
            {field: (place.offset, place.size) for field, place in places.items()},
        )
    for name, (format_, fields) in PACKED.items():
        codes, offset, places = re.findall(r"\d*\w", format_.format), 0, {}
        for field, code in zip(fields.split(), codes, strict=True):
            places[field] = (offset, struct.calcsize(f"<{code}"))
            offset += places[field][1]
        found[name] = (format_.size, places)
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


def test_structures(header):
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
    return SCALARS[scalar] is python_type


def test_functions(declarations):
    """Every function, with the same result and arguments."""
    declared = re.findall(r"\)\)\) ([^;()]*?)terrace_(\w+)\(([^)]*)\);", declarations)
    assert {name for _, name, _ in declared} == set(_library._FUNCTIONS)
    for result, name, arguments in declared:
        python_result, python_arguments = _library._FUNCTIONS[name]
        assert matches(result, python_result), name
        c_arguments = [] if arguments == "void" else arguments.split(",")
        assert len(c_arguments) == len(python_arguments), name
        for c_type, python_type in zip(c_arguments, python_arguments, strict=True):
            assert matches(c_type, python_type), f"{name}: {c_type.strip()}"
