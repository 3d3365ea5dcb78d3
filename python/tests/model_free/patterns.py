"""Stands in for the model. The KV of a block is a number that its tokens, all earlier ones, its
layer and its head decide. A request that begins to run must find the right ones in its blocks."""

import zlib

import numpy as np
import torch

from model_free.engine import HEADS, SAMPLED_TOKEN


class Patterns:
    def __init__(self, engine):
        """The requests must have lists of tokens."""
        self._engine, self.blocks_checked = engine, 0
        engine.forward = self._forward

    def _forward(self, step, worker):
        scheduler, size = self._engine.scheduler, self._engine.block_tokens
        admitted = {each.req_id for each in step.scheduled_new_reqs}  # also those that resume
        for name, new in step.num_scheduled_tokens.items():
            request = scheduler.requests[name]
            begin, end = request.num_computed_tokens - new, request.num_computed_tokens
            first = 0 if name in admitted else begin // size
            numbers = _numbers(request, size, -(-end // size))
            tables = scheduler.kv_cache_manager.get_block_ids(name)
            for group, table in zip(self._engine.caches.kv_cache_groups, tables, strict=True):
                places = [place for place in range(first, len(numbers)) if table[place]]
                old = sum(place < begin // size for place in places)
                ids, own = torch.tensor([table[p] for p in places]), numbers[places]
                for layer in group.kv_cache_specs:
                    self._visit(worker, layer, ids, own, old)

    def _visit(self, worker, layer, ids, numbers, old):
        """Compares the first `old` blocks, and writes the others."""
        cache = worker.tensors[layer].view(torch.uint8)  # block, head, token, K and V
        heads = torch.arange(HEADS).view(self._engine.ranks, -1)[self._engine.workers.index(worker)]
        mixed = numbers[:, None, None] + zlib.crc32(layer.encode()) + 977 * heads[:, None]
        right = (mixed >> torch.arange(cache.shape[2]) % 24).to(torch.uint8)[..., None]
        wrong = (cache[ids[:old]] != right[:old]).flatten(1).any(1)
        assert not wrong.any(), f"WRONG KV in {layer}, blocks {ids[:old][wrong].tolist()}"
        self.blocks_checked += old
        cache[ids[old:]] = right[old:].expand(-1, *cache.shape[1:])


class PatternsOfWeights(Patterns):
    """The KV of every rank also depends on the first parameter of all ranks."""

    allows_stale_kv = False  # as vLLM's own cache gives it after a change of the weights

    def _visit(self, worker, layer, ids, numbers, old):
        weights = b"".join(
            _first_parameter(each).numpy().tobytes() for each in self._engine.workers
        )
        try:
            super()._visit(worker, layer, ids, numbers + zlib.crc32(weights), old)
        except AssertionError:
            if not self.allows_stale_kv:
                raise
            worker.tensors[layer].view(torch.uint8)[ids[old:]] = 0

    def change_weights(self, rank):
        _first_parameter(self._engine.workers[rank]).fill_(-1)


def _first_parameter(worker):
    return next(worker.get_model().parameters()).data


def _numbers(request, size, blocks):
    tokens = np.full(blocks * size, SAMPLED_TOKEN, np.int32)
    known = request.prompt_token_ids[: len(tokens)]
    tokens[: len(known)] = known
    numbers, number = [], 0
    for block in tokens.reshape(blocks, size):
        numbers.append(number := zlib.crc32(block.tobytes(), number))
    return torch.tensor(numbers)
