"""Loads the sliding windows at the end of a split, beside the planned load of full attention."""

from __future__ import annotations

import contextlib

import terrace
from terrace.engines.vllm_connector.group_cache import Transfer
from terrace.engines.vllm_connector.side.parts import SideParts


class WindowLoad:
    """An error ends no job, because the other ranks go on: the windows then do not arrive."""

    def __init__(self, parts: SideParts, transfer: Transfer, compute_seconds: float) -> None:
        """Starts the load, unless it has no blocks."""
        self._parts, self._transfer = parts, transfer
        self._operation: terrace.Operation | None = None
        if not transfer.blocks:
            return
        deadline = parts.load_deadline(transfer.bytes, compute_seconds)
        try:
            self._operation = parts.client.load_blocks(
                transfer.batches, stream=parts.stream(), deadline=deadline
            )
            self._operation.tag = self
        except terrace.Error as error:
            parts.warnings.warn(str(error))

    @property
    def ended(self) -> bool:
        with contextlib.suppress(TimeoutError):
            return self._operation is None or self._operation.wait(0) is not None
        return False

    @property
    def arrived(self) -> bool:
        if self._operation is None:
            return not self._transfer.blocks
        return self.ended and self._operation.wait().ok

    def stop(self) -> None:
        """Returns when the device writes no more."""
        if self._operation is not None and not self._operation.done:
            self._operation.cancel()
            self._operation.wait()

    def finish(self) -> bool:
        """Stops and counts the load. True: a node has lost blocks, or is lost."""
        self.stop()
        if self._operation is None:
            return False
        result, statistics = self._operation.wait(), self._parts.statistics
        loaded = self._transfer.codes(result).count(0)
        statistics.add("blocks_loaded", loaded)
        statistics.add("blocks_load_failed", self._transfer.blocks - loaded)
        statistics.add("bytes_loaded", result.bytes)
        if failed := not result.ok and result.status is not terrace.Status.CANCELLED:
            self._parts.warnings.warn(result.message)
        return failed
