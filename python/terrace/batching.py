"""Divides work that is too large for one operation."""

from __future__ import annotations

from collections.abc import Iterator

from terrace._library import KEY_BYTES, KEYS_PER_REQUEST_MAX


def count_keys(keys: bytes) -> int:
    if len(keys) % KEY_BYTES:
        raise ValueError(f"keys of {len(keys)} bytes: not a multiple of {KEY_BYTES}")
    return len(keys) // KEY_BYTES


def split_keys(keys: bytes, count: int = KEYS_PER_REQUEST_MAX) -> Iterator[tuple[bytes, slice]]:
    """Runs of at most `count` keys, each with its place among all keys."""
    for first in range(0, len(keys) // KEY_BYTES, count):
        yield keys[first * KEY_BYTES : (first + count) * KEY_BYTES], slice(first, first + count)
