"""Which files the checkout has, and which files use which. All names are relative to its root."""

import collections
import functools
import os
import pathlib
import re
import shutil
import subprocess
from collections.abc import Iterator

ROOT = pathlib.Path(__file__).resolve().parents[2]
CACHE = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "terrace"
_IGNORED_FOLDERS = {".cache", ".git", ".mypy_cache", ".ruff_cache", "__pycache__", "build"}
_INCLUDE = re.compile(r'^#include "([^"]+)"', re.MULTILINE)


@functools.cache
def has_git() -> bool:
    """Whether the tree is a checkout that git can read."""
    if not shutil.which("git") or not (ROOT / ".git").exists():
        return False
    return subprocess.run(["git", "-C", ROOT, "rev-parse"], check=False).returncode == 0


def _walk() -> Iterator[str]:
    for folder, subfolders, files in os.walk(ROOT):
        subfolders[:] = set(subfolders) - _IGNORED_FOLDERS
        yield from (os.path.relpath(os.path.join(folder, name), ROOT) for name in files)


def list_files() -> frozenset[str]:
    """The files that exist now and that git does not ignore, tracked or not. The tree may also be
    an unpacked archive."""
    command = ["git", "-C", str(ROOT), "ls-files", "-z", "-co", "--exclude-standard"]
    if has_git():
        listed = subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout
        names = os.fsdecode(listed).split("\0")
    else:
        names = list(_walk())
    return frozenset(name for name in names if (ROOT / name).is_file())


@functools.cache
def all_files() -> frozenset[str]:
    """What list_files() gave at the first call."""
    return list_files()


def cpp_files() -> set[str]:
    return {name for name in all_files() if name.endswith((".cc", ".h"))}


@functools.cache
def _direct_includes(name: str) -> frozenset[str]:
    included = _INCLUDE.findall((ROOT / name).read_text())
    return all_files() & {re.sub(r"(\.grpc)?\.pb\.h$", ".proto", each) for each in included}


@functools.cache
def includes_of(name: str) -> frozenset[str]:
    """The files that the compiler reads for this one."""
    direct = _direct_includes(name)
    return direct.union(*map(includes_of, direct))


def _headers_implemented_by(source: str) -> set[str]:
    """A source without a header of its name may implement any header near it."""
    own = f"{source.rpartition('.')[0]}.h"
    if own in all_files():
        return {own}
    if source.endswith(("_test.cc", "_fuzz.cc", "/main.cc")):
        return set()
    part = source.partition("/")[0] + "/"
    return {header for header in _direct_includes(source) if header.startswith(part)}


def distances_from(changed: set[str]) -> dict[str, int]:
    """For each file that can run changed code: over how many includes and calls it reaches that."""
    users = collections.defaultdict(set)
    for name in all_files():
        if name.endswith((".cc", ".h", ".cu")):
            for header in _direct_includes(name):
                users[header].add(name)
        if name.endswith((".cc", ".cu")):
            users[name] |= _headers_implemented_by(name)
    distances = dict.fromkeys(changed, 0)
    queue = collections.deque(changed)
    while queue:
        name = queue.popleft()
        for user in users[name] - distances.keys():
            distances[user] = distances[name] + 1
            queue.append(user)
    return distances
