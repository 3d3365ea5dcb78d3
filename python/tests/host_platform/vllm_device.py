"""vLLM's platform: the defaults of CUDA, with the Triton backend in host memory."""

from vllm.platforms.interface import Platform, PlatformEnum


def _answers(value):
    return classmethod(lambda *_, **__: value)


class HostPlatform(Platform):
    _enum = PlatformEnum.OOT
    device_name = device_type = "cpu"
    dist_backend = "gloo"
    simple_compile_backend = "eager"

    import_kernels = set_device = manual_seed_all = check_if_supports_dtype = _answers(None)
    check_runner_kv_caches_multi_layer = _answers(None)
    is_sleep_mode_available = support_hybrid_kv_cache = opaque_attention_op = _answers(True)
    is_pin_memory_available = _answers(False)
    get_compile_backend = _answers("inductor")
    get_device_name = _answers("host")
    get_device_total_memory = _answers(16 << 30)
    get_current_memory_usage = _answers(0)
    discover_numa_topology = _answers(())  # NIXL's connector would pin the process to one core
    num_compute_units = _answers(1)
    get_punica_wrapper = _answers("vllm.lora.punica_wrapper.punica_cpu.PunicaWrapperCPU")

    @classmethod
    def get_attn_backend_cls(cls, selected_backend, attn_selector_config, *_, **__):
        if attn_selector_config.use_mla:
            from host_platform import vllm_kernels

            vllm_kernels.install_mla()
            return "vllm.v1.attention.backends.mla.triton_mla.TritonMLABackend"
        return "vllm.v1.attention.backends.triton_attn.TritonAttentionBackend"

    @classmethod
    def check_and_update_config(cls, config):
        config.parallel_config.worker_cls = "host_platform.vllm_worker.HostWorker"
        cache = config.cache_config
        if getattr(cache, "enable_extensible_kv_cache", False) is None:
            sized = cache.kv_cache_memory_bytes or cache.num_gpu_blocks_override
            cache.enable_extensible_kv_cache = not sized
        cache._extensible_kv_cache_resolved = True
