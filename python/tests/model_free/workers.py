"""A rank: a KV cache, a connector, and vLLM's driver of it. Its model only has weights."""

import copy
import types
from unittest import mock

import torch
from vllm.distributed import parallel_state
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory
from vllm.distributed.kv_transfer.kv_connector.v1 import KVConnectorRole
from vllm.v1.outputs import ModelRunnerOutput
from vllm.v1.worker.gpu import kv_connector as driver
from vllm.v1.worker.utils import allocate_kv_cache


class _Attention(torch.nn.Module):
    impl = None

    def __init__(self, heads, head_size):
        super().__init__()
        self.num_kv_heads, self.head_size = heads, head_size
        for name in ("qkv", "out", "gate_up", "down", "norm_1", "norm_2"):
            self.register_parameter(name, torch.nn.Parameter(torch.ones(256), requires_grad=False))


class Worker:
    """Terrace finds it among its callers, by `model_runner` and get_model()."""

    def __init__(self, config, rank, caches, layers, layers_without_kv=0):
        """`layers`: by name, vLLM's description of each."""
        self.model_runner, self._has_run = types.SimpleNamespace(), False
        own = copy.copy(config)
        own.parallel_config = copy.copy(config.parallel_config)
        own.parallel_config.rank = rank
        specs = {
            name: spec
            for group in caches.kv_cache_groups
            for name, spec in group.kv_cache_specs.items()
        }
        modules = {
            name: _Attention(specs[name].num_kv_heads, specs[name].head_size) for name in layers
        }
        self._model = torch.nn.ModuleList(modules.values())
        self._model.extend(_Attention(0, 0) for _ in range(layers_without_kv))
        config.compilation_config.static_forward_context.update(modules)
        self.tensors = allocate_kv_cache(
            caches, torch.device("cpu"), config.cache_config.get_resolved_kv_cache_layout(),
            allocate=lambda size: torch.empty(size, dtype=torch.int8),
        )  # fmt: skip
        self.connector = KVConnectorFactory.create_connector(own, KVConnectorRole.WORKER, caches)
        alone = types.SimpleNamespace(world_size=1, rank_in_group=0)
        count = config.parallel_config.tensor_parallel_size
        ranks = types.SimpleNamespace(world_size=count, rank_in_group=rank, cpu_group=None)
        with (
            mock.patch.multiple(
                parallel_state, get_tp_group=lambda: ranks, get_pp_group=lambda: alone,
                get_pcp_group=lambda: alone,
            ),
            mock.patch.object(driver, "get_kv_transfer_group", return_value=self.connector),
        ):  # fmt: skip
            self._driver = driver.ActiveKVConnector(own, caches, self.tensors, None)

    def get_model(self):
        return self._model

    def wait_for_layers(self, step):
        """Nothing waits in the other steps, and the first one stands for them."""
        if step.has_sync_kv_loads or not self._has_run:
            self._has_run = True
            for name in self.tensors:
                self.connector.wait_for_layer_load(name)

    def poll(self):
        """vLLM does that between steps, while some transfer is under way."""
        if self._driver.next_poll_time() is not None:
            self._driver.poll()

    def execute(self, step, forward):
        """Calls forward() in place of the model. Returns the output, and None or what vLLM calls
        with it when the device has ended the step."""
        self._driver.handle_preemptions(step)
        if not step.total_num_scheduled_tokens:
            return copy.copy(self._driver.no_forward(step)), None
        self._driver.pre_forward(step)
        self.wait_for_layers(step)
        forward()
        output, taker = ModelRunnerOutput([]), self._driver.transfer_results_taker()
        output.kv_connector_output = self._driver.post_forward(step.finished_req_ids)
        return output, taker


def skip_copies_of_offloading():
    """A GPU would make them, beside the engine's threads."""
    from host_platform import vllm_offloading
    from vllm.v1.kv_offload.cpu.endpoints import local

    vllm_offloading._copy = lambda *_: None
    runtime = vllm_offloading.HostRuntime
    runtime.capabilities = type(runtime.capabilities)(cpu_offload=True)
    vllm_offloading.install()
    local.torch = types.SimpleNamespace(zeros=torch.empty, int8=torch.int8)  # touches no memory
