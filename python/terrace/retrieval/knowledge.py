"""Knowledge as rows of K and V, searched level by level (AtlasKV, 2025).

A table is five ranked tables on one node. docs/reference/formats-index.md has their bytes.
"""

from __future__ import annotations

import hashlib
import math
import struct
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from terrace.errors import Error, Status
from terrace.ranked import RankedStore, RankedTable, TableShape
from terrace.retention import Retention
from terrace.retrieval.key_tree import Array, Level, build_tree

ROWS_MAX = 100_000_000  # of a ranked table
# A table's id: format, SHA-256 of its parts, heads, values of K and of V in a head, bytes of one.
_ID = struct.Struct("<4s32sIIIB")
_FORMAT = b"TKN1"
# Every search reads the upper levels, so they leave a tier last.
_PRIORITIES = {
    "root": "high",
    "middle": "high",
    "keys": "normal",
    "values": "normal",
    "positions": "normal",
}


@dataclass(frozen=True)
class Rows:
    ids: Array  # [rows]: their indexes in the arrays that were put
    keys: Array  # [rows, heads, size of K]
    values: Array  # [rows, heads, size of V]

    def attend(self, queries: Array, scale: float | None = None) -> tuple[Array, Array]:
        """The attention over these rows, [queries, heads, size of V], and the log-sum-exp of its
        logits, [queries, heads]. That merges it with the attention over the prompt. The arguments
        are those of KnowledgeTable.search()."""
        logits = _logits(_scaled(queries, self.keys.shape[1:], scale), self.keys)
        total = _log_sum_exp(logits, 2)
        output = np.exp(logits - total) @ self.values.astype(np.float32).transpose(1, 0, 2)
        return output.transpose(1, 0, 2), total[..., 0].T


class KnowledgeStore:
    """Thread-safe. Its calls and those of its tables block until their deadline at most, which is
    in seconds. They raise terrace.Error, for a miss too, and ValueError for a wrong argument."""

    def __init__(self, ranked: RankedStore) -> None:
        self._ranked = ranked

    def put(
        self, keys: Array, values: Array, *, durability: str = "memory", deadline: float = 60.0
    ) -> bytes:
        """Clusters and stores the rows of one layer, and returns the table's id. `keys` and
        `values` are [rows, heads, size], or [rows, size] for one head, both of float32 or both of
        float16. The id covers the contents, so a table never changes. The deadline begins after
        the clustering. Takes about as much memory again as the rows have."""
        keys, values = _checked(keys, values)
        tree = build_tree(keys.reshape(len(keys), -1))
        leaves = Level(keys[tree.order], tree.order, 0)
        parts = {
            "root": _packed(tree.root, keys.shape[1:], np.float32),
            "middle": _packed(tree.middle, keys.shape[1:], np.float32),
            "keys": _packed(leaves, keys.shape[1:], keys.dtype),
            "values": np.ascontiguousarray(values[tree.order]),
            "positions": tree.order.argsort().astype("<u4"),
        }
        digest = hashlib.sha256()
        for rows in parts.values():
            digest.update(hashlib.sha256(rows.view(np.uint8)).digest())
        id_ = _ID.pack(_FORMAT, digest.digest(), *keys.shape[1:], values.shape[2], keys.itemsize)
        end = time.monotonic() + deadline
        for part, rows in parts.items():
            self._ranked.put(
                id_ + part.encode(), TableShape(1, len(rows), rows.nbytes // len(rows)),
                rows.view(np.uint8), durability=durability, beside=id_ + b"root",
                retention=Retention(_PRIORITIES[part]), deadline=end - time.monotonic(),
            )  # fmt: skip
        return id_

    def open(self, id_: bytes, *, deadline: float = 10.0) -> KnowledgeTable:
        """Reads the root. It does not check that the other rows are there."""
        if len(id_) != _ID.size or not id_.startswith(_FORMAT):
            raise ValueError(f"{id_!r:.80} is not a table's id; put() returns one")
        end = time.monotonic() + deadline
        parts = {
            part: self._ranked.find(id_ + part.encode(), deadline=end - time.monotonic())
            for part in _PRIORITIES
        }
        return KnowledgeTable(id_, parts, end)

    def erase(self, id_: bytes, *, deadline: float = 10.0) -> None:
        """Erases what is left of the table."""
        end = time.monotonic() + deadline
        for part in _PRIORITIES:
            try:
                table = self._ranked.find(id_ + part.encode(), deadline=end - time.monotonic())
                table.erase(deadline=end - time.monotonic())
            except Error as error:
                if error.status is not Status.NOT_FOUND:
                    raise


class KnowledgeTable:
    """Made by KnowledgeStore.open(). It holds only the root in memory."""

    def __init__(self, id_: bytes, parts: dict[str, RankedTable], end: float) -> None:
        _, _, heads, key_size, value_size, value_bytes = _ID.unpack(id_)
        self._parts, self._key_shape, dtype = parts, (heads, key_size), f"<f{value_bytes}"
        self._types = {
            "root": _row_type(self._key_shape, np.float32),
            "middle": _row_type(self._key_shape, np.float32),
            "keys": _row_type(self._key_shape, dtype),
            "values": np.dtype((dtype, (heads, value_size))),
            "positions": np.dtype("<u4"),
        }
        self.rows = parts["keys"].shape.tokens
        self.rows_read = dict.fromkeys(parts, 0)  # so far, of each part
        self._lock = threading.Lock()
        self._root = self._read("root", np.arange(parts["root"].shape.tokens), end)

    def search(
        self,
        queries: Array,
        count: int = 16,
        *,
        beam: int = 16,
        scale: float | None = None,
        deadline: float = 10.0,
    ) -> Rows:
        """The rows to which the queries attend most, best first: `count`, or all that the search
        has reached. A row's score is its attention, summed over heads and queries.

        `queries` are [queries, heads, size of K] or [heads, size of K]; with one head that
        dimension may be missing. `scale` multiplies the logits; None: 1 / sqrt(size of K). The
        search follows `beam` rows of each upper level. It reads three times: the middle level,
        keys, and the chosen values."""
        if count < 1 or beam < 1:
            raise ValueError(f"count is {count} and beam is {beam}; both must be at least 1")
        queries, end = _scaled(queries, self._key_shape, scale), time.monotonic() + deadline
        level = self._root
        for part in ("middle", "keys"):
            positions = _children(level[np.sort(_best(queries, level["key"], beam))])
            level = self._read(part, positions, end)
        best = _best(queries, level["key"], count)
        values = self._read("values", positions[best], end)
        return Rows(level["first"][best], level["key"][best], values)

    def gather(self, ids: Sequence[int], *, deadline: float = 10.0) -> Rows:
        """The rows with these ids, in this order. An id may appear twice."""
        wanted, end = np.asarray(ids), time.monotonic() + deadline
        if wanted.ndim != 1 or (
            len(wanted)
            and (wanted.dtype.kind not in "iu" or wanted.min() < 0 or wanted.max() >= self.rows)
        ):
            raise ValueError(f"ids are {ids!r:.80}; they must be whole numbers below {self.rows}")
        distinct, back = np.unique(wanted, return_inverse=True)
        positions = self._read("positions", distinct, end)
        leaves = self._read("keys", positions, end)[back]
        return Rows(leaves["first"], leaves["key"], self._read("values", positions, end)[back])

    def prefetch(self, *, deadline: float = 10.0) -> None:
        """Makes the node bring the table to DRAM, the upper levels first."""
        end = time.monotonic() + deadline
        for part in self._parts.values():
            part.prefetch(deadline=end - time.monotonic())

    def _read(self, part: str, positions: Array, end: float) -> Array:
        rows: Array = np.empty(len(positions), self._types[part])
        ids: Array = np.zeros((len(positions), 2), "u4")  # head and token
        if len(positions):
            ids[:, 1] = positions
            self._parts[part].fetch_rows(ids, rows.view(np.uint8), deadline=end - time.monotonic())
        with self._lock:
            self.rows_read[part] += len(positions)
        return rows


def _checked(keys: Array, values: Array) -> tuple[Array, Array]:
    """With a dimension for the heads."""
    keys, values = (
        each[:, None] if each.ndim == 2 else each for each in map(np.asarray, (keys, values))
    )
    if not (keys.ndim == values.ndim == 3 and keys.shape[:2] == values.shape[:2]):
        raise ValueError(
            f"keys are {keys.shape} and values {values.shape}; both must be [rows, heads, size] "
            "with equal rows and heads"
        )
    if not keys.size or not values.size or len(keys) > ROWS_MAX:
        raise ValueError(
            f"keys are {keys.shape} and values {values.shape}; a table has 1 to {ROWS_MAX:,} rows, "
            "none of them empty"
        )
    if keys.dtype != values.dtype or keys.dtype not in (np.float32, np.float16):
        raise ValueError(
            f"keys are {keys.dtype} and values {values.dtype}; both must be float32 or both float16"
        )
    if not (np.isfinite(keys).all() and np.isfinite(values).all()):
        raise ValueError("keys or values contain NaN or infinity; they must be finite")
    return keys, values


def _row_type(key_shape: tuple[int, ...], dtype: object) -> Array:
    """In a leaf, `first` is the id."""
    return np.dtype([("first", "<u4"), ("count", "<u4"), ("key", dtype, key_shape)])


def _packed(level: Level, key_shape: tuple[int, ...], dtype: object) -> Array:
    rows = np.empty(len(level.keys), _row_type(key_shape, dtype))
    rows["first"], rows["count"] = level.firsts, level.counts
    rows["key"] = level.keys.reshape(-1, *key_shape)
    return rows


def _children(rows: Array) -> Array:
    ranges = zip(rows["first"], rows["count"], strict=True)
    return np.concatenate([np.arange(first, first + count) for first, count in ranges])


def _scaled(queries: Array, key_shape: tuple[int, ...], scale: float | None) -> Array:
    """[heads, queries, size]"""
    queries, (heads, size) = np.asarray(queries, np.float32), key_shape
    tail = key_shape if heads > 1 or queries.ndim > 2 else (size,)
    if queries.shape[-len(tail) :] != tail or queries.ndim > 3 or not queries.size:
        raise ValueError(f"queries are {queries.shape}; they must be [queries, {heads}, {size}]")
    scale = 1 / math.sqrt(size) if scale is None else scale
    if not (np.isfinite(queries).all() and 0 < scale < math.inf):
        raise ValueError(f"the queries must be finite, and the scale, {scale}, above 0 and finite")
    return (queries * np.float32(scale)).reshape(-1, heads, size).transpose(1, 0, 2)


def _logits(queries: Array, keys: Array) -> Array:
    """[heads, queries, rows]"""
    return queries @ keys.astype(np.float32).transpose(1, 2, 0)


def _log_sum_exp(logits: Array, axis: int | tuple[int, ...]) -> Array:
    highest = logits.max(axis, keepdims=True)
    return highest + np.log(np.exp(logits - highest).sum(axis, keepdims=True))


def _best(queries: Array, keys: Array, count: int) -> Array:
    """The scores are logarithms, because sharp attention rounds most weights to 0."""
    logits = _logits(queries, keys)
    scores = _log_sum_exp(logits - _log_sum_exp(logits, 2), (0, 1))[0, 0]
    return (-scores).argsort(kind="stable")[:count]
