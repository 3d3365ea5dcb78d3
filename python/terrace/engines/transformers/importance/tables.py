"""Tables of rows, on the nodes or in memory."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Protocol

import torch

import terrace
from terrace.engines.core.options import Options
from terrace.engines.core.warnings import Warnings

_WAITING_BYTES_MAX = 4 << 30


def order_of(scores: torch.Tensor) -> torch.Tensor:
    """The tokens of each head by rank, as in a ranked table."""
    return scores.argsort(dim=-1, descending=True, stable=True)


@dataclasses.dataclass(frozen=True)
class Contents:
    rows: torch.Tensor  # [layers, heads, tokens, ...]
    scores: torch.Tensor | None = None  # [layers, heads, tokens]; None: the tokens keep their order
    band_ends: Callable[[], torch.Tensor] | None = None  # gives [bands, layers, heads]


class Reader(Protocol):
    """Rows are uint8, [rows, bytes]. The heads of all layers are numbered together. Tensors are on
    the CPU. Raises terrace.Error."""

    shape: terrace.TableShape

    def first(self, counts: Sequence[int]) -> tuple[torch.Tensor, torch.Tensor]:
        """The best rows of each head, and their tokens."""

    def rows(self, heads: torch.Tensor, tokens: torch.Tensor) -> torch.Tensor: ...


class InMemory:
    def __init__(self, contents: Contents) -> None:
        rows = contents.rows.flatten(0, 1).cpu().contiguous()
        self.bytes = rows.view(*rows.shape[:2], -1).view(torch.uint8)
        self.shape = terrace.TableShape(*self.bytes.shape)
        self.scores, self._order = None, torch.arange(self.shape.tokens).expand(len(rows), -1)
        if contents.scores is not None:
            self.scores = contents.scores.flatten(0, 1).float().cpu().contiguous()
            self._order = order_of(self.scores)

    def first(self, counts: Sequence[int]) -> tuple[torch.Tensor, torch.Tensor]:
        heads = torch.repeat_interleave(torch.tensor(counts))
        tokens = torch.cat(
            [order[:count] for order, count in zip(self._order, counts, strict=True)]
        )
        return self.rows(heads, tokens), tokens

    def rows(self, heads: torch.Tensor, tokens: torch.Tensor) -> torch.Tensor:
        return self.bytes[heads, tokens]


class OnNodes:
    def __init__(self, table: terrace.RankedTable, options: Options) -> None:
        self.table, self.shape, self._options = table, table.shape, options

    def first(self, counts: Sequence[int]) -> tuple[torch.Tensor, torch.Tensor]:
        rows, deadline = self._room(sum(counts))
        tokens = self.table.fetch(counts, rows, deadline=deadline)
        as_tensor = torch.frombuffer(tokens, dtype=torch.int32) if tokens else torch.empty(0)
        return rows, as_tensor.long()

    def rows(self, heads: torch.Tensor, tokens: torch.Tensor) -> torch.Tensor:
        rows, deadline = self._room(len(tokens))
        self.table.fetch_rows(torch.stack([heads, tokens], 1).int(), rows, deadline=deadline)
        return rows

    def _room(self, count: int) -> tuple[torch.Tensor, float]:
        rows = torch.empty(count, self.shape.row_bytes, dtype=torch.uint8)
        return rows, self._options.load_seconds(rows.nbytes)


class Tables:
    """The nodes, and the threads that talk to them."""

    def __init__(self, store: terrace.RankedStore | None, options: Options) -> None:
        """Without a store, all tables are computed and stay in memory."""
        self._store, self._options = store, options
        self._warn = Warnings(logging.getLogger("terrace")).warn
        self.fetcher = ThreadPoolExecutor(1, "terrace-fetch")
        self.saver = ThreadPoolExecutor(1, "terrace-save")
        self._waiting: list[tuple[Future[None], int]] = []  # saves, and their bytes
        self._closed = False

    def find(self, name: bytes) -> OnNodes | None:
        if self._store is None:
            return None
        deadline = self._options.load_deadline
        try:
            return OnNodes(self._store.find(name, deadline=deadline), self._options)
        except terrace.Error as error:
            self.failed(error)
            return None

    def save(self, size: int, put: Callable[[], object]) -> None:
        """Runs `put`, which holds `size` bytes, in the background. Drops it if too many wait."""
        self._waiting = [(save, its) for save, its in self._waiting if not save.done()]
        if sum(its for _, its in self._waiting) > _WAITING_BYTES_MAX:
            self._warn(f"saves of over {_WAITING_BYTES_MAX >> 30} GiB wait for the nodes")
            return

        def run() -> None:
            try:
                put()
            except Exception as error:  # no caller would see it
                self._warn(str(error))

        self._waiting.append((self.saver.submit(run), size))

    def put(
        self, name: bytes, table: InMemory, band_ends: torch.Tensor | None, beside: bytes
    ) -> None:
        """Raises terrace.Error."""
        if self._store is None:
            return
        deadline = self._options.store_seconds(table.shape.bytes)
        self._store.put(
            name, table.shape, table.bytes, table.scores, band_ends=band_ends, beside=beside,
            deadline=deadline,
        )  # fmt: skip

    def failed(self, error: terrace.Error) -> None:
        if error.status is not terrace.Status.NOT_FOUND:
            self._warn(str(error))

    def flush(self) -> None:
        if not self._closed:
            for threads in (self.fetcher, self.saver):
                threads.submit(int).result()

    def close(self) -> None:
        self._closed = True
        self.fetcher.shutdown()
        self.saver.shutdown()
