"""vLLM's own CUDA platform, told which GPU it has. Import it before anything else of vLLM."""

import ctypes
import glob
import os
import types

import torch

from cuda_layouts import kernel_packages

CAPABILITIES = {"H100": (9, 0), "B200": (10, 0)}
_gpu = types.SimpleNamespace(
    name="NVIDIA H100", major=9, minor=0, multi_processor_count=132, total_memory=80 << 30,
    shared_memory_per_block_optin=227 << 10,
)  # fmt: skip

os.environ.update(
    HF_HUB_OFFLINE="1",
    FLASHINFER_NO_DOWNLOAD="1",
    FLASHINFER_CUDA_ARCH_LIST="9.0a 10.0a",
    PYTORCH_NVML_BASED_CUDA_CHECK="1",  # after any call of the driver, vLLM would not fork
)
# vLLM's libraries link against the driver. The CUDA toolkit's stub lets them load.
_drivers = [*glob.glob("/usr/local/cuda/lib*/stubs/libcuda.so"), "libcuda.so.1"]
ctypes.CDLL(_drivers[0], ctypes.RTLD_GLOBAL)
kernel_packages.install()

import vllm.platforms  # noqa: E402
from vllm.platforms.cuda import CudaPlatformBase  # noqa: E402
from vllm.platforms.interface import DeviceCapability, Platform  # noqa: E402


def _answers(value):
    return classmethod(lambda *_, **__: value)


class DescribedPlatform(CudaPlatformBase):
    device_type, dist_backend = "cpu", "gloo"

    get_device_total_memory = _answers(_gpu.total_memory)
    num_compute_units = _answers(_gpu.multi_processor_count)
    device_count = _answers(8)
    is_pin_memory_available = is_confidential_compute = _answers(False)
    set_device = manual_seed_all = _answers(None)
    get_device_communicator_cls = Platform.get_device_communicator_cls

    @classmethod
    def get_device_capability(cls, *_, **__):
        return DeviceCapability(*torch.cuda.get_device_capability())

    @classmethod
    def get_device_name(cls, *_, **__):
        return _gpu.name


vllm.platforms.current_platform = DescribedPlatform()
torch.cuda.get_device_capability = lambda *_: (_gpu.major, _gpu.minor)
torch.cuda.get_device_properties = lambda *_: _gpu
torch.cuda.current_device = torch.accelerator.current_device_index = lambda: 0


def choose(gpu):
    """Before the first engine of a process, because vLLM remembers what it has asked."""
    from vllm.utils import flashinfer

    _gpu.name, (_gpu.major, _gpu.minor) = f"NVIDIA {gpu}", CAPABILITIES[gpu]
    # vLLM would ask NVIDIA's server whether it can download kernels.
    flashinfer.has_nvidia_artifactory = flashinfer.has_flashinfer_cubin = lambda: True


class OnHost(torch.overrides.TorchFunctionMode):
    """Puts into host memory what vLLM allocates on the GPU."""

    def __torch_function__(self, function, kinds, given=(), named=None):
        named = dict(named or {})
        if str(named.get("device")).startswith(("cuda", "0")):
            named["device"] = "cpu"
        named.pop("pin_memory", None)
        if function is torch.zeros and named.get("dtype") is torch.uint8:
            function = torch.empty  # large workspaces that only kernels would read
        return function(*given, **named)
