"""The events and the memory of the device on which side passes run."""

from __future__ import annotations

import time
from typing import Any

import torch


class _HostEvent:
    """As torch.cuda.Event, for work that has ended. A late one says so only when asked again."""

    def __init__(self, late: bool) -> None:
        self._late, self._at = late, time.monotonic()

    def query(self) -> bool:
        late, self._late = self._late, False
        return not late

    def elapsed_time(self, end: _HostEvent) -> float:
        return 1000 * (end._at - self._at)


class Device:
    def __init__(self, device: torch.device, *, late: bool) -> None:
        """`late`: a CPU behaves like a GPU, whose work ends after the call that starts it."""
        self._device, self._late = device, late

    def event(self) -> Any:
        """Behind the work so far on the engine's stream."""
        if self._device.type != "cuda":
            return _HostEvent(self._late)
        event = torch.cuda.Event(enable_timing=True)
        event.record(torch.cuda.current_stream(self._device))
        return event

    def room_for(self, wanted: int) -> int:
        """How many of so many bytes the connector may take. vLLM has given its KV cache all memory
        but a margin, which its own steps need too."""
        return min(wanted, self._unused_bytes() // 2) if self._device.type == "cuda" else wanted

    def _unused_bytes(self) -> int:
        """That torch could still take. vLLM may have set a limit for it."""
        torch.cuda.empty_cache()  # what vLLM's steps have freed
        free, total = torch.cuda.mem_get_info(self._device)
        limit = total * torch.cuda.get_per_process_memory_fraction(self._device)
        return max(0, int(min(free, limit - torch.cuda.memory_reserved(self._device))))
