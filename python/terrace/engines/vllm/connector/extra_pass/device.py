"""The events of the device on which side passes run."""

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
