"""A worker of vLLM: its models, its layers and its ranks. All calls run on its thread."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import torch

from terrace.engines.core.callers import find_in_callers
from terrace.engines.core.features import CACHE, Features, Refusal
from terrace.engines.vllm.internals import groups, heads, needs
from terrace.engines.vllm.internals.latents import latents_of
from terrace.engines.vllm.internals.ranks import Ranks

_CPU_RUNNERS = "vllm.v1.worker.cpu"


@dataclass(frozen=True)
class Group:
    """A KV cache group that a prefix can fill."""

    number: int
    layers: list[str]
    block_tokens: int
    replicated: bool  # all tensor-parallel ranks have the same KV
    may_be_full: bool
    position: heads.Position


class Layer:
    """An attention layer with K and V, or with the latent of MLA, as latents.py divides it."""

    def __init__(self, module: Any) -> None:
        self.module = module
        self.latent = hasattr(module, "kv_lora_rank")
        self.heads: int = 1 if self.latent else module.num_kv_heads
        self.head_size: int = module.head_size
        self.is_e4m3 = getattr(module, "kv_cache_dtype", "") in ("fp8", "fp8_e4m3")

    @property
    def cache(self) -> torch.Tensor:
        return self.module.kv_cache

    @property
    def value_type(self) -> torch.dtype | None:
        """Of all bytes of its cache. None: they are packed, or have scales among them."""
        kind = getattr(self.module, "kv_cache_dtype", "")
        if self.is_e4m3 or kind == "fp8_e5m2":
            return torch.float8_e4m3fn if self.is_e4m3 else torch.float8_e5m2
        plain = self.cache.is_floating_point() and self.cache.itemsize > 1
        return self.cache.dtype if plain else None

    @property
    def scales(self) -> tuple[float, float]:
        """A cache of 8 bits holds K and V divided by these."""
        if self.cache.itemsize > 1:
            return 1.0, 1.0
        of_k = self.module._k_scale_float
        return of_k, of_k if self.latent else self.module._v_scale_float

    def write(self, k: torch.Tensor, v: torch.Tensor, slots: torch.Tensor) -> None:
        """Through the attention backend, which knows the order of the bytes in a block."""
        module = self.module
        update = module.impl.do_kv_cache_update
        if self.latent:
            compressed, key = latents_of(k, v).tensor_split([module.kv_lora_rank], -1)
            update(compressed[:, 0], key, self.cache, slots, module.kv_cache_dtype, module._k_scale)
        else:
            update(module, k, v, self.cache, slots)


class Worker:
    """What the connector's part in a worker knows of its engine."""

    def __init__(self, config: Any, caches: Any, features: Features) -> None:
        """Call it while vLLM registers its KV cache. Turns off the features that the engine cannot
        have. Raises Refusal if that is the cache."""
        worker = find_in_callers("self", "model_runner", "get_model")
        if worker is None:
            raise Refusal("the connector cannot find the model in this release of vLLM")
        self._adapters = getattr(worker.model_runner, "lora_manager", None)
        needs.probe(features, config=config, caches=caches, adapters=self._adapters)
        if why := features.why_off(CACHE):
            raise Refusal(why)
        if config.lora_config is not None and self._adapters is None:
            features.turn_off("this release of vLLM has no lora_manager", needs.ADAPTERS)
        if needs.ADAPTERS not in features:
            self._adapters = None
        if type(worker.model_runner).__module__.startswith(_CPU_RUNNERS):
            why = "vLLM's runner for CPUs overwrites evicted blocks before it calls the connector"
            features.turn_off(why, needs.CLAIMS, chosen=True)
        self._watches_weights = needs.GIVEN_WEIGHTS in features
        from vllm.distributed import parallel_state

        self.config, self.caches = config, caches  # for the other files of this package
        self.ranks = Ranks()
        self.runner = worker.model_runner
        context = parallel_state.get_pcp_group().rank_in_group
        self._prefill_ranks: int = parallel_state.get_pcp_group().world_size
        # Its pipeline stage, and its rank in that stage.
        self.place: tuple[int, int] = (
            parallel_state.get_pp_group().rank_in_group,
            context * self.ranks.count + self.ranks.own,
        )
        self.blocks: int = caches.num_blocks
        self.step_tokens: int = config.scheduler_config.max_num_batched_tokens
        self.steps_in_flight: int = config.max_concurrent_batches
        self.groups = [
            Group(
                i,
                list(g.layer_names),
                groups.block_tokens_of(g, config),
                groups.is_replicated(g),
                groups.may_be_full(g),
                heads.Position(
                    self.place[1],
                    self._prefill_ranks * self.ranks.count,
                    groups.context_ranks_of(g, config),
                ),
            )
            for i, g in enumerate(caches.kv_cache_groups)
            if i in caches.prefix_cacheable_group_ids
        ]
        draft = worker.get_draft_model() if hasattr(worker, "get_draft_model") else None
        self.models = [model for model in (worker.get_model(), draft) if model is not None]
        # A part of the names of the parameters that vLLM moves between ranks while it runs.
        self.moving = "experts" if getattr(config.parallel_config, "enable_eplb", False) else ""
        self._modules = config.compilation_config.static_forward_context

    def layer(self, name: str) -> Layer | None:
        """None: it holds something else, such as a state or the keys of an indexer."""
        module = self._modules.get(name)
        return Layer(module) if hasattr(module, "impl") and hasattr(module, "head_size") else None

    def head_views(
        self, group: Group, tensors: Mapping[str, Any]
    ) -> tuple[dict[str, list[heads.HeadView]], str]:
        """By layer of this rank, and why they cannot be divided; empty: they can."""
        theirs = self.caches.kv_cache_groups[group.number]
        specs = {name: groups.spec_of(theirs, name) for name in group.layers if name in tensors}
        replicated = heads.kv_heads_by_layer(self.models, self.ranks.count)
        most = {n: groups.shards_max_of(spec) for n, spec in specs.items()}
        for name, spec in specs.items():
            if getattr(spec, "num_kv_heads", 0) == 1:
                most[name] = most[name] or replicated.get(self._modules.get(name))
        if self._prefill_ranks > 1:
            most, why = dict.fromkeys(specs), "the engine has prefill context parallelism"
        else:
            try:
                return {n: heads.head_views(specs[n], tensors[n], most[n]) for n in specs}, ""
            except Exception as error:
                why = Refusal.text_of(error)
        return {n: heads.whole_views(tensors[n], most[n]) for n in specs}, why

    def backends(self) -> dict[str, str]:
        """By layer. They order the bytes of a cache differently under the same shape."""
        return {
            name: module.get_attn_backend().__name__
            for name, module in self._modules.items()
            if hasattr(module, "get_attn_backend")
        }

    def own_model_state(self) -> str:
        """The class by which vLLM gives the model further inputs. Empty: it is the default one."""
        if getattr(self.config, "use_v2_model_runner", True):
            kind = type(getattr(self.runner, "model_state", None))
        elif hasattr(self.models[0], "get_model_state_cls"):
            kind = self.models[0].get_model_state_cls()
        else:
            return ""
        is_default = kind.__name__ == "DefaultModelState" and kind.__module__.startswith("vllm.")
        return "" if is_default else kind.__name__

    def draft_layers(self) -> set[str]:
        """They run after vLLM has taken the results of a step's loads."""
        drafts = {module for model in self.models[1:] for module in model.modules()}
        return {name for name, module in self._modules.items() if module in drafts}

    def watch_given_weights(self, note: Callable[[str, torch.Tensor], None]) -> None:
        """Calls note(name, tensor) for all that a model is given from now on."""

        def load(number: int, method: Any, weights: Iterable[Any], *more: Any, **named: Any) -> Any:
            def noted() -> Iterator[Any]:
                for item in weights:
                    note(f"{number} {item[0]}", item[1])
                    yield item

            return method(noted(), *more, **named)

        for number, model in enumerate(self.models if self._watches_weights else ()):
            _wrap(model, "load_weights", functools.partial(load, number))

    def adapters(self) -> set[int]:
        """The numbers of the LoRA adapters that the worker holds."""
        return set(self._adapters.list_adapters()) if self._adapters is not None else set()

    def watch_adapters(self, around: Callable[[int, str, Callable[[], Any]], Any]) -> None:
        """Each read of an adapter's files calls around(number, path, read)."""

        def load(method: Any, request: Any, *more: Any, **named: Any) -> Any:
            read = functools.partial(method, request, *more, **named)
            return around(request.lora_int_id, request.lora_path, read)

        _wrap(self._adapters, "_load_adapter", load)


def replays_full_graph() -> bool:
    """Before the model's pass: whether that is a full CUDA graph, whose layers call no hooks."""
    from vllm import forward_context

    if not forward_context.is_forward_context_available():  # model runner V2
        return True
    return bool(forward_context.get_forward_context().cudagraph_runtime_mode.name == "FULL")


def _wrap(owner: Any, name: str, around: Callable[..., Any]) -> None:
    """Calls of the method go to around(method, ...)."""
    if (method := getattr(owner, name, None)) is not None:
        setattr(owner, name, functools.wraps(method)(functools.partial(around, method)))
