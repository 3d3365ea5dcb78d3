"""What git knows of the checkout's past. In a clone without history, every file has changed."""

import math
import os
import subprocess
from typing import NamedTuple

from dev.source_graph import ROOT, has_git, list_files

_RELEASES = ROOT / "tests/released/commits.txt"
_COMMIT_MARK = "//"  # no file's name begins so
# Commits within this time are one change: its last commits often touch only the manual or a test.
_CHANGE_SECONDS = 4 * 3600


class Commit(NamedTuple):
    name: str
    time: int  # in seconds since 1970


def _git(*arguments: str) -> str | None:
    """The output, or None if git fails."""
    if not has_git():
        return None
    done = subprocess.run(["git", "-C", ROOT, *arguments], capture_output=True, check=False)
    return os.fsdecode(done.stdout) if done.returncode == 0 else None


def head() -> Commit:
    said = _git("log", "-1", "--no-show-signature", "--format=%h %ct") or "none 0"
    name, time = said.split()
    return Commit(name, int(time))


def released_commits() -> list[str]:
    """Their hashes, the oldest first. A shallow clone may lack these commits."""
    lines = (line.partition("#")[0].strip() for line in _RELEASES.read_text().splitlines())
    return [line for line in lines if line]


def last_release() -> str:
    return released_commits()[-1]


def _differing_from(commit: str) -> set[str] | None:
    """Deleted and untracked files too. None if git lacks the commit."""
    changed = _git("diff", "-z", "--name-only", "--no-renames", commit, "--")
    if changed is None:
        return None
    untracked = _git("ls-files", "-z", "--others", "--exclude-standard") or ""
    return set(filter(None, (changed + untracked).split("\0")))


def change_ages(commit: str) -> dict[str, int]:
    """For each file that differs from the commit: 0 if its change is not committed, 1 if the newest
    change has it, 2 if the change before has, and so on. If git lacks the commit, all differ."""
    differing = _differing_from(commit)
    commits = "HEAD" if differing is None else f"{commit}..HEAD"
    ages = dict.fromkeys(_differing_from("HEAD") or (), 0)
    log = _git("log", "-z", "--name-only", "--no-renames", f"--format={_COMMIT_MARK}%ct", commits)
    age = 0
    change_begin = math.inf
    for word in (log or "").split("\0"):
        name = word.strip("\n")
        if not name.startswith(_COMMIT_MARK):
            ages.setdefault(name, age)
        elif (time := int(name.removeprefix(_COMMIT_MARK))) < change_begin:
            age += 1
            change_begin = time - _CHANGE_SECONDS
    return {
        name: ages.get(name, age) for name in (list_files() if differing is None else differing)
    }
