"""Finds the files that a step reads, and hashes them."""

import fnmatch
import functools
import hashlib
import os
import pathlib
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from dev.source_graph import ROOT, list_files

from checks.table import Step

# With these variables a command may test something else, or less. So they belong to its inputs.
_FILTERS = ("GTEST_FILTER", "GTEST_TOTAL_SHARDS", "GTEST_SHARD_INDEX", "PYTEST_ADDOPTS")
_CHANGES_A_RUN = re.compile("|".join((*_FILTERS, "RDMA_VM_OPTS", "TERRACE_(?!REPORTS|SEED)")))
_HASH_CHARACTERS = 24


class Hashes(NamedTuple):
    inputs: str
    subject: str


def has_test_filter() -> bool:
    return any(map(os.environ.get, _FILTERS))


@functools.cache
def _matcher(pattern: str) -> re.Pattern[str]:
    return re.compile(fnmatch.translate(pattern + "*" if pattern.endswith("/") else pattern))


def matching(patterns: Sequence[str], names: Iterable[str]) -> set[str]:
    """The names that the patterns choose. A pattern with ! removes what earlier ones chose."""
    candidates = list(names)
    chosen: set[str] = set()
    for pattern in patterns:
        found = filter(_matcher(pattern.removeprefix("!")).match, candidates)
        if pattern.startswith("!"):
            chosen.difference_update(found)
        else:
            chosen.update(found)
    return chosen


def subject_files(step: Step, names: Iterable[str]) -> set[str]:
    """The names that are in the step's subject, which is a part of its inputs."""
    return matching(step.inputs, matching(step.subject, names))


def _digest(path: pathlib.Path) -> str:
    if path.is_symlink():
        return f"link to {os.readlink(path)}"
    content = hashlib.sha256(path.read_bytes()).hexdigest()
    return f"{content} {'executable' if os.access(path, os.X_OK) else 'plain'}"


def _digest_of_folder(folder: pathlib.Path) -> str:
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    files = [path for path in files if path.suffix != ".pyc"]
    return " ".join(f"{path.relative_to(folder)} {_digest(path.resolve())}" for path in files)


class Snapshot:
    """The content of the checkout at one moment. It includes untracked files, unless git ignores
    them. A folder outside the checkout is one file with the name $VARIABLE."""

    def __init__(self, folders: Mapping[str, str]) -> None:
        self._digests = {name: _digest(ROOT / name) for name in list_files()}
        self._folders = {
            f"${variable}": _digest_of_folder(ROOT / (os.environ.get(variable) or default))
            for variable, default in folders.items()
        }
        self._variables = sorted(
            f"{name}={value}"
            for name, value in os.environ.items()
            if _CHANGES_A_RUN.match(name) and name not in folders
        )

    def hashes(self, step: Step) -> Hashes:
        inputs = matching(step.inputs, self._digests)
        inputs |= self._folders.keys() & step.inputs
        subject = subject_files(step, self._digests)
        subject |= self._folders.keys() & step.subject
        return Hashes(self._hash(step, inputs), self._hash(step, subject))

    def _hash(self, step: Step, names: Iterable[str]) -> str:
        digests = self._digests | self._folders
        parts = [step.command, *self._variables]
        for name in sorted(names):
            parts += [name, digests[name]]
        return hashlib.sha256(os.fsencode("\0".join(parts))).hexdigest()[:_HASH_CHARACTERS]
