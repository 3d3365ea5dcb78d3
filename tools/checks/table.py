"""Reads and validates the table of steps."""

import dataclasses
import difflib
import enum
import pathlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import tomllib

_SECTIONS = {"aliases", "builds", "files", "folders", "steps"}
_STEP_KEYS = {"level", "command", "inputs", "minutes"}
_OPTIONAL_STEP_KEYS = {"subject", "needs", "estimated", "known_failure"}


class TableError(Exception):
    """The table or a name is wrong. The message says where."""


class Level(enum.IntEnum):
    """The head of .ci/steps.toml says when the steps of each level run."""

    ALWAYS = 0
    RELEASE = 1
    LONG = 2


@dataclasses.dataclass(frozen=True)
class Build:
    """What several steps compile or install. The first of them pays for it."""

    name: str
    warm_minutes: float
    cold_minutes: float


@dataclasses.dataclass(frozen=True)
class Step:
    name: str
    level: Level
    command: str
    inputs: tuple[str, ...]
    subject: tuple[str, ...]
    minutes: float
    needs: frozenset[Build] = frozenset()
    estimated: bool = False
    known_failure: str = ""


@dataclasses.dataclass(frozen=True)
class Choice:
    """A step that a name on the command line stands for."""

    step: Step
    resumes: bool  # a recorded pass with the same inputs suffices


@dataclasses.dataclass(frozen=True)
class Table:
    steps: Mapping[str, Step]
    aliases: Mapping[str, list[str]]
    folders: Mapping[str, str]  # by variable: the default of a folder outside the checkout

    def of_release(self) -> list[Step]:
        return [step for step in self.steps.values() if step.level <= Level.RELEASE]

    def of_level(self, level: Level) -> list[Step]:
        return [step for step in self.steps.values() if step.level == level]

    def choose(self, names: Iterable[str]) -> list[Choice]:
        """The steps of these names, each once and in the table's order. Raises TableError."""
        resumes: dict[str, bool] = {}
        for name in names:
            for choice in self._expand(name):
                step = choice.step.name
                resumes[step] = choice.resumes and resumes.get(step, True)
        return [Choice(step, resumes[name]) for name, step in self.steps.items() if name in resumes]

    def _expand(self, name: str) -> Iterator[Choice]:
        if name in self.steps:
            yield Choice(self.steps[name], resumes=False)
        elif name in self.aliases:
            for member in self.aliases[name]:
                yield from self._expand(member)
        elif name == "always":
            yield from (Choice(step, resumes=False) for step in self.of_level(Level.ALWAYS))
        elif name == "release":
            yield from (Choice(step, resumes=True) for step in self.of_release())
        elif name == "long":
            yield from (Choice(step, resumes=True) for step in self.of_level(Level.LONG))
        else:
            known = [*self.steps, *self.aliases, *(level.name.lower() for level in Level)]
            similar = difflib.get_close_matches(name, known)
            hint = f" Did you mean {' or '.join(similar)}?" if similar else ""
            raise TableError(
                f'there is no step, level or alias "{name}".{hint} .ci/run --status lists the steps'
            )


def _patterns(listed: Iterable[str], sets: Mapping[str, list[str]]) -> Iterator[str]:
    """Replaces each @NAME by the patterns of that set. !@NAME removes the set's files."""
    for pattern in listed:
        if pattern.startswith("@"):
            yield from _patterns(sets[pattern[1:]], sets)
        elif pattern.startswith("!@"):
            for member in _patterns(sets[pattern[2:]], sets):
                if member.startswith("!"):
                    raise ValueError(f"{pattern} removes a set that has {member}")
                yield f"!{member}"
        else:
            yield pattern


def _step(name: str, row: dict[str, Any], document: dict[str, Any]) -> Step:
    if missing := _STEP_KEYS - row.keys():
        raise ValueError(f"it has no {min(missing)}")
    if unknown := row.keys() - _STEP_KEYS - _OPTIONAL_STEP_KEYS:
        raise ValueError(f"there is no key {min(unknown)}")
    for key in "inputs", "subject", "needs":
        if not isinstance(row.get(key, []), list):
            raise ValueError(f"{key} must be a list")
    for key in "level", "command":
        if not isinstance(row[key], str):
            raise ValueError(f"{key} must be a string")
    if not (isinstance(row["minutes"], int | float) and row["minutes"] > 0):
        raise ValueError("minutes must be a number above 0")
    sets = document.get("files", {})
    builds = document.get("builds", {})
    step = Step(
        name=name,
        level=Level[row["level"].upper()],
        command=row["command"],
        inputs=tuple(_patterns(row["inputs"], sets)),
        subject=tuple(_patterns(row.get("subject", row["inputs"]), sets)),
        minutes=row["minutes"],
        needs=frozenset(Build(build, **builds[build]) for build in row.get("needs", [])),
        estimated=row.get("estimated", False),
        known_failure=row.get("known_failure", ""),
    )
    for pattern in step.inputs + step.subject:
        if pattern.startswith("$") and pattern[1:] not in document.get("folders", {}):
            raise KeyError(pattern)
    return step


def read_table(path: pathlib.Path) -> Table:
    """Raises TableError for a file that cannot be read, or has a wrong row."""
    try:
        document = tomllib.loads(path.read_text(encoding="utf-8-sig"))
    except (OSError, ValueError) as error:
        raise TableError(f"cannot read {path}: {error}") from error
    if unknown := document.keys() - _SECTIONS:
        raise TableError(f"{path}: there is no section {min(unknown)}; choose {sorted(_SECTIONS)}")
    steps = {}
    for name, row in document.get("steps", {}).items():
        try:
            steps[name] = _step(name, row, document)
        except KeyError as error:
            raise TableError(f"{path}: the step {name} names the unknown {error}") from error
        except RecursionError:
            raise TableError(f"{path}: the step {name} names a list that names itself") from None
        except (AttributeError, TypeError, ValueError) as error:
            raise TableError(f"{path}: the step {name} is wrong: {error}") from error
    table = Table(steps, document.get("aliases", {}), document.get("folders", {}))
    if not table.of_level(Level.ALWAYS):
        raise TableError(f"{path} has no step of the level always")
    for alias in table.aliases:
        try:
            table.choose([alias])
        except RecursionError:
            raise TableError(f"{path}: the alias {alias} leads to a cycle") from None
    return table
