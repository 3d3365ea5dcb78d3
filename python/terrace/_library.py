"""Loads libterrace.so, whose C interface terrace._abi declares.

Buffers of numbers cross it as array.array or bytes. A ctypes array type for each length would stay
in memory for ever.
"""

import ctypes
import os
import pathlib
from collections.abc import Sequence

from terrace import _abi
from terrace.errors import Error, Status

ABI_VERSION = 1
KEY_BYTES = 32
KEYS_PER_REQUEST_MAX = 512  # kKeysPerRequestMax in base/limits.h
PROMPT_KEYS_MAX, PROMPT_PARTS_MAX = 1 << 20, 1024  # client/prompt_types.h


def _load() -> ctypes.CDLL:
    # TERRACE_LIBRARY names another build, for tests.
    path = os.environ.get("TERRACE_LIBRARY")
    library = ctypes.CDLL(path or str(pathlib.Path(__file__).parent / "lib" / "libterrace.so.1"))
    for name, (result, arguments) in _abi.FUNCTIONS.items():
        function = getattr(library, name)
        function.restype, function.argtypes = result, arguments
    version = library.terrace_abi_version()
    if version != ABI_VERSION:
        raise ImportError(f"{library._name} has interface version {version}; {ABI_VERSION} needed")
    return library


LIBRARY = _load()


def check(code: int) -> None:
    """Raises the error of a call that returned `code`."""
    if code != 0:
        raise Error(Status(code), LIBRARY.terrace_last_error().decode(errors="replace"))


def number_of(what: str, value: str, names: Sequence[str]) -> int:
    """The number that C has for one of its names."""
    if value not in names:
        raise ValueError(f'{what} "{value}": one of {", ".join(names)}')
    return names.index(value)
