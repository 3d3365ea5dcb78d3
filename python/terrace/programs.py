"""The programs of this package: `terraced` (the storage node), `terrace` (the command line) and
`terrace-controller`."""

import os
import pathlib
import sys
from typing import NoReturn


def path_of(program: str) -> pathlib.Path:
    """Where a program of this package is."""
    # TERRACE_LIBRARY names a build folder's library; the build's programs are below it.
    library = os.environ.get("TERRACE_LIBRARY")
    folder = pathlib.Path(library or __file__).parent
    path = folder / "bin" / program
    if not path.exists():
        raise FileNotFoundError(f"{path}: no such program; install the package, or build it")
    return path


def _become(program: str) -> NoReturn:
    path = str(path_of(program))
    os.execv(path, [path, *sys.argv[1:]])


def terrace() -> NoReturn:
    _become("terrace")


def terraced() -> NoReturn:
    _become("terraced")


def terrace_controller() -> NoReturn:
    _become("terrace-controller")
