"""A node with a full NVMe tier of tiny objects, and what its starts and turns cost."""

from __future__ import annotations

import os
import pathlib
import re
import struct
import subprocess
import time
from unittest import mock

import bench_report
from support.metrics import scrape
from terrace import local_node

OBJECT_BYTES = 8 << 10  # stored: the header, and 4 KiB of KV
_REGION_BYTES = 64 << 20  # the node rounds its data file down to these
_DRAM = "128MiB"
_READY_SECONDS = 1800  # enough for 30 million objects
_SETTLE_SECONDS = 0.3
_TURN_TIMES = struct.Struct("qq")  # of turn_times.c


class MeasuredNode:
    def __init__(self, folder: pathlib.Path, objects: int, program: pathlib.Path) -> None:
        """`folder` is empty, and gets the data file."""
        regions = -(-objects * OBJECT_BYTES // _REGION_BYTES)
        self.capacity_objects = regions * _REGION_BYTES // OBJECT_BYTES
        self._turn_times = folder / "turn-times"
        self._turn_times.write_bytes(bytes(_TURN_TIMES.size))
        library = folder / "turn_times.so"
        source = pathlib.Path(__file__).with_name("turn_times.c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, source], check=True)
        self._environment = {
            "LD_PRELOAD": str(library),
            "TERRACE_TURN_TIMES": str(self._turn_times),
        }
        options = {
            "--data-port": "0",
            "--dram-bytes": _DRAM,
            "--data-directory": str(folder / "data"),
            "--nvme-bytes": str(regions * _REGION_BYTES),
        }
        words = [word for option in options.items() for word in option]
        local_node.READY_SECONDS = _READY_SECONDS
        with mock.patch.dict(os.environ, self._environment):
            self._node = local_node.LocalNode(*words, program=str(program))

    @property
    def endpoint(self) -> str:
        return self._node.endpoint

    def metric(self, selector: str) -> float:
        return scrape(self._node.metrics_port).total(f"terrace_storage_{selector}")

    def wait_for_writes(self) -> None:
        before = None
        while before != (now := self.metric("demotions_total")):
            before = now
            time.sleep(_SETTLE_SECONDS)

    def stop(self) -> None:
        if self._node.stop() != 0:
            raise bench_report.Unmeasurable(f"the node's stop failed: {self._node.log_tail()}")

    def kill(self) -> None:
        self._node.kill()

    def start(self) -> None:
        """After stop() or kill(). longest_turn_ms() begins again."""
        self._turn_times.write_bytes(bytes(_TURN_TIMES.size))
        with mock.patch.dict(os.environ, self._environment):
            self._node.start()

    def cpu_seconds(self) -> float:
        """Of all threads, since the start."""
        fields = self._process_file("stat").rpartition(")")[2].split()
        user_ticks, system_ticks = map(int, fields[11:13])
        return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")

    def memory_mib(self) -> float:
        """Anonymous memory, so without the DRAM tier."""
        (kib,) = re.findall(r"RssAnon:\s*(\d+)", self._process_file("status"))
        return int(kib) / 1024

    def _process_file(self, name: str) -> str:
        return pathlib.Path(f"/proc/{self._node.process.pid}/{name}").read_text()

    def longest_turn_ms(self) -> float:
        """In CPU time, since the start."""
        turns, longest_ns = _TURN_TIMES.unpack(self._turn_times.read_bytes())
        if turns == 0:
            raise bench_report.Unmeasurable("the node's loop does not use io_uring")
        return float(longest_ns / 1e6)
