"""Tables of KV in the order of importance: store a context once, and read any budget of it.

    store = client.ranked("llama-ranked", fingerprint)
    store.put(b"context", TableShape(heads, tokens, row_bytes), kv, scores)
    table = store.find(b"context")
    budget = table.budget(0.25)    # or any number of rows for each head
    rows = bytearray(sum(budget) * row_bytes)
    tokens = table.fetch(budget, rows)

client/ranked.h describes the calls in full. They block until their deadline at most, which is in
seconds, and other threads run meanwhile. They raise terrace.Error, for a miss too. Scores are
buffers of float32, and the ends of bands and ids of rows are buffers of 32-bit integers.
"""

from __future__ import annotations

import ctypes
import threading
from array import array
from collections.abc import Sequence
from ctypes import (
    POINTER,
    byref,
    c_char_p,
    c_uint64,
    c_void_p,
)
from dataclasses import dataclass
from typing import Any, NamedTuple

from terrace import _abi
from terrace._library import LIBRARY, check, number_of
from terrace.buffers import Buffer, Held
from terrace.identity import DTYPES, Fingerprint
from terrace.namespace import _durability, _milliseconds
from terrace.operation import TIERS, Connection
from terrace.retention import Retention


class TableShape(NamedTuple):
    """A table has one row for each head and token."""

    heads: int  # of all layers, layer after layer
    tokens: int
    row_bytes: int  # for example K and V of one token in one head

    @property
    def bytes(self) -> int:
        return self.heads * self.tokens * self.row_bytes


@dataclass(frozen=True)
class Profile:
    """How important the tokens of a context were to all who have reported on it."""

    heads: int
    tokens: int
    reports: int
    sum: array[float]  # [head][token], over the reports
    max: array[float]


class RankedStore:
    """Made by Client.ranked(). Thread-safe. A name has at most 1,024 bytes."""

    def __init__(self, client: Connection, name: str, model: Fingerprint) -> None:
        self.client = client
        self.tier_bytes = dict.fromkeys(TIERS, 0)  # of tables: read so far from each tier
        self._lock, self._handle = threading.Lock(), c_void_p()
        fingerprint, _keep = model.to_c()
        check(client._call("ranked_open", name.encode(), byref(fingerprint), byref(self._handle)))

    def put(
        self,
        name: bytes,
        shape: TableShape,
        rows: Buffer,
        scores: Buffer | None = None,
        *,
        band_ends: Buffer | None = None,
        durability: str = "memory",
        retention: Retention | None = None,
        beside: bytes = b"",
        deadline: float | None = None,
    ) -> None:
        """Stores `rows` in the order of `scores`; both are [head][token]. `name` must cover all
        that determines the rows. `band_ends`, [band][head], are budgets that read whole objects.
        `beside`: the name of a stored table, to whose node this one goes."""
        held, contents = Held(), _abi.TableContents(ctypes.sizeof(_abi.TableContents), _to_c(shape))
        contents.rows = _sized(held, "rows", rows, shape.bytes)
        if scores is not None:
            contents.scores = _sized(held, "scores", scores, 4 * shape.heads * shape.tokens)
        if band_ends is not None:
            contents.band_ends, contents.bands = _counted(held, "band_ends", band_ends, shape.heads)
        options = _options(deadline, durability, retention, beside)
        self._call("ranked_put", self._handle, name, len(name), byref(contents), options)

    def find(self, name: bytes, *, deadline: float | None = None) -> RankedTable:
        """Reads the order of the table's rows. It does not check that the rows are there."""
        table, shape = RankedTable(self), _abi.TableShape()
        self._read(
            "ranked_find", self._handle, name, len(name), _options(deadline), byref(table._handle),
            byref(shape),
        )  # fmt: skip
        table.shape = TableShape(shape.heads, shape.tokens, shape.row_bytes)
        return table

    def report(
        self,
        name: bytes,
        id_: int,
        heads: int,
        scores: Buffer,
        *,
        durability: str = "memory",
        retention: Retention | None = None,
        deadline: float | None = None,
    ) -> None:
        """Merges `scores`, [head][token], into a profile, which takes 512 reports. A report whose
        64-bit id the profile has already changes nothing."""
        held, options = Held(), _options(deadline, durability, retention)
        address, tokens = _counted(held, "scores", scores, heads)
        shape = byref(_to_c(TableShape(heads, tokens, 4)))
        self._call("ranked_report", self._handle, name, len(name), id_, shape, address, options)

    def profile(self, name: bytes, *, deadline: float | None = None) -> Profile:
        made, options = POINTER(_abi.Profile)(), _options(deadline)
        try:
            self._call("ranked_profile", self._handle, name, len(name), options, byref(made))
            got = made.contents
            size = 4 * got.heads * got.tokens
            sums, maxima = (array("f", ctypes.string_at(at, size)) for at in (got.sum, got.max))
            return Profile(got.heads, got.tokens, got.reports, sums, maxima)
        finally:
            LIBRARY.terrace_profile_free(made)

    def _call(self, name: str, *arguments: object) -> None:
        self.client._check_process()
        check(getattr(LIBRARY, f"terrace_{name}")(*arguments))

    def _read(self, name: str, *arguments: object) -> None:
        read = (c_uint64 * len(TIERS))()
        self._call(name, *arguments, read)
        with self._lock:
            for tier, count in zip(TIERS, read, strict=True):
                self.tier_bytes[tier] += count

    def __del__(self) -> None:
        LIBRARY.terrace_ranked_free(self._handle)


class RankedTable:
    """Made by RankedStore.find(). Thread-safe."""

    shape: TableShape

    def __init__(self, store: RankedStore) -> None:
        self._store, self._handle = store, c_void_p()

    def budget(self, share: float) -> array[int]:
        """The rows of each head in the first `share` of the bands, from 0 to 1."""
        budget = array("I", [0]) * self.shape.heads
        LIBRARY.terrace_table_budget(self._handle, share, budget.buffer_info()[0])
        return budget

    def fetch(
        self, budget: Sequence[int], rows: Buffer, *, deadline: float | None = None
    ) -> array[int]:
        """Reads the first budget[h] rows of each head h, head after head. Returns their tokens."""
        if len(budget) != self.shape.heads or min(budget) < 0 or max(budget) > self.shape.tokens:
            raise ValueError(f"a budget needs a number of rows for each head of {self.shape}")
        held, counts, count = Held(), array("I", budget), sum(budget)
        into = _sized(held, "rows", rows, count * self.shape.row_bytes, writable=True)
        tokens = array("I", [0]) * count
        self._store._read(
            "table_fetch", self._handle, counts.buffer_info()[0], count, into,
            tokens.buffer_info()[0], _options(deadline),
        )  # fmt: skip
        return tokens

    def fetch_rows(self, ids: Buffer, rows: Buffer, *, deadline: float | None = None) -> None:
        """Reads chosen rows. `ids` has a head and a token for each, and none twice."""
        held = Held()
        address, count = _counted(held, "ids", ids, 2)
        into = _sized(held, "rows", rows, count * self.shape.row_bytes, writable=True)
        self._store._read(
            "table_fetch_rows", self._handle, address, count, into, _options(deadline)
        )

    def prefetch(self, *, deadline: float | None = None) -> None:
        """Makes the node bring all bands to DRAM."""
        self._store._call("table_prefetch", self._handle, _options(deadline))

    def erase(self, *, deadline: float | None = None) -> None:
        self._store._call("table_erase", self._handle, _options(deadline))

    def __del__(self) -> None:
        LIBRARY.terrace_table_free(self._handle)


def page_bounds(
    shape: TableShape, dtype: str, keys: Buffer, page_tokens: int, into: Buffer
) -> None:
    """Writes two rows for each head and page of `keys`: the minimum of each channel, then the
    maximum. `dtype`: "f32", "f16" or "bf16". The last page may be short."""
    held = Held()
    check(
        LIBRARY.terrace_page_bounds(
            byref(_to_c(shape)), number_of("dtype", dtype, DTYPES) + 1,
            c_char_p(_sized(held, "keys", keys, shape.bytes)), page_tokens,
            *held.address_of(into, writable=True),
        )
    )  # fmt: skip


def _to_c(shape: TableShape) -> _abi.TableShape:
    if not all(0 < number < 1 << 32 for number in shape):
        raise ValueError(f"{shape}: each number must be 1 to 2**32 - 1")
    return _abi.TableShape(*shape)


def _sized(held: Held, what: str, buffer: Buffer, size: int, *, writable: bool = False) -> int:
    address, length = held.address_of(buffer, writable=writable)
    if length != size:
        raise ValueError(f"{what}: {length} bytes; the call needs {size}")
    return address


def _counted(held: Held, what: str, buffer: Buffer, words: int) -> tuple[int, int]:
    """The address, and how many times the buffer has so many 32-bit words."""
    address, length = held.address_of(buffer, writable=False)
    size = getattr(buffer, "itemsize", 4)
    if words < 1 or length % (4 * words) or size not in (1, 4):
        raise ValueError(
            f"{what}: {length} bytes in values of {size}; the call needs values of 4 bytes, and a "
            f"multiple of {words} of them"
        )
    return address, length // (4 * words)


def _options(
    deadline: float | None,
    durability: str = "memory",
    retention: Retention | None = None,
    beside: bytes = b"",
) -> Any:
    options = _abi.RankedOptions(
        ctypes.sizeof(_abi.RankedOptions), _milliseconds(deadline), _durability(durability)
    )
    options.beside, options.beside_bytes = beside, len(beside)
    if retention is not None:
        options.retention = ctypes.pointer(retention.to_c())
    return byref(options)
