"""What git knows of the checkout's past. In a clone without history, every file has changed."""

import os
import subprocess
from typing import NamedTuple

from dev.source_graph import ROOT, has_git, list_files

_RELEASES = ROOT / "tests/released/commits.txt"
_COMMIT_MARK = "//"  # no file's name contains it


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


def _files_of(commits: str) -> list[list[str]]:
    """Of each commit, the newest first."""
    options = "-z", "--name-only", "--no-renames", "--no-show-signature"
    log = _git("log", *options, f"--format={_COMMIT_MARK}%n", commits) or ""
    words = (each.split("\0") for each in log.split(_COMMIT_MARK)[1:])
    return [[name for word in each if (name := word.strip("\n"))] for each in words]


def _is_of_manual(name: str) -> bool:
    return name.endswith(".md") or name.startswith("docs/")


def change_ages(commit: str) -> dict[str, int]:
    """For each file that differs from the commit: 0 if its change is not committed, 1 if HEAD has
    changed it, 2 if the commit before has, and so on. A commit of the manual alone has the age of
    the code before it, which it describes. If git lacks the commit, all files differ."""
    differing = _differing_from(commit)
    ages = dict.fromkeys(_differing_from("HEAD") or (), 0)
    age = 1
    for names in _files_of("HEAD" if differing is None else f"{commit}..HEAD"):
        for name in names:
            ages.setdefault(name, age)
        if not all(map(_is_of_manual, names)):
            age += 1
    return {
        name: ages.get(name, age) for name in (list_files() if differing is None else differing)
    }
