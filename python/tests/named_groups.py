"""KV cache groups of named blocks, which are stored and looked up as the adapters do it."""

import ctypes
import dataclasses

import terrace
from terrace import Status

BLOCK_BYTES = 64
DEADLINE_SECONDS = 30
POOL_BLOCKS = 4096
MEMORY = (ctypes.c_char * (POOL_BLOCKS * BLOCK_BYTES))()


class Group:
    """One KV cache group of a prompt. Sizes are in blocks of this group."""

    def __init__(self, client, name, *, tokens=16, shards=2, run=0, model=None):
        self.model = model or name  # a node links only the groups of one model
        layers = [terrace.Layer.opaque(BLOCK_BYTES // tokens)]
        fingerprint = terrace.Fingerprint(self.model, tokens_per_chunk=tokens, layers=layers)
        self.namespace = client.namespace(name, fingerprint)
        if run:
            self.namespace.open_runs(run)
        plane = terrace.Plane(ctypes.addressof(MEMORY), BLOCK_BYTES, BLOCK_BYTES, POOL_BLOCKS, 0)
        pool = terrace.Pool([plane])
        self.shards = terrace.Shards(
            [terrace.Shard(self.namespace, b"/%d" % each, pool) for each in range(shards)]
        )
        self.tokens, self.run, self.stored = tokens, run, set()

    def part(self, blocks, first=0, **more):
        return terrace.NamedPart(self.shards, names_of(range(first, blocks)), first=first, **more)

    def store(self, blocks, place=None, parent=None, retention=None):
        """`parent`: the number of a block."""
        self.stored.update(blocks)
        batch = dataclasses.replace(
            batch_of(self.shards, blocks, self.run, place),
            parent=None if parent is None else names_of([parent]).data,
            retention=retention,
        )
        self.namespace.client.save_named([batch], deadline=DEADLINE_SECONDS).wait()


def names_of(blocks):
    return terrace.Names.of([b"block %d" % each for each in blocks])


def batch_of(shards, blocks, run, place=None):
    """With runs, the blocks begin at a multiple of `run`."""
    runs = blocks[run - 1 :: run] if run else []
    single = blocks[len(runs) * run :]
    sizes = [run] * len(runs) + [0] * len(single)
    return terrace.NamedBlocks(shards, names_of([*runs, *single]), sizes, blocks, place=place)


def look_up(client, parts):
    result = client.lookup_named(parts, deadline=DEADLINE_SECONDS).wait().check()
    codes = iter(result.codes)
    found = [
        {part.first + i for i in range(len(part.names.lengths)) if next(codes) == Status.OK}
        for part in parts
    ]
    assert next(codes, None) is None
    return found, result.place
