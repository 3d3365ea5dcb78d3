"""Lets vLLM's own offloading worker copy in host memory. Since vLLM 0.36."""

import ctypes
import types

import numpy as np
from vllm.v1.kv_offload.cpu.engines.base import CopyBatch
from vllm.v1.kv_offload.cpu.platforms import base, factory

from host_platform import nothing


def _copy(batch, count):
    for i in range(count):
        ctypes.memmove(int(batch.dst_ptrs[i]), int(batch.src_ptrs[i]), int(batch.sizes[i]))


class HostRuntime(base.DeviceRuntime):
    capabilities = base.RuntimeCapabilities(cpu_offload=True, shared_region=True)

    def create_copy_engine(self, *, device_to_cpu, **_):
        unneeded = ("wait_for_compute", "make_compute_wait", "wait_for", "synchronize")
        stream = dict.fromkeys((*unneeded, "elapsed_seconds"), nothing)
        types_of_batch = (np.uint64, np.uint64, np.int64)
        return types.SimpleNamespace(
            device_to_cpu=device_to_cpu,
            new_stream=lambda: types.SimpleNamespace(submit=_copy, done=lambda: True, **stream),
            new_batch=lambda count: CopyBatch(*(np.empty(count, each) for each in types_of_batch)),
            close=nothing,
        )


def install():
    factory.DeviceRuntimeFactory.get_runtime = lambda _: HostRuntime()
