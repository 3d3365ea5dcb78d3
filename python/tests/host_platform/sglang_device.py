"""Lets SGLang's engine and HiCache run on a CPU without sgl_kernel. Import it before sglang. It
replaces streams, and the copies between the device and MHA host pools."""

import importlib.machinery
import multiprocessing
import os
import pkgutil
import sys
import types

import torch

from host_platform import nothing

_MODELS = ("llama", "llama_eagle", "gemma3_causal", "deepseek_v2", "lfm2", "qwen3_next")


class _Absent(types.ModuleType):
    """Any name can be imported from it. A call raises."""

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)

        def call(*_, **__):
            raise NotImplementedError(f"{self.__name__}.{name}")

        return call


class _KernelFinder:
    exec_module = nothing

    def find_spec(self, name, *_):
        absent = name.split(".")[0] == "sgl_kernel" and not name.endswith("scalar_type")
        return importlib.machinery.ModuleSpec(name, self, is_package=True) if absent else None

    def create_module(self, spec):
        return _Absent(spec.name)


class _Done:
    """A stream or an event of a device that does everything at once."""

    __init__ = __enter__ = __exit__ = nothing
    record = wait = synchronize = wait_event = wait_stream = nothing

    def query(self, *_):
        return True

    elapsed_time = query


def _rows(pool, layer, rows):
    return {
        "layer_first": (layer, rows),
        "page_first": (rows, layer),
        "page_first_direct": (rows // pool.page_size, layer, rows % pool.page_size),
    }[pool.layout]


def _pairs(pool, device_pool):
    """K and V: the host's buffer, and the device's of each layer."""
    if hasattr(pool, "device_k_buffers"):  # since 1.0
        return (pool.k_buffer, pool.device_k_buffers), (pool.v_buffer, pool.device_v_buffers)
    return (pool.k_buffer, device_pool.k_buffer), (pool.v_buffer, device_pool.v_buffer)


def _load(pool, device_pool, host_indices, device_indices, layer_id, *_, **__):
    for host, device in _pairs(pool, device_pool):
        if 0 <= layer_id < len(device):
            device[layer_id][device_indices] = host[_rows(pool, layer_id, host_indices)]


def _back_up(pool, device_pool, host_indices, device_indices, *_, **__):
    for host, device in _pairs(pool, device_pool):
        for layer, each in enumerate(device):
            host[_rows(pool, layer, host_indices)] = each[device_indices]


sys.meta_path.append(_KernelFinder())
sys.modules["vllm"] = None  # SGLang would borrow its kernels
torch.cpu.Event = torch.cpu.Stream = torch.cpu.current_stream = torch.cpu.stream = _Done
torch.Tensor.record_stream = nothing
torch.Tensor.pin_memory = torch.Tensor.clone
multiprocessing.set_start_method("fork", force=True)  # so that the scheduler inherits all this
multiprocessing.set_start_method = nothing

from sglang.srt import models  # noqa: E402
from sglang.srt.distributed import bootstrap, parallel_state  # noqa: E402
from sglang.srt.distributed.device_communicators import pynccl  # noqa: E402
from sglang.srt.layers.rotary_embedding import factory  # noqa: E402
from sglang.srt.mem_cache.pool_host import base, common, mha  # noqa: E402

# After the imports, because SGLang 0.5 registers each operator that seems to exist.
torch.ops.sgl_kernel = _Absent("torch.ops.sgl_kernel")
bootstrap._bind_threads_if_cpu = nothing  # else each rank needs a NUMA node
pynccl.PyNcclCommunicator = parallel_state.is_shm_available = nothing  # the ranks use Gloo
factory.get_rope_cpu = lambda *given: factory.get_rope(*given[:8])  # as on a GPU
base.HICACHE_HOST_MEMORY_RESERVE_BYTES = 0  # else it starts only with 10 GiB of free memory
mha.MHATokenToKVPoolHost.load_to_device_per_layer = _load
mha.MHATokenToKVPoolHost.backup_from_device_all_layer = _back_up
common.ALLOC_MEMORY_FUNCS["cpu"] = lambda dims, dtype, *_, **__: torch.zeros(dims, dtype=dtype)
_others = (each.name for each in pkgutil.iter_modules(models.__path__) if each.name not in _MODELS)
os.environ.setdefault("SGLANG_DISABLED_MODEL_ARCHS", ",".join(_others))  # saves 7 s at each start
