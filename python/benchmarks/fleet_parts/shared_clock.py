"""Gives the simulated time to the nodes and clients, by tests/benchmarks/simulated_hosts.cc."""

from __future__ import annotations

import contextlib
import ctypes
import os
import pathlib
import sys
import time

import bench_report

LIBRARY = bench_report.ROOT / "build/release/libfleet_simulation.so"
# Threads that no lookup, load or save waits for.
_OTHER_THREADS = ("grpc", "event_eng", "timer", "rocksdb", "lifeg", "default-exe", "resolver-exe")
_SETTLES_PER_SEARCH = 500  # for new threads


def preload() -> None:
    """Starts this program again with the library, unless it has it. Raises Unmeasurable."""
    if LIBRARY.name in os.environ.get("LD_PRELOAD", ""):
        return
    if not LIBRARY.exists():
        raise bench_report.Unmeasurable(f"{LIBRARY} is missing: tools/build release test_drivers")
    environment = os.environ | {"LD_PRELOAD": str(LIBRARY), "OMP_NUM_THREADS": "1"}
    os.execve(sys.executable, [sys.executable, *sys.argv], environment)


class SharedClock:
    """For this process, and the nodes that it starts afterwards. It is real until publish()."""

    def __init__(self, folder: str) -> None:
        self._library = ctypes.CDLL(str(LIBRARY))
        os.environ["SIMULATED_CLOCK"] = path = f"{folder}/clock"
        self._library.simulation_open(os.fsencode(path))
        self.processes = [os.getpid()]
        self._stat_files: dict[pathlib.Path, int] = {}  # by thread
        self._watched = (ctypes.c_int * 0)()
        self._settles = 0

    def enter_host(self, number: int) -> None:
        """For the clients and nodes that start from now on."""
        os.environ["SIMULATED_HOST"] = str(number)
        self._library.simulation_enter_host(number)

    def publish(self) -> None:
        """Sets the clock to time.monotonic(), which the benchmark has replaced."""
        self._library.simulation_advance(ctypes.c_int64(int(time.monotonic() * 1e9)))

    def settle(self) -> None:
        """Waits until the clients and nodes sleep, so their work takes no simulated time."""
        if self._settles % _SETTLES_PER_SEARCH == 0:
            self._find_threads()
        self._settles += 1
        if not self._library.simulation_settle(self._watched, len(self._watched)):
            raise RuntimeError("a thread of a client or a node has not slept for a minute")

    def _find_threads(self) -> None:
        for process in self.processes:
            for thread in pathlib.Path(f"/proc/{process}/task").iterdir():
                if thread in self._stat_files or int(thread.name) == os.getpid():
                    continue
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                    if not (thread / "comm").read_text().startswith(_OTHER_THREADS):
                        self._stat_files[thread] = os.open(thread / "stat", os.O_RDONLY)
        self._watched = (ctypes.c_int * len(self._stat_files))(*self._stat_files.values())
