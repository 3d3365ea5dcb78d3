"""A link that can be slow, or drop large frames. It needs no queueing discipline of the kernel."""

import collections
import contextlib
import fcntl
import os
import select
import struct
import threading
import time

TUNSETIFF = 0x400454CA
IFF_TAP_WITHOUT_HEADER = 0x1002
FRAME_BYTES_MAX = 1 << 16
POLL_SECONDS = 0.1


def open_tap(name: str) -> int:
    """Makes a device in this thread's network namespace. It ends with the descriptor."""
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TAP_WITHOUT_HEADER))
    return tap


class Wire:
    """Relays frames between two devices of open_tap(). Its attributes may change at any time."""

    def __init__(self, one: int, other: int) -> None:
        self.round_trip_seconds = 0.0
        self.frame_bytes_max = FRAME_BYTES_MAX
        self._far_end = {one: other, other: one}
        self._closed = False
        self._thread = threading.Thread(target=self._relay, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._closed = True
        self._thread.join()
        for tap in self._far_end:
            os.close(tap)

    def _relay(self) -> None:
        frames: collections.deque[tuple[float, int, bytes]] = collections.deque()
        while not self._closed:
            wait = max(0.0, frames[0][0] - time.monotonic()) if frames else POLL_SECONDS
            for tap in select.select(list(self._far_end), [], [], wait)[0]:
                frame = os.read(tap, FRAME_BYTES_MAX)
                arrival = time.monotonic() + self.round_trip_seconds / 2
                if len(frame) <= self.frame_bytes_max:
                    frames.append((arrival, self._far_end[tap], frame))
            while frames and frames[0][0] <= time.monotonic():
                _, tap, frame = frames.popleft()
                with contextlib.suppress(OSError):  # the device is not up yet
                    os.write(tap, frame)
