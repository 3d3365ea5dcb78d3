"""A worker of vLLM with the real layers, backends and KV cache of a GPU, but without weights."""

import torch
import vllm.v1.worker.cpu.shm  # noqa: F401 (vLLM's own stand-ins for streams and events)
from host_platform import nothing
from vllm.config import set_current_vllm_config
from vllm.distributed import kv_transfer, parallel_state
from vllm.model_executor.layers.attention import mla_attention
from vllm.model_executor.model_loader.utils import initialize_model
from vllm.utils.torch_utils import set_default_torch_dtype
from vllm.v1.worker import cp_utils, workspace
from vllm.v1.worker.gpu import attn_utils
from vllm.v1.worker.gpu.kv_connector import get_kv_connector
from vllm.v1.worker.worker_base import CompilationTimes, WorkerBase

from cuda_layouts.gpus import OnHost
from cuda_layouts.runner import PatternRunner

mla_attention.allocate_shardq_buffers = nothing  # memory that GPUs share, for queries


class PatternWorker(WorkerBase):
    reset_encoder_cache = take_draft_token_ids = get_kv_connector_handshake_metadata = nothing

    def init_device(self):
        parallel, self.device = self.parallel_config, torch.device("cpu")
        parallel_state.init_distributed_environment(
            parallel.world_size, self.rank, self.distributed_init_method, self.local_rank, "gloo"
        )
        parallel_state.ensure_model_parallel_initialized(
            parallel.tensor_parallel_size, 1, 1, parallel.decode_context_parallel_size
        )
        workspace.init_workspace_manager(self.device, 1)

    def load_model(self, **_):
        layers = self.compilation_config.static_forward_context
        self._model, self._draft = self._build(self.vllm_config, self.model_config), None
        of_target = set(layers)
        if drafting := self.speculative_config:
            config = drafting.apply_draft_overrides(self.vllm_config)
            self._draft = self._build(config, drafting.draft_model_config)
        self._draft_layers = layers.keys() - of_target
        for name in self._draft_layers:
            layers[name].is_draft_layer = True

    @staticmethod
    def _build(config, model):
        with (
            OnHost(), torch.device("meta"), set_current_vllm_config(config),
            set_default_torch_dtype(model.dtype),
        ):  # fmt: skip
            return initialize_model(config, model_config=model)

    def get_model(self):
        return self._model

    def get_draft_model(self):
        return self._draft

    def get_supported_tasks(self):
        return ("generate",)

    def get_kv_cache_layer_configs(self):
        with set_current_vllm_config(self.vllm_config):
            return attn_utils.get_kv_cache_layer_configs(self.vllm_config)

    def determine_available_memory(self):
        return self.cache_config.kv_cache_memory_bytes

    def initialize_from_config(self, caches):
        config, drafts = self.vllm_config, self._draft_layers
        self.cache_config.num_gpu_blocks = caches.num_blocks
        self.cache_config.hash_block_size = caches.hash_block_size
        self.cache_config.cache_hit_alignment_tokens = caches.cache_hit_alignment_tokens
        kv_transfer.ensure_kv_transfer_initialized(config, caches)
        with OnHost():
            groups, _, kernel_blocks = attn_utils.init_attn_backend(
                caches, config, self.device, draft_layer_names=drafts
            )
            cp_utils.check_attention_cp_compatibility(config)
            self._groups = [each for some in groups for each in some]
            tensors = attn_utils.init_kv_cache(
                self.compilation_config.static_forward_context, caches, self.device, kernel_blocks,
                config, attn_groups=self._groups,
            )  # fmt: skip
        self.model_runner = PatternRunner(config, caches, tensors, drafts, self.rank)
        self.model_runner.connector = get_kv_connector(config, caches, tensors, None)

    def compile_or_warm_up_model(self):
        return CompilationTimes(language_model=0, encoder=0)

    def execute_model(self, step):
        self._output = self.model_runner.run(step)
        return None if step.total_num_scheduled_tokens else self._output

    def sample_tokens(self, _grammar):
        return self._output

    def shutdown(self):
        kv_transfer.ensure_kv_transfer_shutdown()

    # For the tests, through collective_rpc().

    def backends(self):
        return sorted({each.backend.get_name() for each in self._groups})

    def take_compared(self):
        compared, self.model_runner.compared = self.model_runner.compared, []
        return compared

    def spoil_cache(self):
        for tensor in self.model_runner.tensors.values():
            tensor.view(torch.uint8).fill_(0x44)
