"""The nodes whose loads took longer than computing. Pure; times are in seconds."""

from __future__ import annotations

_PAUSE_PER_WAIT = 16  # so a node that stays slow costs at most 6 % of the time
_PAUSE_SECONDS_MAX = 120.0


def holder_of(place: bytes | None) -> int:
    """The id of the node with most of a prompt's blocks, from a terrace_place."""
    return int.from_bytes((place or b"")[8:16], "little")


class LateNodes:
    """A request does nothing while it waits. So after a late load, no request waits for that node
    for a pause, which doubles until a load is in time."""

    def __init__(self) -> None:
        self._paused: dict[int, tuple[float, float]] = {}  # by node: until when, and how long

    def avoids(self, node: int, now: float) -> bool:
        return now < self._paused.get(node, (0.0, 0.0))[0]

    def late(self, node: int, waited: float, now: float) -> float:
        """Returns the pause. The loads that were under way with the first late one add nothing."""
        until, pause = self._paused.get(node, (0.0, 0.0))
        if now >= until:
            pause = min(max(2 * pause, _PAUSE_PER_WAIT * waited), _PAUSE_SECONDS_MAX)
            self._paused[node] = now + pause, pause
        return pause

    def in_time(self, node: int, now: float) -> None:
        if not self.avoids(node, now):
            self._paused.pop(node, None)
