"""The engine. All ranks run on one thread, in the order of vLLM's async scheduling. Every sampled
token is the same. Pages are tiny, but the numbers of layers, heads and blocks can be real."""

import collections
import copy
import dataclasses
import functools
import itertools
import json
import pathlib
import pickle
import random
import tempfile
import time
import types
from unittest import mock

import numpy as np
import torch
from safetensors.torch import save_file
from vllm import SamplingParams
from vllm.config import KVTransferConfig
from vllm.distributed.kv_transfer.kv_connector.utils import KVOutputAggregator
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.models import registry
from vllm.v1 import kv_cache_interface as specs
from vllm.v1.core import single_type_kv_cache_manager as managers
from vllm.v1.engine import core
from vllm.v1.outputs import ModelRunnerOutput
from vllm.v1.request import Request, RequestStatus

from model_free.workers import Worker

HEADS, SAMPLED_TOKEN = 8, 7
_SCHEDULER_HOOKS = """on_new_request may_load_async get_num_new_matched_tokens
    update_state_after_alloc build_connector_meta update_connector_output take_events
    request_finished_all_groups get_kv_connector_stats has_pending_push_work
    has_pending_block_frees get_external_cache_hit_sources"""
_WORKER_HOOKS = """handle_preemptions bind_connector_metadata start_load_kv wait_for_save
    get_transfer_results get_block_ids_with_load_errors build_connector_worker_meta
    get_kv_connector_stats"""


@dataclasses.dataclass(frozen=True)
class Model:
    windows: tuple  # of each layer, in tokens; None: full attention
    head_bytes: int = 1  # of K or V, for each token
    layers_without_kv: int = 0  # they only have weights

    def token_bytes(self):
        """In a block of one group."""
        return self.windows.count(None) * HEADS * 2 * self.head_bytes


DENSE = Model((None,) * 80)  # as Llama 3 70B
HYBRID = Model((*[1024] * 5, None) * 8)  # as Gemma 3 12B


def terrace(nodes, **options):
    """For the argument `transfer` of Engine."""
    return dict(
        kv_connector="TerraceConnector",
        kv_connector_module_path="terrace.engines.vllm_connector",
        kv_connector_extra_config={"endpoints": [node.endpoint for node in nodes], **options},
    )


def offloading(memory_bytes):
    """The same for vLLM's own offloading, after skip_copies_of_offloading()."""
    extra = {"cpu_bytes_to_use": memory_bytes}
    return dict(kv_connector="OffloadingConnector", kv_connector_extra_config=extra)


@functools.cache
def model_folder():
    """vLLM wants a checkpoint. Engines share KV only if they have the same."""
    folder = tempfile.TemporaryDirectory()
    config = dict(
        architectures=["LlamaForCausalLM"], model_type="llama", vocab_size=1000, hidden_size=512,
        num_hidden_layers=80, num_attention_heads=HEADS, num_key_value_heads=HEADS,
        intermediate_size=64, max_position_embeddings=1 << 21, torch_dtype="bfloat16",
    )  # fmt: skip
    pathlib.Path(folder.name, "config.json").write_text(json.dumps(config))
    save_file({"weight": torch.ones(1)}, f"{folder.name}/model.safetensors")
    time.sleep(0.05)  # Terrace trusts no file that is newer than the engine
    return folder


def config_of(transfer=None, **arguments):
    registry._run_in_subprocess = lambda call: call()
    defaults = dict(
        model=model_folder().name, skip_tokenizer_init=True, enforce_eager=True,
        max_model_len=140_000, max_num_batched_tokens=8192, max_num_seqs=256,
        distributed_executor_backend="mp", async_scheduling=True,
        kv_transfer_config=transfer and KVTransferConfig(kv_role="kv_both", **transfer),
    )  # fmt: skip
    return EngineArgs(**defaults | arguments).create_engine_config()


@dataclasses.dataclass
class PlannedStep:
    output: object  # vLLM's SchedulerOutput
    samples: dict  # by request
    of_workers: list


class Engine:
    """`arguments` are vLLM's. `costs` adds up the connector's CPU seconds, with the pickling of its
    messages: "scheduler", and "worker" for all ranks. "blocked" is the time for which it has made
    the scheduler wait."""

    def __init__(self, model, transfer=None, *, blocks, **arguments):
        self.config = config = config_of(transfer, **arguments)
        self.ranks = config.parallel_config.tensor_parallel_size
        self.block_tokens = config.cache_config.block_size
        self.costs, self.counters = collections.Counter(), collections.Counter()
        self.workers = []
        self._is_stopping = False
        self.caches = self._plan_caches(model, blocks)
        size, hashed = core.resolve_kv_cache_block_sizes(self.caches, config)
        self.scheduler = config.scheduler_config.get_scheduler_cls()(
            config, self.caches, core.StructuredOutputManager(config), size, hashed,
            collect_stats=True,
        )  # fmt: skip
        digest = core.get_hash_fn_by_name(config.cache_config.prefix_caching_hash_algo)
        core.init_none_hash(digest)
        self._hasher = core.get_request_block_hasher(hashed, digest, 0)
        self.connector = self.scheduler.connector
        self.pool = self.scheduler.kv_cache_manager.block_pool
        for name in _SCHEDULER_HOOKS.split() if transfer else ():
            self._time_hook(self.connector, name, "scheduler")
        jumps = getattr(getattr(self.connector, "_scheduler", None), "_jumps", None)
        for name in ("before_step", "limit", "after_step", "end_loads") if jumps else ():
            self._time_hook(jumps, name, "scheduler")
        for worker, name in itertools.product(self.workers, _WORKER_HOOKS.split()):
            self._time_hook(worker.connector, name, "worker")
        self._aggregator = KVOutputAggregator(self.ranks)
        self.in_flight = collections.deque()
        self.steps, self._numbers = 0, itertools.count()
        self.first_step = {}  # by request: in which it first ran
        self.forward = lambda _step, _worker: None  # in place of the model
        self.before_output = lambda _output: None  # sees what the workers' connectors report

    def _plan_caches(self, model, blocks):
        """By vLLM's own planning of groups and layouts."""
        layers = {}
        for number, window in enumerate(model.windows):
            kind = managers.SlidingWindowManager if window else managers.FullAttentionManager
            spec = specs.AttentionSpec(
                block_size=self.block_tokens, num_kv_heads=HEADS // self.ranks,
                head_size=model.head_bytes, dtype=torch.uint8,
            )  # fmt: skip
            rule = specs.ManagerConfig(kind, kind.Params(window) if window else kind.Params())
            layers[f"model.layers.{number}.attention"] = specs.KVCacheLayerConfig(rule, spec)
        executor = mock.Mock()
        executor.get_kv_cache_layer_configs.return_value = [layers] * self.ranks
        executor.get_supported_kv_cache_layouts.return_value = [["LBHNC"]] * self.ranks
        executor.determine_available_memory.return_value = [1 << 36] * self.ranks
        executor.compile_or_warm_up_model.return_value = []
        cache = self.config.cache_config
        cache.num_gpu_blocks_override, cache.enable_extensible_kv_cache = blocks, False
        engine = types.SimpleNamespace(model_executor=executor, collective_rpc=mock.Mock())
        caches = core.EngineCore._initialize_kv_caches(engine, self.config)
        (of_ranks,) = executor.initialize_from_config.call_args.args
        if self.config.kv_transfer_config is not None:
            self.workers = [
                Worker(self.config, *each, layers, model.layers_without_kv)
                for each in enumerate(of_ranks)
            ]
        return caches

    def _timed(self, name, call, *given):
        began = time.thread_time()
        try:
            return call(*given)
        finally:
            self.costs[name] += time.thread_time() - began

    def _time_hook(self, connector, hook, name):
        call = getattr(connector, hook)

        def timed(*given, **named):
            began = time.thread_time()
            result = call(*given, **named)
            self.costs[name] += time.thread_time() - began
            return result

        def timed_with_wait(*given):
            began = time.perf_counter() - time.thread_time()
            result = timed(*given)
            self.costs["blocked"] += max(0, time.perf_counter() - time.thread_time() - began)
            return result

        setattr(connector, hook, timed_with_wait if hook == "get_num_new_matched_tokens" else timed)

    def is_running(self):
        """As vLLM's EngineCoreProc has it, which the connector knows by this and the next name."""
        return not self._is_stopping

    def _handle_shutdown(self):
        self._is_stopping = True

    def begin_stop(self):
        """As after a signal. vLLM steps on while the scheduler has requests."""
        self._handle_shutdown()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for worker in self.workers:
            worker.connector.shutdown()
        self.scheduler.shutdown()

    def request(self, prompt, answer=2, *, after=(), params=None, **more):
        """`prompt`: tokens, or their number. Then its first hashes are `after`, and the others are
        random: vLLM's front end brings the hashes, so their cost is in no figure."""
        extra = params and {"kv_transfer_params": params}
        how = SamplingParams(max_tokens=answer, ignore_eos=True, temperature=0, extra_args=extra)
        if isinstance(prompt, int):
            count = prompt // self.block_tokens
            new = (random.randbytes(32) for _ in range(count - len(after)))
            prompt, more["block_hashes"] = np.ones(prompt, np.int32), [*after[:count], *new]
        name = f"request-{next(self._numbers)}"
        return Request(name, prompt, how, None, block_hasher=self._hasher, **more)

    def add(self, request):
        self.scheduler.add_request(request)
        return request

    def abort(self, request):
        self.scheduler.finish_requests(request.request_id, RequestStatus.FINISHED_ABORTED)

    def begin_step(self):
        """The scheduler plans a step, and the workers enqueue it."""
        output, requests = self.scheduler.schedule(), self.scheduler.requests
        self.steps += 1
        samples = {}
        for name in output.num_scheduled_tokens:
            self.first_step.setdefault(name, self.steps)
            samples[name] = [] if requests[name].is_prefill_chunk else [SAMPLED_TOKEN]
        step = PlannedStep(output, samples, [])
        if self.workers:
            sent = self._timed("scheduler", pickle.dumps, output.kv_connector_metadata, 5)
            self.costs["bytes"] += len(sent)
        for worker in self.workers:
            own = copy.copy(output)
            own.kv_connector_metadata = self._timed("worker", pickle.loads, sent)
            step.of_workers.append(
                worker.execute(own, functools.partial(self.forward, own, worker))
            )
        self.in_flight.append(step)
        return step

    def end_step(self):
        """The device has ended the oldest step. Returns the requests that got a token."""
        step, received = self.in_flight.popleft(), []
        result = ModelRunnerOutput(
            list(step.samples), sampled_token_ids=list(step.samples.values())
        )
        for output, taker in step.of_workers:
            if taker is not None:
                taker(output)
            sent = self._timed("worker", pickle.dumps, output.kv_connector_output, 5)
            received.append(copy.copy(result))
            received[-1].kv_connector_output = self._timed("scheduler", pickle.loads, sent)
        if received:
            result = received[0]
            if self.ranks > 1:
                result = self._timed("scheduler", self._aggregator.aggregate, received)
            self.before_output(result)
        answered = []
        for outputs in self.scheduler.update_from_output(step.output, result).values():
            answered += [each.request_id for each in outputs.outputs if each.new_token_ids]
            counts = outputs.scheduler_stats and outputs.scheduler_stats.kv_connector_stats
            self.counters.update(
                {k: v for k, v in (counts or {}).items() if type(v) in (int, float)}
            )
        return answered

    def step(self, meanwhile=lambda: None):
        """Plans a step, and ends the one before after meanwhile(). Returns the costs since the last
        step."""
        self.begin_step()
        meanwhile()
        if len(self.in_flight) == 2:
            self.end_step()
        return self.take_costs()

    def take_costs(self):
        """With "worker" for one rank."""
        costs = self.costs.copy()
        self.costs.clear()
        costs["worker"] /= self.ranks
        return costs

    def blocks_in_use(self):
        return len(self.pool.blocks) - 1 - self.pool.get_num_free_blocks()

    def forget(self):
        """Empties vLLM's own prefix cache. A reset would make the workers read their weights."""
        self.pool.evict_blocks(
            {b.block_id for b in self.pool.blocks if b.block_hash and not b.ref_cnt}
        )
