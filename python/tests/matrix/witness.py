"""Checks in each worker that a loaded block has the bits that some engine saved under its key. That
is what a plain load gives. The answers cannot show it, because bfloat16 rounds them differently in
each schedule."""

import hashlib
import itertools
import pathlib

import torch
from vllm_checks import worker_side


def watch(worker, folder):
    """For collective_rpc(). `folder`: the model's."""
    side, folder = worker_side(), pathlib.Path(f"{folder}-saved")
    folder.mkdir(exist_ok=True)
    client = side._caches.client
    caches = [shard for group in side._caches.groups.values() for shard in group.shards]
    save_named, load_named, loaded = client.save_named, client.load_named, side.loads.loaded
    batches_of = {}
    worker.blocks_compared = 0

    def files(batches):
        """For each block, one for each shard. A block of a run has the run's name and a place."""
        for batch in batches:
            places, first = [], batch.skipped
            for name, count in zip(batch.names.unpack(), batch.run_blocks, strict=True):
                places += [(name, at) for at in range(first, first + count)] or [(name, -1)]
                first = 0
            for (name, at), block in zip(places, batch.ids, strict=True):
                yield [file(each, name + batch.suffix, at, block) for each in batch.shards.shards]

    def file(shard, name, at, block):
        (cache,) = (each for each in caches if each.pool is shard.pool)
        digest = hashlib.sha256(shard.namespace.raw_keys([name + shard.suffix]) + b"%d" % at)
        for tensor in cache.layout.tensors:
            digest.update(tensor[block].contiguous().view(torch.uint8).cpu().numpy())
        return folder / digest.hexdigest()

    def save(batches, **more):
        for each in itertools.chain.from_iterable(files(batches)):
            each.touch()
        return save_named(batches, **more)

    def load(batches, **more):
        operation = load_named(batches, **more)
        batches_of[operation] = batches
        return operation

    def compare(loading, result):
        for its, code in zip(files(batches_of.pop(loading.operation)), result.codes, strict=True):
            assert code != 0 or all(each.exists() for each in its), "WRONG BITS in a loaded block"
            worker.blocks_compared += code == 0
        loaded(loading, result)

    client.save_named, client.load_named, side.loads.loaded = save, load, compare


def compared(worker):
    return worker.blocks_compared
