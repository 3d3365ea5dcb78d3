"""vLLM's GPU worker with model runner V2, whose kernels run in Triton's interpreter."""

import contextlib
import os
import types

import torch
import vllm.v1.worker.cpu.shm  # noqa: F401 (vLLM's own stand-ins for streams and events)

from host_platform import interpreter, nothing

for name in (
    "memory_reserved", "memory_allocated", "reset_peak_memory_stats", "current_device_index",
):  # fmt: skip
    setattr(torch.accelerator, name, lambda *_: 0)
torch.accelerator.memory_stats = lambda *_: {}
torch.accelerator.get_memory_info = lambda *_: (8 << 30, 16 << 30)
torch.cuda.get_device_capability = lambda *_: (9, 0)
interpreter.install()

from vllm.v1.worker import gpu_worker  # noqa: E402
from vllm.v1.worker.gpu import model_runner  # noqa: E402

from host_platform import vllm_compiler, vllm_kernels, vllm_memory  # noqa: E402

if hasattr(gpu_worker, "extend_kv_cache"):  # since 0.34
    vllm_memory.install()
if not os.environ.get("TERRACE_TRITON_ATTENTION"):
    vllm_kernels.install()
# vLLM takes the MLA model for one with experts. Its ranks exchange no tokens, since it has none.
model_runner.get_ep_all2all_manager = lambda: types.SimpleNamespace(support_fault_tolerance=False)


class HostWorker(gpu_worker.Worker):
    sleep_mode_backend = types.SimpleNamespace(suspend=nothing, resume=nothing, discard=nothing)
    extensible_kv_cache_unsupported_reason = nothing

    def init_device(self):
        self.device = torch.device("cpu")
        vllm_kernels.install_for(self.model_config)
        if not self.model_config.enforce_eager:
            vllm_compiler.install(self.vllm_config)
        gpu_worker.init_worker_distributed_environment(
            self.vllm_config, self.rank, self.distributed_init_method, self.local_rank, "gloo"
        )
        gpu_worker.set_random_seed(self.model_config.seed)
        if hasattr(self, "_init_workspace_and_model_runner"):  # since 0.32
            self._init_workspace_and_model_runner()
            return
        assert self.use_v2_model_runner
        gpu_worker.init_workspace_manager(self.device, 1)
        self.model_runner = model_runner.GPUModelRunner(self.vllm_config, self.device)

    def determine_available_memory(self):
        """vLLM's profiling pass compiles the model, before the connector is made."""
        if not self.model_config.enforce_eager:
            self.model_runner._dummy_run(self._warm_up_tokens(), skip_attn=True, is_profile=True)
        cache = self.cache_config
        return cache.kv_cache_memory_bytes or int((cache.gpu_memory_utilization or 1) * (64 << 20))

    def compile_or_warm_up_model(self):
        """Only a compiled model gets a warm-up, of one batch. An extensible cache commits three
        quarters of what it has reserved."""
        if not self.model_config.enforce_eager:
            self.model_runner._dummy_run(self._warm_up_tokens(), skip_eplb=True)
        extends = getattr(self.cache_config, "enable_extensible_kv_cache", False)
        blocks = {"num_kv_blocks": self.cache_config.num_gpu_blocks * 3 // 4} if extends else {}
        return gpu_worker.CompilationTimes(language_model=0, encoder=0, **blocks)

    def _warm_up_tokens(self):
        return min(64, self.scheduler_config.max_num_batched_tokens)

    def _maybe_get_memory_pool_context(self, tag):
        return contextlib.nullcontext()
