#!/usr/bin/env python3
"""Checks rules that a compiler does not check: includes between folders, files that may include the
headers of a library, sizes, banned calls, tests that no CMakeLists.txt builds, limits on measured
times, and names of files that do not exist. Run by ctest; needs only python3.

Usage: tidy.py [ROOT]   default: the checkout that has this script"""
import pathlib
import re
import sys

import time_bounds

# top-level folder -> folders that it may include (docs/design/architecture.md, "Directories")
ALLOWED = {
    "base": {"base"},
    "cluster": {"base", "cluster"},
    "proto": {"base", "cluster", "proto"},
    "kernels": {"kernels"},
    "transport": {"base", "transport"},
    "storage": {"base", "kernels", "storage"},
    "client": {"base", "cluster", "proto", "transport", "kernels", "client"},
    "server": {"base", "cluster", "proto", "transport", "storage", "kernels", "server"},
    "tools": {"base", "cluster", "proto", "client", "kernels", "storage", "tools"},
    "tests": {"base", "cluster", "proto", "transport", "storage", "kernels", "client", "server", "tools", "tests"},
}
# folder -> the only folders that it may include, where that is less than its top-level folder may
ONLY_INCLUDES = {
    "server/controller/": ("base/", "cluster/", "proto/", "storage/policy/", "server/service/", "server/controller/"),
    "tools/cli/": ("base/", "cluster/", "proto/", "client/", "kernels/", "storage/", "tools/cli/", "tools/trace/"),
    "server/service/": ("base/", "transport/", "server/service/"),
}
# header of a library -> the files that may include it
ONLY_IN = {
    "liburing.h": r"base/loop/ring\.h",
    "isa-l/": r"base/crc32c/isal\.cc",
    "spdlog/": r"base/system/log\.cc",
    "openssl/": r"(base/(identity|digest)|transport/tls/.*|tools/(cli/cluster/certificates|evaluation/bench/tls))\.cc",
    "curl/": r"storage/shared/s3/s3_http\.cc|tools/cli/try/web_client\.cc",
    "expat.h": r"storage/shared/s3/s3_xml\.cc",
    "microhttpd.h": r"(server/service/serve_metrics|tools/cli/fleet/http_server)\.cc",
    "infiniband/": r"transport/rdma/.*",
    "rdma/": r"transport/rdma/.*",
    "rocksdb/": r"(storage/index/metadata.*\.cc|tests/sim/.*)",
    "cublas": r"kernels/recompute/.*\.cu",
    "cuda": r"(kernels/.*|storage/hbm/.*)",
    "prometheus/": r"server/service/serve_metrics\.cc",
    "grpcpp/": r"(server/.*(_service|service/grpc_\w+)\.(h|cc)|client/(session|index)/grpc_\w+\.(h|cc)|proto/library_logs\.cc|tools/cli/.*|tests/e2e/.*)",
    "toml++/": r"server/(.*config\.cc|service/option_file\.(h|cc))",
    "hnswlib/": r"(server/index/store/graph_index|tests/vectors/library_alone)\.cc",
    "zstd.h": r"tools/trace/.*",
    "cblas.h": r"(kernels/recompute/matrix_product\.cc|tools/evaluation/reference_engine/.*)",
    "CLI/": r"tools/cli/(options|help_text)\.cc",
    "nlohmann/": r"tools/(cli/(json|local_node|fleet/locate_query|objects/purge_names|try/json_fields)\.cc|"
                 r"trace/(json|session)_format\.cc|"
                 r"evaluation/(bench/math\.cc|reference_engine/bounded_json\.h))|storage/shared/s3/s3_credential_source\.cc",
    "absl/": r"proto/library_logs\.cc",
}
BANNED = {
    r"\bgetenv\(": "a config struct filled in main()",
    r"std::random_device|std::mt19937|\brand\(": "terrace::Prng",
    r"std::shuffle|uniform_int_distribution|std::hash<": "terrace::Prng and our own hashes",
    r"(system|steady|high_resolution)_clock::now": "terrace::Clock",
    r"\bsleep_for\(|\busleep\(": "the loop's timer",
    r"using namespace std": "names",
    r"(?<!static_)\bassert\(": "TERRACE_CHECK",
    r"\b(FIXME|XXX|TODO)\b": "an issue, or the work itself",
    r"\bco_await\b|\bco_return\b": "an Op: GCC 12 miscompiles coroutines",
}
# The build with conda-forge's packages has glibc 2.28, and only a long check makes that build.
NEWER_THAN_OUR_GLIBC = re.compile(
    r"(?<![\w.>])(tgkill|gettid|getcpu|getdents64|close_range|epoll_pwait2|execveat|pidfd_\w+|process_madvise)\(")
# (file, replacement) of a banned call that the file needs -> the reason
EXCEPT = {
    ("base/crc32c/choice.cc", "a config struct filled in main()"): "the SDK runs in others' programs",
    ("base/crc32c/store_choice.cc", "a config struct filled in main()"): "the SDK runs in others' programs",
    ("base/loop/backend.cc", "a config struct filled in main()"): "the SDK runs in others' programs",
    ("client/session/grpc_control.cc", "terrace::Clock"): "gRPC takes wall-clock deadlines",
    ("kernels/cuda_gpu.cc", "terrace::Clock"): "kernels/ builds without base/",
    ("kernels/cuda_gpu.cc", "the loop's timer"): "a wait for the device blocks, outside any loop",
    ("tools/evaluation/bench/socket.cc", "the loop's timer"): "a ceiling runs without our loop",
    ("tools/cli/node/node.cc", "terrace::Clock"): "gRPC takes wall-clock deadlines",
}
FOLDER_FILES_MAX = 40
FUNCTION_LINES_MAX = 70
LINE_COLUMNS_MAX = 100
SUFFIXES = {".h", ".cc", ".cu"}
# The name of a file or folder of this repository in text. It may lack its suffix or contain "*".
NAMED = re.compile(r"(?<![\w/.*-])(?:" + "|".join(ALLOWED) + r")/[\w./*-]*[\w*]")


def functions(lines):
    """Yields (first line, length) of each function body, by indentation: a body opens on a line
    that is indented by at most 4 and ends in '{' after a ')'. It closes at the same indentation."""
    opened = None
    for number, line in enumerate(lines, 1):
        text = line.rstrip()
        indent = len(text) - len(text.lstrip())
        if opened is None and indent <= 4 and re.search(r"\)[^;=]*\{$", text):
            if not re.match(r"\s*(namespace|struct|class|enum|if|for|while|switch)\b", text):
                # The initializer list of a constructor is indented by 4 more than its end.
                opened = (number, indent - 4 if text.lstrip().startswith(": ") else indent)
        elif opened and indent == opened[1] and text.lstrip().startswith("}"):
            yield opened[0], number - opened[0] + 1
            opened = None


def problems_of(root, path, built):
    name = path.relative_to(root).as_posix()
    room = name.split("/")[0]
    lines = path.read_text().splitlines()
    if path.stem.endswith(("_test", "_fuzz", "_bench")) and path.stem not in built:
        yield f"{name}:1: in no CMakeLists.txt: build it or delete it"
    if path.suffix == ".h" and "#pragma once" not in lines:
        yield f"{name}:1: no #pragma once"
    if not lines or not lines[0].startswith(("// ", "#include")):
        yield f"{name}:1: open with a comment that says what this is"
    if room != "tests" and not path.stem.endswith("_test"):
        for first, length in functions(lines):
            if length > FUNCTION_LINES_MAX:
                yield f"{name}:{first}: function of {length} lines (limit {FUNCTION_LINES_MAX})"
    for number, line in enumerate(lines, 1):
        where = f"{name}:{number}"
        if len(line) > LINE_COLUMNS_MAX:
            yield f"{where}: longer than {LINE_COLUMNS_MAX} columns"
        if found := re.match(r'#include "(\w+)/', line):
            target = found[1]
            if target in ALLOWED and target not in ALLOWED[room] and not path.stem.endswith("_test"):
                yield f"{where}: {room} may not include {target}"
        if found := re.match(r'#include "(.+)"', line):
            for folder, allowed in ONLY_INCLUDES.items():
                if name.startswith(folder) and not found[1].startswith(allowed):
                    if not path.stem.endswith("_test"):
                        yield f"{where}: {folder} may not include {found[1]}"
        if found := re.match(r"#include <(.+)>", line):
            for header, home in ONLY_IN.items():
                if found[1].startswith(header) and not re.fullmatch(home, name):
                    if not path.stem.endswith("_test"):
                        yield f"{where}: {header} belongs in {home}"
        code = line.split("//")[0]
        if found := NEWER_THAN_OUR_GLIBC.search(code):
            yield f"{where}: glibc 2.28 has no {found[1]}(); use syscall()"
        if room == "tests" or path.stem.endswith(("_test", "_bench")):
            continue
        for pattern, instead in BANNED.items():
            if re.search(pattern, code) and (name, instead) not in EXCEPT:
                yield f"{where}: banned; use {instead}"


def folder_of(name):
    return name.rsplit("/", 1)[0]


def arrows_between_folders(root, names):
    """Maps (folder, included folder) to an example. Tests may include every folder."""
    arrows = {}
    for name in names:
        if name.startswith("tests/") or "/testing/" in name or name.endswith("_test.cc"):
            continue
        for target in re.findall(r'^#include "([^"]+)"', (root / name).read_text(), re.M):
            arrow = folder_of(name), folder_of(target)
            if target in names and arrow[0] != arrow[1]:
                arrows.setdefault(arrow, f"{name} includes {target}")
    return arrows


def folder_problems(root, names):
    arrows = arrows_between_folders(root, names)
    reach = {folder_of(name): {folder_of(name)} for name in names}
    grows = True
    while grows:
        grows = False
        for source, target in arrows:
            more = reach[target] - reach[source]
            reach[source] |= more
            grows |= bool(more)
    for (source, target), example in sorted(arrows.items()):
        if source in reach[target]:
            yield f"{source}: {target} includes it, too: a cycle; here {example}"
    for folder in sorted(reach):
        count = sum(folder_of(name) == folder for name in names)
        if count > FOLDER_FILES_MAX:
            yield f"{folder}: {count} files; divide it by job (limit {FOLDER_FILES_MAX})"


def names_nothing(root, text):
    """Yields the paths in a text that do not exist."""
    for named in NAMED.findall(text):
        stem = named.rstrip(".")
        if not any(next(root.glob(stem + suffix), None) for suffix in ("", ".*")):
            yield stem


def text_problems(root, names):
    texts = [*root.glob("*.md"), *root.glob("docs/**/*.md"), *root.glob("tools/bench/*.md")]
    texts += [root / name for name in names]
    for path in texts:
        for number, line in enumerate(path.read_text().splitlines(), 1):
            if path.suffix != ".md" and "//" not in line:
                continue
            text = line if path.suffix == ".md" else line.split("//", 1)[1]
            for named in names_nothing(root, text):
                yield f"{path.relative_to(root)}:{number}: there is no {named}"


def install_problems(root):
    """On PyPI the name terrace belongs to another project."""
    advice = re.compile(r"""pip install (-\S+ )*['"]?terrace(?![\w/-])""")
    for folder in (".", "docs", "deploy", "examples", "python", *ALLOWED):
        for path in sorted(root.glob("*" if folder == "." else f"{folder}/**/*")):
            if path.is_file() and path.suffix != ".pyc" and path.name != "tidy_test.py":
                for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1):
                    if advice.search(line):
                        yield f"{path.relative_to(root)}:{number}: that installs another project"


def type_problems(root, names):
    """The linker would silently merge the inline members of two types with one name."""
    first = {}
    for name in sorted(name for name in names if name.endswith(".h")):
        text = (root / name).read_text()
        namespace = tuple(re.findall(r"^namespace (\S+) \{", text, re.M)[:1])
        for defined in re.findall(r"^(?:class|struct) (\w+)(?: final)? [:{]", text, re.M):
            other = first.setdefault((namespace, defined), name)
            if other != name:
                yield f"{name}:1: {other} defines {defined} too"


def problems(root):
    ours = sorted(p for folder in ALLOWED for p in root.glob(f"{folder}/**/*"))
    built = "".join(p.read_text() for p in ours if p.name == "CMakeLists.txt")
    sources = [p for p in ours if p.suffix in SUFFIXES and p.is_file()]
    for path in sources:
        yield from problems_of(root, path, built)
    names = {path.relative_to(root).as_posix() for path in sources}
    yield from folder_problems(root, names)
    yield from text_problems(root, names)
    yield from install_problems(root)
    yield from type_problems(root, names)
    yield from time_bounds.problems(root, sources, built)


def main():
    root = pathlib.Path(sys.argv[1]) if sys.argv[1:] else pathlib.Path(__file__).resolve().parents[1]
    found = list(problems(root))
    print("\n".join(found) or "tidy")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
