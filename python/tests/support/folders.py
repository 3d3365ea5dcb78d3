"""Folders for the data files of tests that a drive's stalls would disturb."""

import contextlib
import pathlib
import shutil
import tempfile
from collections.abc import Iterator

_ROOM_BYTES = 1 << 30


@contextlib.contextmanager
def folder_in_memory(otherwise: pathlib.Path) -> Iterator[pathlib.Path]:
    """A temporary folder in /dev/shm if that has room, and else in `otherwise`."""
    has_room = shutil.disk_usage("/dev/shm").free > _ROOM_BYTES
    with tempfile.TemporaryDirectory(dir="/dev/shm" if has_room else otherwise) as path:
        yield pathlib.Path(path)
