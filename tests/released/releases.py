"""The folders of the released commits, and the archives in them."""

import contextlib
import pathlib
import subprocess
import tempfile

from dev.history import released_commits

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
BUILD = ROOT / "build/release"
PROGRAMS = BUILD / "bin"
FOLDER_DIGITS = 7


def folders():
    """Returns the folder of each commit of commits.txt, oldest first."""
    return [HERE / commit[:FOLDER_DIGITS] for commit in released_commits()]


def files_named(name):
    """Returns this file of each release that has it. Raises FileNotFoundError if none has."""
    found = [folder / name for folder in folders() if (folder / name).exists()]
    if not found:
        raise FileNotFoundError(f"no release in {HERE} has {name}")
    return found


def release_of(path):
    """Returns the short hash of the release to which a file belongs."""
    return path.parent.name


@contextlib.contextmanager
def scratch_folder():
    """Yields an empty folder on a disk: /tmp may be in memory, where direct I/O can fail."""
    with tempfile.TemporaryDirectory(prefix="terrace-released-", dir="/var/tmp") as folder:
        yield pathlib.Path(folder)


@contextlib.contextmanager
def unpacked(archive):
    """Yields a temporary folder with the contents of the archive."""
    with scratch_folder() as folder:
        command = ["tar", "--extract", "--zstd", "--no-same-owner", "--file", archive]
        subprocess.run(command, cwd=folder, check=True)
        yield folder


def pack(folder, archive):
    """Writes the contents of the folder to the archive, without the text logs of RocksDB."""
    command = ["tar", "--create", "--zstd", "--sparse", "--exclude=LOG*", "--file", archive, "."]
    subprocess.run(command, cwd=folder, check=True)


def node_options(folder):
    """Returns the options of the node that keeps a client's store in the folder."""
    sizes = ["--dram-bytes", "64MiB", "--nvme-bytes", "64MiB"]
    return [*sizes, "--data-directory", str(folder / "data")]
