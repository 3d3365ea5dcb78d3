"""Which files changed, and which files use which. For tools/lint and tools/check-changed. All names
are relative to the root of the checkout."""

import collections
import functools
import pathlib
import re
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[2]
_INCLUDE = re.compile(r'^#include "([^"]+)"', re.MULTILINE)


def _git(*arguments: str) -> set[str]:
    command = ["git", "-C", str(ROOT), arguments[0], "-z", *arguments[1:]]
    names = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    return set(filter(None, names.split("\0")))


@functools.cache
def all_files() -> frozenset[str]:
    names = _git("ls-files", "--cached", "--others", "--exclude-standard")
    return frozenset(name for name in names if (ROOT / name).is_file())


def cpp_files() -> set[str]:
    return {name for name in all_files() if name.endswith((".cc", ".h"))}


def changed_files(commit: str) -> set[str]:
    """What differs from the commit, untracked files too. Everything, if git lacks the commit."""
    try:
        changed = _git("diff", "--name-only", "--find-renames", commit, "--")
    except subprocess.CalledProcessError:
        return set(all_files())
    return changed | _git("ls-files", "--others", "--exclude-standard")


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
