"""Runs the official wheels of vLLM and SGLang on CPU tensors, with the code that they run on a GPU.

tools/engine-environment makes Python import this package at its start, and registers
vllm_platform() as a plug-in of vLLM. docs/limits.md says what is real and what is replaced.
"""

import gc
import os
import sys

gc.set_threshold(20_000)  # an engine has millions of objects, which each full collection visits
sys.dont_write_bytecode = False  # else each start compiles the engine again
os.environ.update(
    OMP_NUM_THREADS="1",
    TRITON_INTERPRET="1",
    CUDA_VISIBLE_DEVICES="",
    TORCHDYNAMO_DISABLE="1",
    GLOO_SOCKET_IFNAME="lo",
    SGLANG_HOST_IP="127.0.0.1",
    SGLANG_USE_CPU_ENGINE="1",
)


def vllm_platform():
    return "host_platform.vllm_device.HostPlatform"


def nothing(*_, **__):
    pass
