"""Every kind of buffer goes to a node and back without a copy; unfit ones are refused by name."""

import array
import gc
import mmap
import os
import weakref

import pytest
import terrace

CONTENT = bytes(range(256)) * 16


@pytest.fixture
def files(client):
    return client.namespace("buffers", terrace.Fingerprint(model_id="files"))


def numpy_array():
    numpy = pytest.importorskip("numpy")
    return numpy.zeros((64, 64), numpy.uint8)


def torch_tensor():
    torch = pytest.importorskip("torch")
    return torch.zeros(1024, 2, dtype=torch.bfloat16)


KINDS = {
    "bytearray": lambda: bytearray(len(CONTENT)),
    "memoryview": lambda: memoryview(bytearray(len(CONTENT) + 7))[7:],
    "array": lambda: array.array("d", bytes(len(CONTENT))),
    "mmap": lambda: mmap.mmap(-1, len(CONTENT)),
    "numpy": numpy_array,
    "torch": torch_tensor,
}


def as_bytes(buffer):
    if hasattr(buffer, "data_ptr"):
        return bytes(buffer.untyped_storage())
    return bytes(memoryview(buffer).cast("B"))


@pytest.mark.parametrize("kind", KINDS)
def test_fetch_into_and_put_from(files, kind):
    buffer = KINDS[kind]()
    stored, again = files.raw_keys([b"stored"]), files.raw_keys([os.urandom(8)])
    files.put(stored, [CONTENT]).wait().check()
    files.fetch(stored, [buffer]).wait().check()
    assert as_bytes(buffer) == CONTENT
    files.put(again, [buffer]).wait().check()
    into = bytearray(len(CONTENT))
    files.fetch(again, [into]).wait().check()
    assert into == CONTENT


def test_an_address(files):
    keys, into = files.raw_keys([b"address"]), array.array("B", bytes(len(CONTENT)))
    files.put(keys, [CONTENT]).wait().check()
    files.fetch(keys, [into.buffer_info()]).wait().check()
    assert into.tobytes() == CONTENT


def test_one_object_in_several_buffers(files):
    keys, parts = files.raw_keys([b"parts"]), [bytearray(96), bytearray(4000)]
    files.put(keys, [[CONTENT[:10], CONTENT[10:]]]).wait().check()
    files.fetch(keys, [parts]).wait().check()
    assert parts[0] + parts[1] == CONTENT


def test_a_missed_key_leaves_its_buffer_unchanged(files):
    into = bytearray(b"before")
    result = files.fetch(files.raw_keys([os.urandom(8)]), [into]).wait()
    assert result.status is terrace.Status.NOT_FOUND
    assert into == b"before"


def test_read_only_bytes_are_refused_as_destination(files):
    with pytest.raises(BufferError):
        files.fetch(files.raw_keys([b"a"]), [b"read-only"])


def test_what_is_not_contiguous_is_refused(files):
    keys = files.raw_keys([b"a"])
    with pytest.raises(BufferError, match="contiguous"):
        files.put(keys, [memoryview(CONTENT)[::2]])


def test_numpy_and_torch_that_are_not_contiguous_are_refused(files):
    keys = files.raw_keys([b"a"])
    with pytest.raises(ValueError, match="contiguous"):
        files.put(keys, [numpy_array()[:, ::2]])
    with pytest.raises(ValueError, match="contiguous"):
        files.put(keys, [torch_tensor()[:, :1]])


def test_a_text_is_refused(files):
    with pytest.raises(TypeError, match="bytes-like"):
        files.put(files.raw_keys([b"a"]), ["text"])


def test_the_operation_keeps_its_buffer(files):
    """A bytearray that was lent cannot change its size, and is free after the operation."""
    keys, buffer = files.raw_keys([b"kept"]), bytearray(CONTENT)
    operation = files.put(keys, [buffer])
    with pytest.raises(BufferError):
        buffer.extend(b"more")
    operation.wait()
    buffer.extend(b"more")


def test_a_client_that_is_dropped_frees_the_buffers_of_its_operations(node):
    numpy = pytest.importorskip("numpy")
    client = terrace.Client(node.endpoint)
    files = client.namespace("buffers", terrace.Fingerprint(model_id="files"))
    source = numpy.zeros(1 << 24, numpy.uint8)
    alive = weakref.ref(source)
    files.put(files.raw_keys([os.urandom(8)]), [source])
    del source
    assert alive() is not None
    del client, files
    gc.collect()
    assert alive() is None
