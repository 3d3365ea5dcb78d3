"""A worker's start: it describes its caches, opens their namespaces, and tests the device."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import torch

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.features import Features, OptionError, Refusal
from terrace.engines.identity.settings import digest_of
from terrace.engines.runs import RUN_BYTES_MAX, blocks_per_run
from terrace.engines.vllm_connector.coded_planes import coded_planes
from terrace.engines.vllm_connector.layout import GroupLayout
from terrace.engines.vllm_connector.messages import (
    Abilities,
    GroupBlocks,
    Hello,
    StoredGroup,
    Subject,
)
from terrace.engines.vllm_connector.namespaces import Namespaces
from terrace.engines.vllm_connector.options import Options
from terrace.engines.vllm_connector.self_test import check_copies
from terrace.engines.vllm_internals import needs
from terrace.engines.vllm_internals.worker import Group, Worker

_SAVE_RING_BYTES_MAX = 4 << 30  # by default
_SAVE_RING_BYTES_MIN = 4096


@dataclass(frozen=True)
class GroupCache:
    """The engine's cache of one KV cache group, and where its blocks are stored."""

    stored: StoredGroup
    layout: GroupLayout
    namespace: terrace.Namespace
    pool: terrace.Pool
    block_bytes: int
    saves: bool  # False: another rank has the same bytes, and stores them
    form: str
    rank: tuple[int, int]  # its tensor-parallel rank, and how many there are

    def batch(
        self,
        blocks: GroupBlocks,
        subject: Subject,
        place: terrace.Place | None,
        retention: terrace.Retention | None = None,
    ) -> terrace.Blocks:
        names = subject.names(blocks.hashes, self.stored.shard)
        keys = self.namespace.raw_keys(names)
        parent = None
        if blocks.parent is not None:
            parent = self.namespace.raw_keys(subject.names([blocks.parent], self.stored.shard))
        scores = None
        if blocks.scores is not None and self.stored.planes:
            layers = len(self.layout.tensors)
            scores = blocks.scores.for_save(len(names), self.stored.planes, layers, *self.rank)
        last = subject.names([hash_ for hash_, _ in blocks.runs], self.stored.shard)
        run_keys = self.namespace.raw_keys(last) if last and self.namespace.runs else b""
        runs = [
            (run_keys[at : at + KEY_BYTES], blocks.runs[at // KEY_BYTES][1])
            for at in range(0, len(run_keys), KEY_BYTES)
        ]
        return terrace.Blocks(
            self.namespace, self.pool, keys, blocks.ids, names,
            retention=retention, place=place, parent=parent,
            form=self.form, exact_ends=blocks.exact_ends, scores=scores, runs=runs,
        )  # fmt: skip


@dataclass(frozen=True)
class WorkerCaches:
    """All caches of a worker, and the client that moves their blocks."""

    client: terrace.Client
    device: torch.device
    names: Namespaces
    groups: dict[int, GroupCache] = field(default_factory=dict)
    former_groups: dict[int, GroupCache] = field(default_factory=dict)  # only for loads

    def stream(self) -> int:
        """The stream on which the engine works now."""
        on_gpu = self.device.type == "cuda"
        return int(torch.cuda.current_stream(self.device).cuda_stream) if on_gpu else 0

    def hello(self, abilities: Abilities) -> Hello:
        own, former = (
            [c.stored for c in each.values()] for each in (self.groups, self.former_groups)
        )
        layouts = [cache.layout.description() for cache in self.groups.values()]
        identity = self.names.identity(layouts, [bool(group.planes) for group in own])
        return Hello(own, former, self.names.label(), identity, abilities)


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
    # Two steps of the model, and what HeldSaves adds to them of earlier steps.
    tokens = 3 * engine.step_tokens + 2 * options.run_tokens
    save_bytes = sum(
        (tokens // group.block_tokens + 1) * sum(layout.plane_bytes) for group, layout in layouts
    )
    save_bytes = min(max(save_bytes, _SAVE_RING_BYTES_MIN), _SAVE_RING_BYTES_MAX)
    device = devices.pop()
    opened = WorkerCaches(_connect(options, device, save_bytes), device, names)
    try:
        plain = [_open_group(opened, options, engine, group, layout) for group, layout in layouts]
        _open_runs(opened, options, [group for group, _ in layouts if group.may_be_full])
    except BaseException:
        opened.client.close()
        raise
    for (group, layout), why in zip(layouts, plain, strict=True):
        which = needs.CODED if all(plain) else f"{needs.CODED} of KV cache group {group.number}"
        features.turn_off(why, which)
        if name := next((name for name in layout.plane_of if engine.layer(name) is None), ""):
            features.turn_off(f"layer {name} does not wait for its blocks", needs.BY_LAYER)
    return opened


def _connect(options: Options, device: torch.device, save_ring_bytes: int) -> terrace.Client:
    if device.type not in ("cpu", "cuda") or (device.type == "cuda" and torch.version.hip):
        raise Refusal(f"the KV cache is on {device}; Terrace knows CPUs and NVIDIA GPUs")
    if options.test_device and device.type != "cpu":
        raise OptionError(f"Terrace: test_device needs a KV cache in host memory, not on {device}")
    try:
        return options.connect(
            device=options.test_device or ("cpu" if device.type == "cpu" else str(device)),
            load_ring_bytes=options.load_ring_mib << 20,
            save_ring_bytes=options.staging_mib << 20 or save_ring_bytes,
        )
    except terrace.Error as error:
        if error.status in (terrace.Status.UNAVAILABLE, terrace.Status.RESOURCE_EXHAUSTED):
            raise Refusal(f"{error}; staging_mib and load_ring_mib size its memory") from error
        raise


def _open_group(
    opened: WorkerCaches, options: Options, engine: Worker, group: Group, layout: GroupLayout
) -> str:
    """Opens coded namespaces if the options want that and the group allows it, else plain ones.
    Returns why the group does not allow it."""
    stored, why = opened.names.of_blocks(group, layout), ""
    namespace = None
    if options.kv_form != "plain":
        try:
            planes = coded_planes(layout, engine.layer, group.block_tokens)
            if 2 * sum(layout.plane_bytes) > options.load_ring_mib << 20:
                raise Refusal(f"load_ring_mib, {options.load_ring_mib}, holds no two of its blocks")
            digest = digest_of([plane.pack().hex() for plane in planes])[:8]
            coded = [
                dataclasses.replace(
                    each, namespace=f"{each.namespace}-coded-{digest}", planes=planes
                )
                for each in stored
            ]
            stored, namespace = coded, _open_checked(opened, coded[0], layout)
        except terrace.Error:
            raise
        except Exception as error:
            why = Refusal.text_of(error)
    cache = GroupCache(
        stored[0], layout, namespace or _open_checked(opened, stored[0], layout), layout.pool(),
        sum(layout.plane_bytes), not group.replicated or engine.ranks.first, options.form,
        (engine.ranks.own, engine.ranks.count),
    )  # fmt: skip
    opened.groups[group.number] = cache
    for former in stored[1:]:
        opened.former_groups[group.number] = dataclasses.replace(
            cache, stored=former, namespace=former.open(opened.client)
        )
    return why


def _open_runs(opened: WorkerCaches, options: Options, groups: list[Group]) -> None:
    """The runs of all groups have equally many tokens."""
    if not groups:
        return
    rings = [options.staging_mib, 0 if options.kv_form == "plain" else options.load_ring_mib]
    bytes_max = min([RUN_BYTES_MAX, *((mib << 20) // 2 for mib in rings if mib)])
    unit = math.lcm(*(group.block_tokens for group in groups))
    unit_bytes = max(unit // g.block_tokens * opened.groups[g.number].block_bytes for g in groups)
    tokens = unit * blocks_per_run(options.run_tokens, unit, unit_bytes, bytes_max)
    for group in groups:
        cache, blocks = opened.groups[group.number], tokens // group.block_tokens
        if blocks > 1 and tokens <= options.run_tokens and unit_bytes <= bytes_max:
            cache.namespace.open_runs(blocks)
            stored = dataclasses.replace(cache.stored, run_blocks=blocks)
            opened.groups[group.number] = dataclasses.replace(cache, stored=stored)


def _open_checked(
    opened: WorkerCaches, stored: StoredGroup, layout: GroupLayout
) -> terrace.Namespace:
    try:
        namespace = stored.open(opened.client)
    except terrace.Error as error:
        if stored.planes and error.status is terrace.Status.INVALID_ARGUMENT:
            raise Refusal(f"its blocks hold more than K and V: {error}") from error
        raise
    check_copies(opened.client, namespace, layout.pool(), layout.tensors, opened.stream())
    return namespace
