"""Gives the simulated time to the nodes and clients, by tests/benchmarks/simulated_hosts.cc."""

from __future__ import annotations

import contextlib
import ctypes
import os
import pathlib
import sys
import time
from array import array

import bench_report

LIBRARY = bench_report.ROOT / "build/release/libfleet_simulation.so"
# Threads that no lookup, load or save waits for: those of the control plane, and others.
_CONTROL_THREADS = (
    *("grpc", "event_eng", "default-exe"),
    *("heartbeat", "controller-link", "merge-reports", "store-members"),
)
_OTHER_THREADS = (
    *("timer", "rocksdb", "lifeg", "resolver-exe", "MHD"),
    *("metrics", "file-watch", "dram-memory", "index-build", "index-files"),
    *("namespaces", "purges", "reuse-stats"),
)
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
        self._known_threads: set[pathlib.Path] = set()
        # Descriptors of the threads' stat files:
        self._data_threads = array("i")
        self._all_threads = array("i")
        self._settles = 0

    def watch_from_child(self) -> None:
        """In a fork, which then waits for its own threads in place of its parent's."""
        self.processes[0] = os.getpid()
        self._known_threads.clear()
        self._data_threads = array("i")
        self._all_threads = array("i")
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
        self._settle(self._data_threads)

    def settle_with_controller(self) -> None:
        self._settle(self._all_threads)

    def _settle(self, stat_files: array[int]) -> None:
        if self._settles % _SETTLES_PER_SEARCH == 0:
            self._find_threads()
        self._settles += 1
        address, count = stat_files.buffer_info()
        if not self._library.simulation_settle(ctypes.c_void_p(address), count):
            raise RuntimeError("a thread of a client or a node has not slept for a minute")

    def _find_threads(self) -> None:
        for process in self.processes:
            for thread in pathlib.Path(f"/proc/{process}/task").glob("*"):  # none after its end
                if thread not in self._known_threads and int(thread.name) != os.getpid():
                    self._known_threads.add(thread)
                    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                        self._watch(thread)

    def _watch(self, thread: pathlib.Path) -> None:
        name = (thread / "comm").read_text()
        if name.startswith(_OTHER_THREADS):
            return
        stat_file = os.open(thread / "stat", os.O_RDONLY)
        self._all_threads.append(stat_file)
        if not name.startswith(_CONTROL_THREADS):
            self._data_threads.append(stat_file)
