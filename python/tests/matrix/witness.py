"""Checks in each worker that a loaded block has the bits that some engine saved under its key. That
is what a plain load gives. The answers cannot show it, because bfloat16 rounds them differently in
each schedule."""

import hashlib
import pathlib

import torch
from several_nodes import each_key
from vllm_checks import worker_side


def watch(worker, folder):
    """For collective_rpc(). `folder`: the model's."""
    side, folder = worker_side(), pathlib.Path(f"{folder}-saved")
    folder.mkdir(exist_ok=True)
    client = side._caches.client
    caches = [shard for group in side._caches.groups.values() for shard in group.shards]
    save_blocks, load_blocks, loaded = client.save_blocks, client.load_blocks, side.loads.loaded
    batches_of = {}
    worker.blocks_compared = 0

    def files(batches):
        for batch in batches:
            (cache,) = (each for each in caches if each.pool is batch.pool)
            for key, block in zip(each_key(batch.keys), batch.ids, strict=True):
                digest = hashlib.sha256(key)
                for tensor in cache.layout.tensors:
                    digest.update(tensor[block].contiguous().view(torch.uint8).cpu().numpy())
                yield folder / digest.hexdigest()

    def save(batches, **more):
        for file in files(batches):
            file.touch()
        return save_blocks(batches, **more)

    def load(batches, **more):
        operation = load_blocks(batches, **more)
        batches_of[operation] = batches
        return operation

    def compare(loading, result):
        for file, code in zip(files(batches_of.pop(loading.operation)), result.codes, strict=True):
            assert code != 0 or file.exists(), "WRONG BITS in a loaded block"
            worker.blocks_compared += code == 0
        loaded(loading, result)

    client.save_blocks, client.load_blocks, side.loads.loaded = save, load, compare


def compared(worker):
    return worker.blocks_compared
