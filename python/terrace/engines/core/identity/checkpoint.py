"""A digest of the files of a model or a LoRA adapter, which changes if any tensor is trained.

Small checkpoints are read whole. Of a large one, the digest has samples of every tensor: its first
and last bytes, and windows between them. Training changes nearly all values of a tensor. An edit of
a few values of a large tensor may go unnoticed.
"""

from __future__ import annotations

import functools
import hashlib
import json
import os
import struct
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

_WEIGHTS = {".safetensors", ".bin", ".pt", ".pth"}
_WHOLE_BYTES_MAX = 32 << 20  # of all weights together
_HEADER_BYTES_MAX = 100_000_000  # as in safetensors itself
_WINDOW_BYTES = 512
_WINDOWS_MIN, _WINDOWS_MAX = 3, 64  # of one tensor
_BYTES_PER_WINDOW = 4 << 20
# They have settings of the sampler or the state of a trainer, and often differ between copies.
_IGNORED = {
    "generation_config.json", "trainer_state.json", "training_args.bin", "optimizer.pt",
    "scheduler.pt", "rng_state.pth",
}  # fmt: skip


class UnknownCheckpoint(Exception):
    """The files are not on this machine, or not in a format that is known here."""


@dataclass(frozen=True)
class Checkpoint:
    """The files that an engine loads."""

    files: tuple[Path, ...]
    versions: tuple[tuple[int, int, int], ...]  # of each file: inode, bytes, ns of the last change
    from_hub: bool  # a snapshot in the cache of the model hub, which never changes

    @staticmethod
    def find(name: str, revision: str | None = None) -> Checkpoint:
        """`name` is a folder, or a name on the model hub. Raises UnknownCheckpoint."""
        folder = Path(name).expanduser()
        try:
            from_hub = not folder.is_dir()
            if from_hub:
                folder = _snapshot(name, revision)
            files = tuple(
                path
                for path in sorted(folder.iterdir())
                if path.suffix in {*_WEIGHTS, ".json"} and path.name not in _IGNORED
            )
            found = [path.stat() for path in files]
        except OSError as error:
            raise UnknownCheckpoint(f"{name}: {error}") from error
        if not any(path.suffix in _WEIGHTS for path in files):
            raise UnknownCheckpoint(f"{folder} has no {', '.join(sorted(_WEIGHTS))} files")
        versions = tuple((s.st_ino, s.st_size, s.st_ctime_ns) for s in found)
        return Checkpoint(files, versions, from_hub)

    def changed_since(self, time_ns: int) -> bool:
        return not self.from_hub and any(changed >= time_ns for _, _, changed in self.versions)

    def digest(self) -> str:
        """Equal for copies in other folders. Raises UnknownCheckpoint."""
        sizes = {path: size for path, (_, size, _) in zip(self.files, self.versions, strict=True)}
        weights = sum(size for path, size in sizes.items() if path.suffix in _WEIGHTS)
        digest = hashlib.sha256()
        for path, size in sizes.items():
            digest.update(os.fsencode(f"{path.name} {size}\n"))
            whole = weights <= _WHOLE_BYTES_MAX or path.suffix == ".json"
            try:
                with path.open("rb") as file:
                    for offset, length in [(0, size)] if whole else _ranges(file, path.suffix):
                        digest.update(os.pread(file.fileno(), length, offset))
            except (OSError, ValueError, KeyError, TypeError, struct.error) as error:
                raise UnknownCheckpoint(f"{path}: {error}") from error
        return digest.hexdigest()


@functools.lru_cache(maxsize=4096)
def _known_digest(checkpoint: Checkpoint) -> str:
    return checkpoint.digest()


def adapter_digest(path: str) -> str:
    """For each request: reads an adapter's files only if they have changed. Raises
    UnknownCheckpoint."""
    return _known_digest(Checkpoint.find(path))


def _snapshot(name: str, revision: str | None) -> Path:
    try:
        from huggingface_hub import try_to_load_from_cache

        for file in ("config.json", "adapter_config.json", "params.json"):
            if isinstance(found := try_to_load_from_cache(name, file, revision=revision), str):
                return Path(found).parent
    except (ImportError, ValueError):  # ValueError: not a name that the hub could have
        pass
    raise UnknownCheckpoint(f"{name} is neither a folder nor in the cache of the model hub")


def _ranges(file: BinaryIO, suffix: str) -> Iterator[tuple[int, int]]:
    """Offset and length of what the digest reads of a file of weights."""
    if suffix == ".safetensors":
        (header_bytes,) = struct.unpack("<Q", file.read(8))
        if header_bytes > _HEADER_BYTES_MAX:
            raise ValueError(f"a header of {header_bytes} bytes; at most {_HEADER_BYTES_MAX}")
        yield 8, header_bytes
        for name, tensor in dict(json.loads(file.read(header_bytes))).items():
            if name != "__metadata__":
                begin, end = tensor["data_offsets"]
                yield from _windows(8 + header_bytes + begin, end - begin)
        return
    try:
        members = zipfile.ZipFile(file).infolist()  # torch.save() makes one for each tensor
    except zipfile.BadZipFile as error:
        raise ValueError("neither safetensors nor the zip format of torch.save()") from error
    for member in members:
        file.seek(member.header_offset + 26)
        name_bytes, extra_bytes = struct.unpack("<HH", file.read(4))
        begin = member.header_offset + 30 + name_bytes + extra_bytes
        yield from _windows(begin, member.compress_size)


def _windows(begin: int, length: int) -> list[tuple[int, int]]:
    count = min(max(length // _BYTES_PER_WINDOW, _WINDOWS_MIN), _WINDOWS_MAX)
    if length <= count * _WINDOW_BYTES:
        return [(begin, length)]
    last = length - _WINDOW_BYTES
    return [(begin + last * i // (count - 1), _WINDOW_BYTES) for i in range(count)]
