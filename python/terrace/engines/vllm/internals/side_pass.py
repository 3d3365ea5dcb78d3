"""Runs vLLM's own model on chosen positions of one request, outside of vLLM's batch.

Token ids, block tables and rows are int64 tensors on the CPU. A pass only enqueues work on the
engine's stream, and never waits for the device. The model runs uncompiled, so all calls belong
inside SidePass.guarded().
"""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch

from terrace.engines.core.documents.memory import KvShape
from terrace.engines.core.documents.repair import Seen, Watcher
from terrace.engines.core.features import Refusal
from terrace.engines.vllm.internals import groups
from terrace.engines.vllm.internals.attention import attentions_of, before_forward, replaced_forward
from terrace.engines.vllm.internals.latents import LatentAttention, latent_refusals
from terrace.engines.vllm.internals.model_tensors import ModelTensors
from terrace.engines.vllm.internals.ranks import has_known_collectives
from terrace.engines.vllm.internals.worker import Layer, Worker

# For each run of several rows, MLA expands all earlier latents to K and V. A single row attends to
# the latents themselves, with about three times the arithmetic. In DeepSeek V3, both ways cost the
# same at 170 rows.
_LATENT_RUN_ROWS_MIN = 128


class _Enough(Exception):
    """Ends a pass whose later layers are not needed."""


def engine_refusal(worker: Worker) -> str:
    """Why this engine gets no side pass, whatever the self-check would say. Empty: it may."""
    config = worker.config
    parallel, model = config.parallel_config, config.model_config
    layers = [worker.layer(name) for group in worker.groups for name in group.layers]
    experts = getattr(model, "is_moe", True)
    state = worker.own_model_state()
    kind = type(worker.models[0])
    lacks_votes = worker.ranks.count > 1 and not has_known_collectives(kind)
    context = getattr(parallel, "prefill_context_parallel_size", 1)
    unsupported = {
        "pooling": model.runner_type != "generate",
        "LoRA with experts": config.lora_config is not None and experts,
        "speculative decoding": config.speculative_config is not None,
        "pipeline parallelism": parallel.pipeline_parallel_size > 1,
        "context parallelism": context * parallel.decode_context_parallel_size > 1,
        "data-parallel experts": parallel.data_parallel_size > 1 and experts,
        "several KV cache groups": len(worker.caches.kv_cache_groups) > 1,
        "layers without K and V": None in layers,
        "this --kv-cache-dtype": any(each and each.value_type is None for each in layers),
        f"models that get further inputs, as from {state}": bool(state),
        f"{kind.__name__} with tensor parallelism": lacks_votes,
    }
    of_latents = (latent_refusals(each.module) for each in layers if each and each.latent)
    return next(filter(None, map(_first_unsupported, [unsupported, *of_latents])), "")


def prefix_refusal(worker: Worker) -> str:
    """Why it gets none for prefixes. A side pass takes only text and no adapter, and only the reuse
    of documents leaves out other requests."""
    config = worker.config
    unsupported = {
        "LoRA": config.lora_config is not None,
        "models for images or sound": config.model_config.is_multimodal_model,
        "MLA": config.model_config.use_mla,
    }
    return _first_unsupported(unsupported)


def _first_unsupported(unsupported: dict[str, bool]) -> str:
    return next(
        (f"extra forward passes do not support {what}" for what, has in unsupported.items() if has),
        "",
    )


def tokenizer_of(config: Any) -> Any:
    """None: the engine runs without one."""
    from vllm.tokenizers import cached_tokenizer_from_config

    return cached_tokenizer_from_config(config.model_config)


class SidePass:
    def __init__(self, worker: Worker) -> None:
        """After engine_refusal(). Raises Refusal, or anything if vLLM has other internals."""
        config = worker.config
        self._ranks, self.tensors = worker.ranks, ModelTensors(worker.models[0])
        self._config, self._model = config, worker.models[0]
        self.names, self.block_tokens = worker.groups[0].layers, worker.groups[0].block_tokens
        self._layers: list[Layer] = list(filter(None, map(worker.layer, self.names)))
        first, limits = self._layers[0], config.scheduler_config
        if any(layer.cache.shape[0] != worker.blocks for layer in self._layers):
            raise Refusal("the attention kernel divides the blocks; choose a smaller --block-size")
        self.device: torch.device = first.cache.device
        self.tokens_max: int = limits.max_num_batched_tokens
        self.runs_max: int = limits.max_num_seqs
        self.positions_max: int = config.model_config.max_model_len
        self.width: int = config.model_config.get_hidden_size()  # of a layer's input
        dtype = config.model_config.dtype
        self.has_latents = first.latent
        head_size = first.head_size // 2 if first.latent else first.head_size
        self.shape = KvShape(len(self._layers), first.heads, head_size, dtype)
        self.value_type: torch.dtype = first.value_type or dtype  # of the cache
        self._adapted = _layers_with_adapters(self._model) if config.lora_config else []
        self._builders = list(_builders_of(worker, self.device))
        _share_workspaces(worker.runner, [builder for _, builder in self._builders])
        modules = [each.module for each in self._layers]
        empty = torch.empty(0, dtype=dtype, device=self.device)
        self._around = attentions_of(self._model, modules, empty, self.positions_max)
        if first.latent:
            pairs = zip(self._around, modules, strict=True)
            self._around = [LatentAttention(around.module, layer) for around, layer in pairs]

    @contextlib.contextmanager
    def guarded(self) -> Iterator[None]:
        """Afterwards the model has its tensors as before, and no rank is inside a pass. Raises
        Stopped on all ranks if one raises, or has had to put a tensor back."""
        with self._ranks.together(), torch.inference_mode():
            try:
                yield
            finally:
                self.tensors.restore()

    def on_device(self, values: torch.Tensor) -> torch.Tensor:
        """A copy from memory that is not pinned would wait for the stream."""
        if self.device.type == "cpu":
            return values
        return values.pin_memory().to(self.device, non_blocking=True)

    def slots(self, table: torch.Tensor, rows: torch.Tensor) -> torch.Tensor:
        """Where the KV of these positions is in the cache, on the device."""
        size = self.block_tokens
        return self.on_device(table[rows // size] * size + rows % size)

    def run_numbers(self, rows: torch.Tensor) -> torch.Tensor:
        """For each of the ascending `rows`, the number of its run in a pass. A pass of only the
        first rows never has more runs than they have here."""
        numbers = (rows.diff(prepend=rows[:1]) > 1).cumsum(0)
        if not self.has_latents:
            return numbers
        is_short = numbers.bincount()[numbers] < _LATENT_RUN_ROWS_MIN
        is_first = numbers.diff(prepend=numbers[:1] - 1) > 0
        return (is_first | (is_short & (numbers < numbers[-1]))).cumsum(0) - 1

    def run(
        self,
        tokens: torch.Tensor,
        table: torch.Tensor,
        rows: torch.Tensor,
        watch: Watcher | None = None,
        last_layer: int | None = None,
    ) -> None:
        """Computes the KV of the ascending `rows` into the blocks `table`. They must fit tokens_max
        and runs_max. With `last_layer`, the pass ends when `watch` has seen that layer, whose KV it
        does not write."""
        last = len(self._layers) - 1 if last_layer is None else last_layer

        def before_attention(seen: Seen, slots: torch.Tensor) -> None:
            if watch is not None:
                watch(seen)
            if seen.layer == last:
                if last_layer is None:  # no KV depends on the rest of the last layer
                    self.write(last, seen.k, seen.v, slots)
                raise _Enough

        watched = range(len(self._layers)) if watch is not None else [last]
        with contextlib.suppress(_Enough):
            self._forward(tokens, table, rows, watched, before_attention)

    def outputs(
        self, tokens: torch.Tensor, table: torch.Tensor, rows: torch.Tensor
    ) -> torch.Tensor:
        """As run(), but through the whole model and without hooks. Returns its output by row."""
        hidden, positions = self._forward(tokens, table, rows, [], None)
        return hidden[positions.argsort()].float()

    def _forward(
        self,
        tokens: torch.Tensor,
        table: torch.Tensor,
        rows: torch.Tensor,
        watched: Sequence[int],
        call: Callable[[Seen, torch.Tensor], None] | None,
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Each run of neighbouring rows poses as a request that ends with the run, and all share
        the table. A layer writes all KV before it attends, so the stock causal kernel gives later
        runs the new KV of earlier ones."""
        runs = rows.split(self.run_numbers(rows).bincount().tolist())
        runs = sorted(runs, key=len)  # FlashInfer wants those of one token first
        rows = torch.cat(runs)
        positions, slots = self.on_device(rows), self.slots(table, rows)
        self.tensors.keep()
        metadata: dict[str, Any] = {}
        for names, builder in self._builders:
            metadata |= dict.fromkeys(names, builder.build(0, self._metadata(runs, table, slots)))
        ids = self.on_device(tokens[rows].int())
        with self._context(metadata, slots) as hooks:
            if call is not None:
                self._hook(hooks, watched, positions, lambda seen: call(seen, slots))
            output = self._model(input_ids=ids, positions=positions)
        return output[0] if isinstance(output, tuple) else output, positions

    @contextlib.contextmanager
    def _context(
        self, metadata: dict[str, Any], slots: torch.Tensor
    ) -> Iterator[contextlib.ExitStack]:
        """Of one pass. Compiled code calls no hooks, and knows only some sizes."""
        from vllm.forward_context import set_forward_context

        context = set_forward_context(
            metadata, self._config, num_tokens=len(slots),
            slot_mapping=dict.fromkeys(self.names, slots), skip_compiled=True,
        )  # fmt: skip
        with context, _without_connectors(), contextlib.ExitStack() as hooks:
            for layer in self._adapted:  # they would apply the adapters of vLLM's last batch
                hooks.enter_context(replaced_forward(layer, layer.base_layer.forward))
            yield hooks

    def _metadata(
        self, runs: Sequence[torch.Tensor], table: torch.Tensor, slots: torch.Tensor
    ) -> Any:
        from vllm.v1.attention.backend import CommonAttentionMetadata

        counts = torch.tensor([0, *map(len, runs)])
        starts = counts.cumsum(0).int()
        lengths = torch.tensor([int(run[-1]) + 1 for run in runs], dtype=torch.int32)
        return CommonAttentionMetadata(
            query_start_loc=self.on_device(starts),
            query_start_loc_cpu=starts,
            seq_lens=self.on_device(lengths),
            seq_lens_cpu_upper_bound=lengths,
            num_reqs=len(runs),
            num_actual_tokens=len(slots),
            max_query_len=int(counts.max()),
            max_seq_len=int(lengths.max()),
            block_table_tensor=self.on_device(table.int()).repeat(len(runs), 1),
            slot_mapping=slots,
        )

    def _hook(
        self,
        hooks: contextlib.ExitStack,
        watched: Sequence[int],
        positions: torch.Tensor,
        call: Watcher,
    ) -> None:
        plain: list[torch.Tensor] = []

        def keep(k: torch.Tensor) -> None:
            plain[:] = [k]

        def before_attention(number: int, *arguments: torch.Tensor, **_: Any) -> None:
            layer = self._layers[number]
            head_size = self.shape.head_size if layer.latent else layer.head_size
            plain_k = plain.pop() if plain else None
            inputs = self._around[number].inputs(arguments, plain_k, head_size)
            call(Seen(number, positions, *inputs, layer.module.impl.scale))

        if len(watched) == len(self._layers):
            for around in {id(each.rope): each for each in self._around}.values():
                hooks.enter_context(around.watching_k(keep))
        for number in watched:
            before = functools.partial(before_attention, number)
            hooks.enter_context(before_forward(self._layers[number].module, before))

    def cache(self, layer: int) -> torch.Tensor:
        return self._layers[layer].cache

    def read(self, layer: int, blocks: list[int]) -> torch.Tensor:
        """The values in these blocks, on the CPU. Waits for the device."""
        own = self._layers[layer]
        return torch.stack([own.cache[i].cpu() for i in blocks]).view(own.value_type)

    def scales(self, layer: int) -> tuple[float, float]:
        """The values of K and of V in the cache are divided by these."""
        return self._layers[layer].scales

    def write(self, layer: int, k: torch.Tensor, v: torch.Tensor, slots: torch.Tensor) -> None:
        self._layers[layer].write(k, v, slots)

    def rotated(self, layer: int, k: torch.Tensor, positions: torch.Tensor) -> torch.Tensor:
        """By the layer's own RoPE. Raises Refusal."""
        self.tensors.keep()
        return self._around[layer].rotated(k, positions)

    def rope_table(self, layer: int) -> tuple[torch.Tensor, bool]:
        """The cosines and sines by position, and whether RoPE pairs neighbouring dimensions."""
        self.tensors.keep()
        return self._around[layer].rope_table()

    # Layer inputs: what the attention module of a layer multiplies to get Q, K and V.

    @contextlib.contextmanager
    def watching_inputs(self, call: Callable[[int, torch.Tensor], None]) -> Iterator[None]:
        """Calls call(layer, inputs) in each pass that runs without compiled code."""

        def before(layer: int, *_: Any, **named: Any) -> None:
            call(layer, named["hidden_states"].flatten(0, -2))

        with contextlib.ExitStack() as hooks:
            for layer, around in enumerate(self._around):
                hooks.enter_context(before_forward(around.module, functools.partial(before, layer)))
            yield

    def project(
        self, layer: int, inputs: torch.Tensor, positions: torch.Tensor, slots: torch.Tensor
    ) -> None:
        """Computes K and V of one layer from its inputs, into the cache."""

        def store(seen: Seen) -> None:
            self.write(layer, seen.k, seen.v, slots)
            raise _Enough

        self.tensors.keep()
        with contextlib.suppress(_Enough), contextlib.ExitStack() as hooks:
            self._hook(hooks, [layer], positions, store)
            self._around[layer].project(inputs, positions)

    def slots_of_step(self) -> torch.Tensor | None:
        """Before vLLM runs its batch: the slot of each row, on the CPU. None: unknown."""
        from vllm.forward_context import get_forward_context, is_forward_context_available

        slots = get_forward_context().slot_mapping if is_forward_context_available() else None
        return slots[self.names[0]].cpu() if isinstance(slots, dict) and slots else None

    def run_step_uncompiled(self) -> None:
        """Makes vLLM call hooks in the batch that it is about to run. Call tensors.restore() after
        that batch."""
        from vllm.forward_context import get_forward_context

        self.tensors.keep()
        get_forward_context().skip_compiled = True


def _layers_with_adapters(model: Any) -> list[Any]:
    from vllm.lora.layers import BaseLayerWithLoRA

    return [module for module in model.modules() if isinstance(module, BaseLayerWithLoRA)]


def _builders_of(worker: Worker, device: torch.device) -> Iterator[tuple[list[str], Any]]:
    """For the layers of each kind: their names, and a builder of their metadata. The builders of
    the model runner keep the buffers of the running batch."""
    from vllm.config import set_current_vllm_config

    kinds: dict[tuple[Any, Any], list[str]] = {}
    (group,) = worker.caches.kv_cache_groups
    for name in group.layer_names:
        layer = worker.layer(name)
        assert layer is not None
        builder = layer.module.get_attn_backend().get_builder_cls()
        kinds.setdefault((builder, groups.spec_of(group, name)), []).append(name)
    with set_current_vllm_config(worker.config):
        for (builder, spec), names in kinds.items():
            yield names, builder(spec, names, worker.config, device)


def _share_workspaces(runner: Any, builders: Sequence[Any]) -> None:
    """Each builder would hold a workspace, after vLLM has divided the GPU's memory: 394 MiB or more
    with FlashInfer, and 72 MiB with MLA. One serves all, because they work on one stream."""

    def theirs_with(name: str) -> list[Any]:
        kinds = itertools.chain.from_iterable(runner.attn_groups)
        return [each for kind in kinds for each in kind.metadata_builders if hasattr(each, name)]

    for builder in builders:
        if hasattr(builder, "set_workspace_buffer"):
            theirs = [each._get_workspace_buffer() for each in theirs_with("_get_workspace_buffer")]
            # None: a composite of backends that need none.
            if workspaces := [each for each in theirs if each is not None]:
                builder.set_workspace_buffer(max(workspaces, key=torch.numel))
        if hasattr(builder, "chunked_prefill_workspace"):
            for other in theirs_with("chunked_prefill_workspace")[:1]:
                builder.chunked_prefill_workspace = other.chunked_prefill_workspace


@contextlib.contextmanager
def _without_connectors() -> Iterator[None]:
    """Each layer would call the connectors, which would take the side pass for vLLM's batch."""
    from vllm.distributed.kv_transfer import kv_transfer_state as state

    connector, state._KV_CONNECTOR_AGENT = state._KV_CONNECTOR_AGENT, None
    try:
        yield
    finally:
        state._KV_CONNECTOR_AGENT = connector
