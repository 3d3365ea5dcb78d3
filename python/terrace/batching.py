"""Divides work that is too large for one operation."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from terrace._library import KEY_BYTES, KEYS_PER_REQUEST_MAX
from terrace.blocks import Blocks


def split_keys(keys: bytes, count: int = KEYS_PER_REQUEST_MAX) -> Iterator[tuple[bytes, slice]]:
    """Runs of at most `count` keys, each with its place among all keys."""
    for first in range(0, len(keys) // KEY_BYTES, count):
        yield keys[first * KEY_BYTES : (first + count) * KEY_BYTES], slice(first, first + count)


def split_save(blocks: Blocks, chunks: int) -> Iterator[Blocks]:
    """Saves of at most so many chunks, which together store the same as one save of `blocks`."""
    parent, scores = blocks.parent, blocks.scores
    for keys, part in split_keys(blocks.keys, max(1, chunks)):
        ids = len(blocks.ids) * KEY_BYTES // len(blocks.keys)  # of a chunk
        if (whole := blocks.scores) is not None:
            each = whole.heads * whole.tokens
            scores = replace(whole, values=whole.values[part.start * each : part.stop * each])
        yield replace(
            blocks,
            keys=keys,
            ids=blocks.ids[part.start * ids : part.stop * ids],
            names=None if blocks.names is None else blocks.names[part],
            recompute_us=None if blocks.recompute_us is None else blocks.recompute_us[part],
            parent=parent,
            exact_ends=(max(0, blocks.exact_ends[0] - part.start), 0),
            scores=scores,
        )
        parent = parent and keys[-KEY_BYTES:]  # a save links its chunks only if it has a parent
