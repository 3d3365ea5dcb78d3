"""vLLM's extensible KV cache, the default on CUDA, over mmap. So memory that is not committed, or
that sleeps, faults as on a GPU."""

import ctypes
import mmap
import types

import torch

from host_platform import nothing

_ANONYMOUS, _FIXED = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, 0x10
_libc = ctypes.CDLL(None)
_libc.mmap.restype = ctypes.c_void_p
_libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long]


def _map(at, size, protection):
    return _libc.mmap(at, size, protection, _ANONYMOUS | (_FIXED if at else 0), -1, 0)


def _tensor(at, size, _device):
    return torch.frombuffer((ctypes.c_char * size).from_address(at), dtype=torch.uint8)


def install():
    from vllm.utils import extensible_tensor

    unneeded = ("ensure_context", "create", "release", "set_access", "free_reserved")
    driver = types.SimpleNamespace(
        dlpack_device_type=1,  # host memory
        granularity=lambda _: mmap.PAGESIZE,
        reserve=lambda size: _map(None, size, 0),
        map=lambda at, size, _: _map(at, size, mmap.PROT_READ | mmap.PROT_WRITE),
        unmap=lambda at, size: _map(at, size, 0),
        uint8_tensor=_tensor,
        **dict.fromkeys(unneeded, nothing),
    )
    extensible_tensor.get_vmm_driver = lambda: driver
    extensible_tensor._MIN_GRANULARITY = mmap.PAGESIZE
    kind = extensible_tensor.ExtensibleTensor
    start = kind.__init__
    kind.__init__ = lambda self, size, device, **more: start(self, size, "cuda:0", **more)
    kind.device = torch.device("cpu")
