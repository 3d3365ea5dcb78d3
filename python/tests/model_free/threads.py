"""The background threads of this process and of its nodes, as /proc shows them."""

import collections
import contextlib
import os
import threading
import time


class Threads:
    def __init__(self, nodes):
        """Call refresh() after further threads have begun."""
        self._pids = [os.getpid(), *(node.process.pid for node in nodes)]
        self._files = {}
        self.refresh()

    def refresh(self):
        for pid in self._pids:
            with contextlib.suppress(OSError):
                for tid in map(int, os.listdir(f"/proc/{pid}/task")):
                    if tid != threading.get_native_id() and (pid, tid) not in self._files:
                        paths = (f"/proc/{pid}/task/{tid}/{name}" for name in ("stat", "schedstat"))
                        self._files[pid, tid] = [os.open(path, os.O_RDONLY) for path in paths]

    def close(self):
        for files in self._files.values():
            for file in files:
                os.close(file)
        self._files = {}

    def _read(self, which):
        for key, files in self._files.items():
            with contextlib.suppress(OSError):  # the thread has ended
                yield key, os.pread(files[which], 80, 0)

    def settle(self, seconds=60.0):
        """Waits until all of them sleep. False: some still ran after so many seconds."""
        end, quiet = time.perf_counter() + seconds, 0
        while quiet < 2:
            is_busy = any(text.rpartition(b") ")[2][:1] in b"RD" for _, text in self._read(0))
            if is_busy and time.perf_counter() > end:
                return False
            quiet = 0 if is_busy else quiet + 1
            time.sleep(0.001 if is_busy else 0.0001)
        return True

    def seconds(self):
        """Their CPU time so far: "lookup", "client" for the other ones here, and "node"."""
        lookups = {
            each.native_id for each in threading.enumerate() if each.name == "terrace-lookup"
        }
        sums = collections.Counter()
        for (pid, tid), text in self._read(1):
            name = "node" if pid != os.getpid() else "lookup" if tid in lookups else "client"
            sums[name] += int(text.split()[0]) / 1e9
        return sums
