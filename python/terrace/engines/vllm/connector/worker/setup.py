"""A worker's start: it describes its caches, opens their namespaces, and tests the device."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import torch

import terrace
from terrace.engines.core.features import Features, Refusal
from terrace.engines.core.identity.settings import digest_of
from terrace.engines.core.layout import GroupLayout, device_name
from terrace.engines.core.runs import RUN_BYTES_MAX, blocks_per_run
from terrace.engines.core.self_test import check_copies
from terrace.engines.vllm.connector.group_cache import GroupCache, Shard
from terrace.engines.vllm.connector.metadata import NamespaceSpec, WorkerInfo
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.worker.coded_planes import coded_planes, heads_per_tile
from terrace.engines.vllm.connector.worker.namespaces import Namespaces
from terrace.engines.vllm.connector.worker.shards import ShardSet, shard_sets
from terrace.engines.vllm.internals import needs
from terrace.engines.vllm.internals.worker import Group, Worker

_SAVE_RING_BYTES_MAX = 4 << 30  # by default
_SAVE_RING_BYTES_MIN = 4096


@dataclass(frozen=True)
class WorkerCaches:
    """All caches of a worker, and the client that moves their blocks."""

    client: terrace.Client
    device: torch.device
    names: Namespaces
    save_ring_bytes: int
    groups: dict[int, GroupCache] = field(default_factory=dict)
    legacy_groups: dict[int, GroupCache] = field(default_factory=dict)  # only for loads
    layouts: list[dict[str, Any]] = field(default_factory=list)  # of each namespace

    def stream(self) -> int:
        """The stream on which the engine works now."""
        on_gpu = self.device.type == "cuda"
        return int(torch.cuda.current_stream(self.device).cuda_stream) if on_gpu else 0

    def record_event(self) -> torch.cuda.Event | None:
        """Behind the engine's work so far. None: the device has no streams."""
        on_gpu = self.device.type == "cuda"
        return torch.cuda.current_stream(self.device).record_event() if on_gpu else None

    def info(self) -> WorkerInfo:
        own, legacy = (
            [shard.spec for cache in each.values() for shard in cache.shards]
            for each in (self.groups, self.legacy_groups)
        )
        identity = self.names.identity(self.layouts, [bool(group.planes) for group in own])
        shares = {
            group: cache.saved_block_bytes / self.save_ring_bytes
            for group, cache in self.groups.items()
        }
        return WorkerInfo(own, legacy, self.names.label(), identity, shares)


def open_caches(
    options: Options,
    features: Features,
    engine: Worker,
    tensors: Mapping[str, Any],
    weights_in_memory: str,
) -> WorkerCaches:
    """Raises Refusal, OptionError, or terrace.Error if a node refuses the client."""
    found = [
        (group, GroupLayout.of(group.layers, tensors, engine.blocks)) for group in engine.groups
    ]
    layouts = [(group, layout) for group, layout in found if layout.tensors]
    devices = {tensor.device for _, layout in layouts for tensor in layout.tensors}
    if len(devices) != 1:
        raise Refusal(f"the KV cache is on {len(devices)} devices; it must be on one")
    names = Namespaces(options, engine, weights_in_memory)
    if names.of_rank_alone:
        features.turn_off("the files of the weights are not on this machine", needs.SIZES)
    # Two steps of the model, and what SaveQueue adds to them of earlier steps.
    tokens = 3 * engine.step_tokens + 2 * options.run_tokens
    save_bytes = sum(
        (tokens // group.block_tokens + 1) * sum(layout.plane_bytes) for group, layout in layouts
    )
    save_bytes = min(max(save_bytes, _SAVE_RING_BYTES_MIN), _SAVE_RING_BYTES_MAX)
    device, save_bytes = devices.pop(), options.staging_mib << 20 or save_bytes
    opened = WorkerCaches(_connect(options, device, save_bytes), device, names, save_bytes)
    plain = []  # for each group, why it is not coded
    try:
        for group, layout in layouts:
            views, why = engine.head_views(group, tensors)
            features.turn_off(why, needs.SIZES)
            heads = (
                heads_per_tile(engine.layer(next(iter(views)))) if needs.CODED in features else 1
            )
            sets = shard_sets(views, engine.blocks, group.position, options.head_groups, heads)
            opened.groups[group.number] = GroupCache(layout, [])
            plain.append(max(_open_shards(opened, options, engine, group, each) for each in sets))
        _open_optional(opened, options, features, engine, [group for group, _ in layouts])
    except BaseException:
        opened.client.close()
        raise
    for (group, layout), why in zip(layouts, plain, strict=True):
        which = needs.CODED if all(plain) else f"{needs.CODED} of KV cache group {group.number}"
        features.turn_off(why, which)
        if name := next((name for name in layout.plane_of if engine.layer(name) is None), ""):
            features.turn_off(f"layer {name} does not wait for its blocks", needs.BY_LAYER)
    return opened


def _open_optional(
    opened: WorkerCaches, options: Options, features: Features, engine: Worker, groups: list[Group]
) -> None:
    """The namespaces that the cache can do without. They come last, because a node has a limit."""
    with features.off_if_it_fails(needs.RUNS):
        _open_runs(opened, options, [group for group in groups if group.may_be_full])
    try:
        for group in groups:
            _open_legacy(opened, options, engine, group)
    except terrace.Error as error:
        opened.legacy_groups.clear()  # a hit needs all groups
        features.turn_off(Refusal.text_of(error), "KV of earlier releases")


def _connect(options: Options, device: torch.device, save_ring_bytes: int) -> terrace.Client:
    try:
        return options.connect(
            device=device_name(device, options.test_device),
            load_ring_bytes=options.load_ring_mib << 20,
            save_ring_bytes=save_ring_bytes,
        )
    except terrace.Error as error:
        if error.status in (terrace.Status.UNAVAILABLE, terrace.Status.RESOURCE_EXHAUSTED):
            raise Refusal(f"{error}; staging_mib and load_ring_mib size its memory") from error
        raise


def _open_shards(
    opened: WorkerCaches, options: Options, engine: Worker, group: Group, shards: ShardSet
) -> str:
    """Opens a coded namespace if the options want that and the shards allow it, else a plain one.
    Returns why they do not allow it."""
    spec, why = opened.names.of_blocks(group, shards), ""
    namespace, slices = None, group.position.context_ranks
    if options.kv_form != "plain":
        try:
            tokens, own = group.block_tokens // slices, len(shards.layouts)
            coded = _coded(spec, coded_planes(shards.first, engine.layer, tokens, own))
            if 2 * own * spec.block_bytes > options.load_ring_mib << 20:
                raise Refusal(f"load_ring_mib, {options.load_ring_mib}, holds no two of its blocks")
            spec, namespace = coded, _open_checked(opened, coded, shards)
        except terrace.Error:
            raise
        except Exception as error:
            why = Refusal.text_of(error)
    namespace = namespace or _open_checked(opened, spec, shards)
    opened.layouts.append(shards.description())
    opened.groups[group.number].shards.extend(
        Shard(
            dataclasses.replace(spec, shard=number), layout, namespace, layout.pool(),
            options.form, shards.saves or opened.names.of_rank_alone,
            shards.count if slices == 1 else 0,
        )
        for number, layout in shards.layouts.items()
    )  # fmt: skip
    return why


def _open_legacy(opened: WorkerCaches, options: Options, engine: Worker, group: Group) -> None:
    cache = opened.groups[group.number]
    layout, tokens = cache.layout, group.block_tokens // group.position.context_ranks
    if (spec := opened.names.legacy_of_blocks(group, layout)) is None:
        return
    types = {plane.dtype for shard in cache.shards for plane in shard.spec.planes}
    # Release 0.2.0 stored fp8 plain in every form.
    if all(shard.spec.planes for shard in cache.shards) and "fp8_e4m3" not in types:
        spec = _coded(spec, coded_planes(layout, engine.layer, tokens))
    shard = Shard(spec, layout, spec.open(opened.client), layout.pool(), options.form)
    opened.legacy_groups[group.number] = GroupCache(layout, [shard])


def _coded(plain: NamespaceSpec, planes: tuple[terrace.CodedPlane, ...]) -> NamespaceSpec:
    digest = digest_of([plane.pack().hex() for plane in planes])[:8]
    return dataclasses.replace(plain, namespace=f"{plain.namespace}-coded-{digest}", planes=planes)


def _open_runs(opened: WorkerCaches, options: Options, groups: list[Group]) -> None:
    """The runs of all groups have equally many tokens."""
    if not groups:
        return
    unit = math.lcm(*(group.block_tokens for group in groups))
    caches = [(unit // group.block_tokens, opened.groups[group.number]) for group in groups]
    # Sizes that share KV need equal runs, so by default only the bytes of a shard count.
    unit_bytes = max(n * shard.spec.block_bytes for n, cache in caches for shard in cache.shards)
    coded_ring = 0 if options.kv_form == "plain" else options.load_ring_mib << 20
    save_ring = (options.staging_mib << 20) // max(len(cache.shards) for _, cache in caches)
    bytes_max = min([RUN_BYTES_MAX, *(ring // 2 for ring in (coded_ring, save_ring) if ring)])
    units = blocks_per_run(options.run_tokens, unit, unit_bytes, bytes_max)
    if units * unit > options.run_tokens or unit_bytes > bytes_max:
        return
    for blocks, cache in caches:
        for i, shard in enumerate(cache.shards if units * blocks > 1 else ()):
            if shard.namespace.runs is None:
                shard.namespace.open_runs(units * blocks)
            spec = dataclasses.replace(shard.spec, run_blocks=units * blocks)
            cache.shards[i] = dataclasses.replace(shard, spec=spec)


def _open_checked(opened: WorkerCaches, spec: NamespaceSpec, shards: ShardSet) -> terrace.Namespace:
    try:
        namespace = spec.open(opened.client)
    except terrace.Error as error:
        if spec.planes and error.status is terrace.Status.INVALID_ARGUMENT:
            raise Refusal(f"its blocks hold more than K and V: {error}") from error
        raise
    for layout in shards.layouts.values():
        check_copies(opened.client, namespace, layout.pool(), layout.tensors, opened.stream())
    return namespace
