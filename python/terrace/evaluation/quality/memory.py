"""The memory that this process has allocated, for measurements."""

from __future__ import annotations

import ctypes
import gc


class _Heap(ctypes.Structure):
    """struct mallinfo2 of glibc."""

    _fields_ = [
        (name, ctypes.c_size_t)
        for name in (
            "arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks",
            "fordblks", "keepcost",
        )
    ]  # fmt: skip


_mallinfo = ctypes.CDLL(None).mallinfo2
_mallinfo.restype = _Heap


def heap_bytes(collect: bool = True) -> int:
    """Of all threads and libraries, tensors on the CPU included. `collect`: the garbage first."""
    if collect:
        gc.collect()
    heap = _mallinfo()
    return int(heap.uordblks + heap.hblkhd)
