"""The digest of a checkpoint changes with every tensor, and is quick for a large one."""

import json
import os
import random
import shutil
import struct
import time
import zipfile
from dataclasses import dataclass, field

import pytest
from terrace.engines.core.identity.checkpoint import Checkpoint, UnknownCheckpoint
from terrace.engines.core.identity.settings import settings_of

MIB = 1 << 20


def write_safetensors(path, sizes):
    """A sparse file. Returns where each tensor begins."""
    header, end = {"__metadata__": {"format": "pt"}}, 0
    for number, size in enumerate(sizes):
        header[f"t{number}"] = {"dtype": "U8", "shape": [size], "data_offsets": [end, end + size]}
        end += size
    text = json.dumps(header).encode()
    with path.open("wb") as file:
        file.write(struct.pack("<Q", len(text)) + text)
        file.truncate(8 + len(text) + end)
    return [8 + len(text) + header[f"t{n}"]["data_offsets"][0] for n in range(len(sizes))]


def digest(folder):
    return Checkpoint.find(str(folder)).digest()


def test_training_any_one_tensor_changes_the_digest(tmp_path):
    draw = random.Random(1)
    sizes = [2, 4096, 40 * MIB, *(draw.randrange(1, MIB) for _ in range(40))]
    path = tmp_path / "model.safetensors"
    begins = write_safetensors(path, sizes)
    seen = {digest(tmp_path)}
    for begin, size in zip(begins, sizes, strict=True):
        with path.open("r+b") as file:
            file.seek(begin)
            file.write(b"\1" * size)
        seen.add(digest(tmp_path))
    assert len(seen) == len(sizes) + 1


def test_the_same_holds_for_the_format_of_torch(tmp_path):
    def write(trained):
        with zipfile.ZipFile(tmp_path / "pytorch_model.bin", "w") as archive:
            for number, size in enumerate((33 * MIB, 8, 5000)):
                archive.writestr(f"model/data/{number}", bytes([number == trained]) * size)
        return digest(tmp_path)

    assert len({write(trained) for trained in (None, 0, 1, 2, None)}) == 4


def test_a_small_adapter_counts_bit_by_bit_and_a_copy_is_equal(tmp_path):
    folder = tmp_path / "my adapter é"
    folder.mkdir()
    (begin,) = write_safetensors(folder / "adapter_model.safetensors", [MIB])
    shutil.copytree(folder, tmp_path / "copy")
    (folder / "trainer_state.json").write_text("{}")
    assert digest(folder) == digest(tmp_path / "copy")
    with (folder / "adapter_model.safetensors").open("r+b") as file:
        os.pwrite(file.fileno(), b"\1", begin + 123_457)
    assert digest(folder) != digest(tmp_path / "copy")


@pytest.mark.parametrize(("tensors", "size"), [(720, 195_000_000), (45_000, 3_120_000)])
@pytest.mark.timed
def test_140_gb_take_at_most_two_seconds(tmp_path, tensors, size):
    """A dense model, and one with many small experts."""
    for number in range(30):
        write_safetensors(tmp_path / f"model-{number}.safetensors", [size] * (tensors // 30))
    first = digest(tmp_path)  # brings the samples into the page cache
    began = time.process_time()
    assert digest(tmp_path) == first
    seconds = time.process_time() - began
    print(f"{tensors} tensors: {seconds:.2f} s")
    shutil.rmtree(tmp_path)
    assert seconds <= 2


def test_what_cannot_be_read_is_unknown(tmp_path):
    with pytest.raises(UnknownCheckpoint, match="neither a folder"):
        digest(tmp_path / "missing")
    with pytest.raises(UnknownCheckpoint, match="has no"):
        digest(tmp_path)
    for start in (b"\xff" * 8, struct.pack("<Q", 2) + b"[1", struct.pack("<Q", 7) + b'{"a":1}'):
        with (tmp_path / "model.safetensors").open("wb") as file:
            file.write(start)
            file.truncate(40 * MIB)
        with pytest.raises(UnknownCheckpoint, match=r"model\.safetensors"):
            digest(tmp_path)


def test_a_setting_counts_unless_it_is_listed():
    @dataclass
    class Section:
        control_port: int = 1
        new_option: int = 1
        overrides: dict = field(default_factory=dict)

    def of(**values):
        return settings_of([Section(**values)], "*_port")

    assert of(control_port=2) == of()
    assert of(new_option=2) != of()
    assert of(overrides={"any_port": 1}) != of(overrides={"any_port": 2})
