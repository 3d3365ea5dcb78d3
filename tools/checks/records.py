"""Keeps the outcomes of steps in the user's cache, which all checkouts share.

Each step has a folder. It has three files for each hash of the step's inputs: HASH.json is the
record, HASH.tests has the results of the single tests, and HASH.log has the output."""

import dataclasses
import enum
import json
import os
import pathlib
import shutil
import sys
import tempfile
import typing
from collections.abc import Sequence

from checks import reports

_RECORDS_PER_STEP = 12


class RecordsError(Exception):
    """The records cannot be kept. The message says why."""


class Outcome(str, enum.Enum):
    PASSED = "passed"
    FAILED = "failed"


@dataclasses.dataclass(frozen=True)
class Record:
    outcome: Outcome
    inputs: str  # a hash
    subject: str  # a hash
    commit: str  # HEAD; the files may have differed from it
    commit_time: int  # in seconds since 1970
    end_time: float  # in seconds since 1970
    seconds: float
    seed: int
    is_filtered: bool = False  # a variable may have chosen only some tests


def _parse_record(text: str) -> Record:
    """Ignores the fields that a newer checkout has added."""
    stored = json.loads(text)
    types = typing.get_type_hints(Record)
    return Record(**{name: kind(stored[name]) for name, kind in types.items() if name in stored})


def _write(path: pathlib.Path, value: object) -> None:
    """Another run never reads half of the file."""
    partial = path.with_suffix(f".{os.getpid()}")
    partial.write_text(json.dumps(value))
    partial.replace(path)


class Records:
    def __init__(self, folder: pathlib.Path) -> None:
        self._folder = folder

    def make_folder(self) -> None:
        """Raises RecordsError unless records can be written."""
        try:
            self._folder.mkdir(parents=True, exist_ok=True)
            tempfile.TemporaryFile(dir=self._folder).close()
        except OSError as error:
            raise RecordsError(
                f"cannot write to {self._folder}: {error.strerror}."
                " Set XDG_CACHE_HOME to a folder of yours"
            ) from error

    def of(self, step: str) -> list[Record]:
        """The step's records, the oldest first. Deletes a damaged one, so its step runs again."""
        found = []
        for path in (self._folder / step).glob("*.json"):
            try:
                found.append(_parse_record(path.read_text()))
            except FileNotFoundError:
                continue  # another run has deleted it
            except (KeyError, TypeError, ValueError):
                print(f".ci/run: deleting the damaged record {path}", file=sys.stderr)
                self.discard(step, path.stem)
        return sorted(found, key=lambda record: record.end_time)

    def add(
        self, step: str, record: Record, results: Sequence[reports.Result], log: pathlib.Path
    ) -> None:
        """Replaces the record with the same inputs, and copies the log."""
        (self._folder / step).mkdir(parents=True, exist_ok=True)
        shutil.copyfile(log, self.log_of(step, record.inputs))
        _write(self._path(step, record.inputs, "tests"), results)
        _write(self._path(step, record.inputs, "json"), dataclasses.asdict(record))
        for outcome in Outcome:
            alike = [each for each in self.of(step) if each.outcome == outcome]
            for old in alike[:-_RECORDS_PER_STEP]:
                self.discard(step, old.inputs)

    def discard(self, step: str, inputs: str) -> None:
        for suffix in "json", "tests", "log":
            self._path(step, inputs, suffix).unlink(missing_ok=True)

    def log_of(self, step: str, inputs: str) -> pathlib.Path:
        return self._path(step, inputs, "log")

    def results_of(self, step: str, inputs: str) -> list[reports.Result] | None:
        """The results of the single tests, or None if their file is lost or damaged."""
        try:
            rows = json.loads(self._path(step, inputs, "tests").read_text())
            return [reports.Result(name, reports.Outcome(code), why) for name, code, why in rows]
        except (OSError, TypeError, ValueError):
            return None

    def _path(self, step: str, inputs: str, suffix: str) -> pathlib.Path:
        return self._folder / step / f"{inputs}.{suffix}"
