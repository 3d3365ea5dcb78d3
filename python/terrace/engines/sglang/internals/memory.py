"""Amounts of the device's memory, by SGLang's accounts."""

from __future__ import annotations

import math
from typing import Any, NamedTuple


class Memory(NamedTuple):
    """A model without windows or states has an unlimited amount of those."""

    tokens: float = 0
    window_tokens: float = 0
    states: float = 0
    requests: float = 0

    def plus(self, other: Memory) -> Memory:
        return Memory(*map(sum, zip(self, other, strict=True)))

    def covers(self, other: Memory) -> bool:
        return all(own >= its for own, its in zip(self, other, strict=True))

    def beyond(self, other: Memory) -> Memory:
        return Memory(*(max(0, own - its) for own, its in zip(self, other, strict=True)))


def free_of(pools: Any) -> Memory:
    """`pools`: SGLang's PoolStats."""
    states = pools.mamba_available_size
    return Memory(
        tokens=pools.full_available_size,
        window_tokens=min((each.available_size for each in pools.windows), default=math.inf),
        states=math.inf if states is None else states,
    )


def room_of(pools: Any) -> Memory:
    """What is free, or what SGLang can evict."""
    windows = (each.available_size + each.evictable_size for each in pools.windows)
    states = pools.mamba_available_size
    return Memory(
        tokens=pools.full_available_size + pools.full_evictable_size,
        window_tokens=min(windows, default=math.inf),
        states=math.inf if states is None else states + pools.mamba_evictable_size,
    )


def capacity_of(pools: Any) -> Memory:
    return Memory(
        tokens=pools.full_capacity,
        window_tokens=min((each.capacity for each in pools.windows), default=math.inf),
        states=pools.mamba_capacity or math.inf,
    )
