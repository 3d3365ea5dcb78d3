"""What the programs say about themselves: their help, and the Python package's parsers."""

import dataclasses
import functools
import json
import pathlib
import re
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

from manual.pages import ROOT

SERVERS = ("terraced", "terrace-controller", "terrace-index")
PROGRAMS = (*SERVERS, "terrace", "terrace-evaluation")
FLAG = re.compile(r"(?<![\w-])--[a-z][a-z0-9]*(?:-[a-z0-9]+)*")


@dataclasses.dataclass(frozen=True)
class Option:
    name: str  # as in a file
    default: str
    meaning: str


@dataclasses.dataclass(frozen=True)
class Command:
    summary: str
    help: str  # without the summary
    flags: frozenset[str]


class Programs:
    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder

    def _help(self, program: str, *words: str) -> str:
        return subprocess.run(
            [program, *words, "--help"],
            executable=self.folder / program,
            check=True,
            capture_output=True,
            text=True,
        ).stdout

    @functools.cached_property
    def options(self) -> dict[str, list[Option]]:
        """By server."""
        found = {}
        for server in SERVERS:
            lines = re.findall(r"(?m)^  --(\S+) +(.*) \[(.*)\]$", text := self._help(server))
            if not lines or len(lines) != text.count("\n  --"):
                raise ValueError(f"an option of {server} --help is not NAME MEANING [DEFAULT]")
            found[server] = [
                Option(name.replace("-", "_"), default.strip('"'), meaning)
                for name, meaning, default in lines
            ]
        return found

    def _walk(self, *words: str) -> Iterator[tuple[str, Command]]:
        summary, _, text = self._help(*words).partition("\n")
        text = re.sub(r"(?m)^Usage: \S*/", "Usage: ", text)
        lines = re.findall(r"(?m)^  (-\S+)", text)
        flags = frozenset(flag for line in lines for flag in FLAG.findall(line))
        yield " ".join(words), Command(summary, text, flags)
        for part in re.findall(r"(?m)^Subcommands.*:\n((?:  .*\n)+)", text):
            for name in re.findall(r"(?m)^  (\S+)", part):
                yield from self._walk(*words, name)

    @functools.cached_property
    def package(self) -> dict[str, Any]:
        """What package_facts.py prints."""
        script = pathlib.Path(__file__).with_name("package_facts.py")
        command = [sys.executable, "-I", "-B", str(script), str(ROOT / "python")]
        return dict(json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))

    @functools.cached_property
    def commands(self) -> dict[str, Command]:
        """By their words, such as "terrace tier status" or "python -m terrace ingest"."""
        commands = dict(self._walk("terrace"))
        for name, (summary, text, flags) in self.package["commands"].items():
            commands[name] = Command(summary, text, frozenset(flags))
        return commands

    @functools.cached_property
    def flags(self) -> dict[str, frozenset[str]]:
        """By server or command. A command also takes the flags of the commands above it."""
        flags = {}
        for server, options in self.options.items():
            own = ("--" + option.name.replace("_", "-") for option in options)
            flags[server] = frozenset([*own, "--config", "--help", "--version"])
        for name, command in self.commands.items():
            flags[name] = command.flags | flags.get(name.rpartition(" ")[0], frozenset())
        return flags
