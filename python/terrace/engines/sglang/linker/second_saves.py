"""Saves claimed runs again. SGLang keeps their pages until the saves of all ranks have ended."""

from __future__ import annotations

import collections
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import torch

import terrace
from terrace.engines.core.claims import hints
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.guard import Guard
from terrace.engines.core.late_nodes import LateNodes, holder_of
from terrace.engines.core.options import Options
from terrace.engines.sglang.internals.linker import Edge, Tree
from terrace.engines.sglang.internals.storage import KV
from terrace.engines.sglang.linker.groups import Group, RequestState, handle_of
from terrace.engines.sglang.linker.metrics import count_save, counters
from terrace.engines.sglang.linker.rejected import rejected_pages
from terrace.engines.sglang.linker.save_salt import SaveSalt

_CANCELLED_IN_A_ROW_MAX = 3  # a busy queue cancels some saves to a healthy node too


@dataclass(frozen=True)
class ClaimedRuns:
    """Consecutive ones of one claim."""

    runs: range
    state: RequestState  # of the claim's request
    stamp: int | None
    checkpoint: int  # the pages of that request's prompt


@dataclass(eq=False)
class SecondSave:
    pages: int
    unlock: Callable[[], None]
    operation: terrace.Operation | None = None  # None: it has ended on this rank
    node: int = 0
    began: float = 0


class SecondSaves:
    """Only for the scheduler's thread. It enters no collective. `open` is equal on all ranks."""

    def __init__(
        self, client: EngineClient, groups: Sequence[Group], options: Options, tree: Tree, *,
        salt: SaveSalt, guard: Guard,
    ) -> None:  # fmt: skip
        self._client = client
        self._group = groups[0]
        self._looked_up = [group.looked_up for group in groups]
        self._options = options
        self._tree = tree
        self._sends_hints = tree.rank == 0
        self._salt = salt
        self._guard = guard
        self._late = LateNodes()  # a silent node must not hold the pages of one leaf after another
        self._cancelled_in_a_row = collections.Counter[int]()  # by node
        self._idle_stream = torch.get_device_module(self._group.device).Stream()
        self.open: list[SecondSave] = []

    def tell_claim(self, run_hashes: Sequence[bytes]) -> None:
        with self._guard:
            if self._sends_hints and self._salt.last is not None:
                hints.at_begin(self._looked_up, run_hashes).send(self._salt.last)

    def begin(self, node: object, parts: Sequence[ClaimedRuns]) -> None:
        """The path to this node of the tree has the runs. No lookup precedes the save, because it
        would cost a step. A node stores nothing that it still has."""
        pages = sum(len(each.runs) for each in parts) * self._group.run_pages
        save = SecondSave(pages, self._tree.lock(node))
        self.open.append(save)
        with self._guard:
            self._start(save, self._tree.path_to(node), parts)
        if save.operation is None:
            self.count_lost(pages)

    def count_lost(self, pages: int) -> None:
        counters().add("blocks_second_save_late", pages * self._group.saves)

    def has_ended(self, save: SecondSave, *, is_urgent: bool) -> bool:
        """On this rank. `is_urgent`: a request lacks room, and waits only as for a lookup."""
        with self._guard:
            self._poll(save, is_urgent=is_urgent)
        return save.operation is None

    def _poll(self, save: SecondSave, *, is_urgent: bool) -> None:
        if save.operation is None:
            return
        self._client.poll()
        if save.operation.done:
            self._wait(save)
        elif time.monotonic() > save.began + self._seconds_max(save, is_urgent=is_urgent):
            save.operation.cancel()

    def release(self, save: SecondSave) -> None:
        """After it has ended on all ranks."""
        self.open.remove(save)
        save.unlock()

    def finish(self, deadline: float) -> None:
        """Cancels the saves that have not ended by then. Blocks until the device reads for none."""
        for save in list(self.open):
            with self._guard:
                self._finish_one(save, deadline)
            self.release(save)

    def _finish_one(self, save: SecondSave, deadline: float) -> None:
        if save.operation is not None:
            try:
                save.operation.wait(max(0, deadline - time.monotonic()))
            except TimeoutError:
                save.operation.cancel()
            self._wait(save)

    def _start(self, save: SecondSave, path: Edge, parts: Sequence[ClaimedRuns]) -> None:
        save.began = time.monotonic()
        save.node = holder_of(parts[-1].state.place)
        salt = self._salt.last
        is_avoided = self._late.avoids(save.node, save.began)
        if salt is None or is_avoided or rejected_pages().affect(path):
            return
        for part in parts if self._sends_hints else ():
            for hint in self._hints_at_end(path, part):
                hint.send(salt)
        if not self._group.saves:
            return
        seconds = self._seconds_max(save, is_urgent=False)
        save.operation = self._client.start(
            self._client.save_named, [self._batch(path, part, salt) for part in parts], seconds,
            stream=handle_of(self._idle_stream), in_parts=True,
        )  # fmt: skip

    def _seconds_max(self, save: SecondSave, *, is_urgent: bool) -> float:
        return self._options.hold_seconds(save.pages * self._group.page_bytes, is_urgent=is_urgent)

    def _batch(self, path: Edge, part: ClaimedRuns, salt: bytes) -> terrace.NamedBlocks:
        group = self._group
        size = group.run_pages
        first = part.runs.start * size
        end = part.runs.stop * size
        names = terrace.Names.of(_hashes_at(path, first, end, size))
        ids = group.page_numbers(group.first_slots(path.slots[KV])[first:end])
        return terrace.NamedBlocks(
            group.own, names, [size if size > 1 else 0] * len(part.runs), ids, salt,
            parent=path.hashes[first - 1].encode() if first else None, place=part.state.place,
            claim_stamp=part.stamp,
        )  # fmt: skip

    def _hints_at_end(self, path: Edge, part: ClaimedRuns) -> list[hints.Hint]:
        page = self._tree.page_tokens
        run = self._group.run_pages * page

        def hashes(begin: int, end: int, size: int) -> list[bytes]:
            return _hashes_at(path, begin // page, end // page, size // page)

        tokens = range(part.runs.start * run, part.runs.stop * run)
        checkpoint = min(part.checkpoint, len(path.hashes)) * page
        return hints.at_end(self._looked_up, hashes, tokens, checkpoint)

    def _wait(self, save: SecondSave) -> None:
        assert save.operation is not None
        result = self._client.result(save.operation)
        save.operation = None
        stored = count_save(result, save.pages * self._group.page_bytes)
        counters().add("blocks_second_save", stored)
        self.count_lost(save.pages - stored)
        self._judge_node(save, has_succeeded=result.ok)

    def _judge_node(self, save: SecondSave, *, has_succeeded: bool) -> None:
        now = time.monotonic()
        seconds = now - save.began
        if has_succeeded:
            del self._cancelled_in_a_row[save.node]
            self._late.in_time(save.node, now)
        elif seconds >= self._seconds_max(save, is_urgent=True):
            self._cancelled_in_a_row[save.node] += 1
            is_repeated = self._cancelled_in_a_row[save.node] >= _CANCELLED_IN_A_ROW_MAX
            if is_repeated or seconds >= self._seconds_max(save, is_urgent=False):
                self._late.late(save.node, seconds, now)


def _hashes_at(path: Edge, first: int, end: int, size: int) -> list[bytes]:
    """Of the objects of `size` pages that fill these pages."""
    return [each.encode() for each in path.hashes[first + size - 1 : end : size]]
