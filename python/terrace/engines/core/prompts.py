"""What the adapters need to keep all objects of a prompt on one node."""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

import terrace
from terrace import _library
from terrace._library import KEY_BYTES

_CHUNKS_MAX = 1 << 16  # that RecentLookups knows


@dataclass(frozen=True)
class Prompt:
    """What an engine says about the objects of one request, as in Client.lookup_prompt()."""

    # For each object, anything that stands for its rank and its KV cache group. The objects of a
    # part are in the order of their tokens, and the first object's part has one for every chunk.
    parts: Sequence[Hashable]
    trailing: Mapping[Hashable, int] = field(default_factory=dict)  # by part
    tokens: int = 0
    seed: int = 0
    tags: terrace.Retention | None = None
    counted: bool = True


def seed_of(chunk: str) -> int:
    """The same seed in all processes that name this chunk."""
    return int.from_bytes(hashlib.sha256(chunk.encode()).digest()[:8], "little") or 1


def has_several_nodes(client: terrace.Client) -> bool:
    return client.statistics()["nodes"] > 1


def split_prompt(parts: Sequence[terrace.Part]) -> list[dict[int, terrace.Part]]:
    """The parts with keys, by index, in as few lookups as the client's limits allow: nearly always
    one. A part that is too long for a lookup loses its end."""
    keys_max = _library.PROMPT_KEYS_MAX
    lookups: list[dict[int, terrace.Part]] = []
    room = 0
    for index, part in enumerate(parts):
        keys = part.keys[: keys_max * KEY_BYTES]
        if not keys:
            continue
        if len(keys) > room or len(lookups[-1]) == _library.PROMPT_PARTS_MAX:
            lookups.append({})
            room = keys_max * KEY_BYTES
        lookups[-1][index] = terrace.Part(part.namespace, keys, part.trailing)
        room -= len(keys)
    return lookups


class RecentLookups:
    """The last lookup of each recent chunk, for engines whose stores do not name their request. A
    chunk stands for its objects on all ranks. Not thread-safe."""

    def __init__(self) -> None:
        self._lookups: OrderedDict[str, terrace.Operation] = OrderedDict()

    def add(self, chunks: Iterable[str], lookup: terrace.Operation | None) -> None:
        if lookup is None:
            return
        for chunk in chunks:
            self._lookups[chunk] = lookup
            self._lookups.move_to_end(chunk)
        while len(self._lookups) > _CHUNKS_MAX:
            self._lookups.popitem(last=False)

    def get(self, chunk: str) -> terrace.Operation | None:
        return self._lookups.get(chunk)

    def take(self, chunk: str) -> terrace.Operation | None:
        return self._lookups.pop(chunk, None)
