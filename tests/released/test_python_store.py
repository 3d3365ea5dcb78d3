"""Goal: a Python program that was written against d893976 still runs, and reads what it stored.
Method: the same functions store and read paged blocks, hot and cold parts, a ranked table, vectors
and a semantic cache. They draw their data from one seeded generator, so keep the order of draws."""

import ctypes
import random
import struct
from array import array

import pytest
import releases
import terrace
from terrace.local_node import LocalNode

ARCHIVE = "python_store.tar.zst"
SEED = 1
DEADLINE_SECONDS = 30

BLOCKS = 6
BLOCK_TOKENS = 16
LAYERS = 2
HEADS = 2
HEAD_DIM = 64
VALUE_BYTES = 2
PLANE_BYTES = BLOCK_TOKENS * HEADS * HEAD_DIM * VALUE_BYTES
BLOCK_BYTES = 2 * LAYERS * PLANE_BYTES

TABLE_GROUPS = 2
GROUP_ROWS = 256
TABLE_ROWS = TABLE_GROUPS * GROUP_ROWS
ROW_BYTES = 32

VECTORS = 100
DIMENSIONS = 24
REMOVED_VECTOR = 7


def numbers(source, count):
    return [source.random() - 0.5 for _ in range(count)]


def bfloat16(number):
    return struct.pack("<f", number)[VALUE_BYTES:]


def pool_in(memory):
    planes = []
    for layer in range(LAYERS):
        for is_value in (False, True):
            address = ctypes.addressof(memory) + len(planes) * PLANE_BYTES
            planes.append(terrace.Plane(address, BLOCK_BYTES, PLANE_BYTES, BLOCKS, layer, is_value))
    return terrace.Pool(planes)


def blocks_in(space, keys, client, source, writes):
    kv = b"".join(map(bfloat16, numbers(source, BLOCKS * BLOCK_BYTES // VALUE_BYTES)))
    memory = ctypes.create_string_buffer(kv if writes else b"", len(kv))
    batch = terrace.Blocks(space, pool_in(memory), keys, range(BLOCKS))
    if writes:
        client.save_blocks([batch], durability="nvme").wait().check()
    found = client.lookup_prompt([terrace.Part(space, keys)]).wait().check()
    assert not any(found.codes), "blocks are missing"
    client.load_blocks([batch]).wait().check()
    is_intact = memory.raw == kv  # pytest would take long to show a difference
    assert is_intact, "the blocks have other bytes"


def fingerprint():
    layers = [terrace.Layer(HEADS, HEAD_DIM)] * LAYERS
    return terrace.Fingerprint("model", tokens_per_chunk=BLOCK_TOKENS, layers=layers)


def plain_blocks(client, source, writes):
    space = client.namespace("plain", fingerprint())
    keys = space.prefix_keys(list(range(BLOCK_TOKENS * BLOCKS)))
    blocks_in(space, keys, client, source, writes)


def hot_and_cold_parts(client, source, writes):
    space = client.coded_namespace("coded", fingerprint())
    keys = space.raw_keys([b"%d" % number for number in range(BLOCKS)])
    blocks_in(space, keys, client, source, writes)


def ranked_table(client, source, writes):
    store = client.ranked("ranked", terrace.Fingerprint(model_id="ranked"))
    rows = source.randbytes(TABLE_ROWS * ROW_BYTES)
    scores = array("f", numbers(source, TABLE_ROWS))
    if writes:
        shape = terrace.TableShape(TABLE_GROUPS, GROUP_ROWS, ROW_BYTES)
        store.put(b"table", shape, rows, scores, durability="nvme")
    fetched = bytearray(len(rows))
    store.find(b"table").fetch([GROUP_ROWS] * TABLE_GROUPS, fetched)
    order = sorted(range(TABLE_ROWS), key=lambda row: (row // GROUP_ROWS, -scores[row]))
    expected = b"".join(rows[row * ROW_BYTES : (row + 1) * ROW_BYTES] for row in order)
    assert fetched == expected, "the ranked table has other rows"


def vectors(client, source, writes):
    index = client.index()
    stored = [numbers(source, DIMENSIONS) for _ in range(VECTORS)]
    if writes:
        entries = [
            terrace.IndexEntry(number, vector, b"k%d" % number, b"d%d" % number)
            for number, vector in enumerate(stored)
        ]
        index.add(b"scope", entries, deadline=DEADLINE_SECONDS)
        index.remove(b"scope", [REMOVED_VECTOR], deadline=DEADLINE_SECONDS)
    for number, vector in enumerate(stored):
        nearest = index.search(b"scope", vector, 1, deadline=DEADLINE_SECONDS)[0]
        if number == REMOVED_VECTOR:
            assert nearest.id != number, "the removed vector is back"
        else:
            assert nearest.id == number, "a vector is missing"


def answers(client, source, writes):
    cache = terrace.SemanticCache(client, durability="nvme", deadline=DEADLINE_SECONDS)
    for word in ("card", "loan", "rate"):
        question = f"What is my {word}?"
        answer = f"Your {word}."
        request = {"model": "m", "vector": numbers(source, DIMENSIONS)}
        if writes:
            assert cache.store(question, answer, **request)
        found = cache.check(question, **request)
        assert found.answer == answer, found.reason


def run_program(folder, writes):
    source = random.Random(SEED)
    with (
        LocalNode(*releases.node_options(folder)) as node,
        terrace.Client(node.endpoint, device="cpu", deadline=DEADLINE_SECONDS) as client,
    ):
        for part in (plain_blocks, hot_and_cold_parts, ranked_table, vectors, answers):
            part(client, source, writes)


@pytest.mark.parametrize("archive", releases.files_named(ARCHIVE), ids=releases.release_of)
def test_the_program_reads_what_it_stored_with_a_release(archive):
    with releases.unpacked(archive) as folder:
        run_program(folder, writes=False)


def write(folder):
    """Fills the folder with what this build stores."""
    run_program(folder, writes=True)
