"""The arguments of Client.lookup_named(), load_named() and save_named().

An engine names its blocks once, for all shards. The key of a block in a shard is
Namespace.raw_keys() of three things, one after the other: the block's name, the `suffix` of its
part or batch, and the `suffix` of the shard.
"""

from __future__ import annotations

import ctypes
import itertools
from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from terrace import _abi
from terrace._library import number_of
from terrace.hot_cold import FORMS, Scores
from terrace.namespace import Namespace, Pool
from terrace.operation import Place
from terrace.retention import Retention

_NUMBER_BYTES = 4


@dataclass(frozen=True)
class Names:
    """Names in one buffer, which is cheap to pass to another process."""

    data: bytes
    lengths: array[int]  # of each name, in bytes

    @staticmethod
    def of(names: Sequence[bytes]) -> Names:
        return Names(b"".join(names), array("I", map(len, names)))

    def unpack(self) -> list[bytes]:
        ends = itertools.pairwise(itertools.accumulate(self.lengths, initial=0))
        return [self.data[begin:end] for begin, end in ends]


@dataclass(frozen=True)
class Shard:
    """Some heads of each block, which are stored as an object of their own."""

    namespace: Namespace
    suffix: bytes = b""
    pool: Pool | None = None  # for a load or a save
    scores: Scores | None = None  # for a save in a coded namespace, with a key for each block


class Shards:
    """The shards of one KV cache group. Make it once, and use it for all calls."""

    def __init__(self, shards: Sequence[Shard]) -> None:
        self.shards = tuple(shards)
        self._keep: list[bytes] = []
        self.packed = b"".join(map(self._pack, self.shards))

    def _pack(self, shard: Shard) -> bytes:
        pool, scores = shard.pool or Pool(()), shard.scores or Scores(())
        values = array("f", scores.values).tobytes()
        self._keep += shard.suffix, pool.packed, values
        return _abi.SHARD.pack(
            shard.namespace.id, _address_of(shard.suffix), len(shard.suffix),
            _address_of(pool.packed), len(pool.planes), _address_of(values), scores.heads,
            scores.tokens,
        )  # fmt: skip


@dataclass(frozen=True)
class NamedPart:
    """Consecutive blocks of a prompt in one KV cache group."""

    shards: Shards
    names: Names  # of each block
    suffix: bytes = b""
    trailing: int = 0  # a prefix needs only its last so many blocks; 0: all
    first: int = 0  # the prompt's blocks before these; only with `trailing`
    claimed: int = 0  # its first blocks, which the engine holds under Namespace.claim()
    # Not 0: the part has windows or states, and the lookup asks only for the blocks that a hit may
    # need. These include so many blocks before the end of the first part's stored prefix, and the
    # last so many. Other blocks may count as missing. Such parts need `trailing`, and come last.
    checkpoint_blocks: int = 0


@dataclass(frozen=True)
class NamedBlocks:
    """Blocks of one KV cache group, by the objects that hold them: runs and single blocks."""

    shards: Shards
    names: Names  # of each object. A run has the name of its last block
    # Of each object: how many of the blocks are in this run; 0: it is a single block. A load may
    # leave out the beginning of the first object, and the end of the last one.
    run_blocks: Sequence[int]
    ids: Sequence[int]  # of each block, in the pool of every shard
    suffix: bytes = b""
    skipped: int = 0  # blocks at the beginning of the first object
    # The others are as in Blocks, but `parent` is a name.
    parent: bytes | None = None
    retention: Retention | None = None
    place: Place | None = None
    form: str = "exact"
    exact_ends: tuple[int, int] = (0, 0)
    # Of a second save: Result.claim_stamp. A later purge or a max_age then aborts the save.
    claim_stamp: int | None = None


def pack_parts(parts: Sequence[NamedPart]) -> Any:
    """An array of pointers that keeps alive what it points to."""
    packed = map(ctypes.pointer, map(_part, parts))
    return (ctypes.POINTER(_abi.NamedPart) * len(parts))(*packed)


def pack_batches(batches: Sequence[NamedBlocks]) -> Any:
    """As pack_parts()."""
    packed = map(ctypes.pointer, map(_batch, batches))
    return (ctypes.POINTER(_abi.NamedBlocks) * len(batches))(*packed)


def place_on(node: int) -> Place | None:
    """Names the node with this Node.id as the home and as the only holder. None for 0."""
    home_and_holder = node.to_bytes(8, "little") * 2
    return Place(home_and_holder.ljust(ctypes.sizeof(_abi.Place), b"\0")) if node else None


def pack_place(place: Place | None) -> _abi.Place:
    if place is None:
        return _abi.Place()
    if not isinstance(place, bytes) or len(place) != ctypes.sizeof(_abi.Place):
        raise ValueError(f"place is {place!r:.80}; it must be the Result.place of a lookup")
    return _abi.Place.from_buffer_copy(place)


def _part(part: NamedPart) -> _abi.NamedPart:
    numbers = {
        "trailing": part.trailing, "first": part.first, "claimed": part.claimed,
        "checkpoint_blocks": part.checkpoint_blocks,
    }  # fmt: skip
    _check_numbers(**numbers)
    return _abi.NamedPart(ctypes.sizeof(_abi.NamedPart), _names(part), **numbers)


def _batch(batch: NamedBlocks) -> _abi.NamedBlocks:
    if len(batch.run_blocks) != len(batch.names.lengths):
        raise ValueError(f"{len(batch.run_blocks)} run_blocks for {len(batch.names.lengths)} names")
    for scores in (shard.scores for shard in batch.shards.shards if shard.scores is not None):
        each = scores.heads * scores.tokens
        if each < 1 or len(scores.values) != len(batch.ids) * each:
            raise ValueError(
                f"{len(scores.values)} scores for {len(batch.ids)} blocks, {scores.heads} heads "
                f"and {scores.tokens} tokens"
            )
    _check_numbers(skipped=batch.skipped, exact_ends=min(batch.exact_ends))
    stamp = batch.claim_stamp
    if stamp is not None and not 0 <= stamp < 1 << 64:
        raise ValueError(f"claim_stamp is {stamp}; it must be the Result.claim_stamp of a lookup")
    return _abi.NamedBlocks(
        ctypes.sizeof(_abi.NamedBlocks), _names(batch), _pack_numbers(batch.run_blocks),
        _pack_numbers(batch.ids), len(batch.ids), batch.skipped,
        number_of("form", batch.form, FORMS), *batch.exact_ends, batch.parent,
        len(batch.parent or b""),
        None if batch.retention is None else ctypes.pointer(batch.retention.to_c()),
        pack_place(batch.place), None if stamp is None else bytes(ctypes.c_uint64(stamp)),
    )  # fmt: skip


def _names(named: NamedPart | NamedBlocks) -> _abi.Names:
    names, shards = named.names, named.shards
    if sum(names.lengths) != len(names.data):
        raise ValueError(f"names of {sum(names.lengths)} bytes in a buffer of {len(names.data)}")
    return _abi.Names(
        shards.packed, len(shards.shards), names.data, _pack_numbers(names.lengths),
        len(names.lengths), named.suffix, len(named.suffix),
    )  # fmt: skip


def _pack_numbers(numbers: Sequence[int]) -> bytes:
    return array("I", numbers).tobytes()


def _check_numbers(**numbers: int) -> None:
    for name, number in numbers.items():
        if not 0 <= number < 1 << (8 * _NUMBER_BYTES):
            raise ValueError(f"{name} is {number}; it must be from 0 to 2**32 - 1")


def _address_of(data: bytes) -> int:
    """0 if it is empty."""
    return ctypes.c_size_t.from_buffer(ctypes.c_char_p(data)).value if data else 0
