"""A rank's start: it connects, opens a namespace for each group, and tests the device."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Any

import torch

import terrace
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.features import Features, Refusal
from terrace.engines.core.identity.records import Identity, IdentityRecords
from terrace.engines.core.identity.settings import digest_of, without
from terrace.engines.core.layout import GroupLayout, device_name
from terrace.engines.core.runs import RUN_BYTES_MAX, blocks_per_run
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.rules import GroupRule
from terrace.engines.core.self_test import check_copies
from terrace.engines.sglang.internals import identity, needs
from terrace.engines.sglang.internals.device_pools import DeviceGroup
from terrace.engines.sglang.internals.linker import Tree
from terrace.engines.sglang.internals.weights import weights
from terrace.engines.sglang.linker.groups import Group, handle_of
from terrace.engines.sglang.linker.options import LinkerOptions

log = logging.getLogger("terrace")

_SAVE_RING_BYTES_MAX = 1 << 30  # by default


class Caches:
    """The client of one rank, and its groups."""

    def __init__(
        self, groups: Sequence[DeviceGroup], tree: Tree, options: LinkerOptions, features: Features
    ) -> None:
        """Blocks. Raises Refusal, OptionError and terrace.Error."""
        self._tree, self._options, self._features = tree, options, features
        self._names = [group.name for group in groups]
        path = identity.all_options().get("model_path") or "unnamed"
        files = weights().file_digests()
        common = _identity(groups, tree, options) | {"weights": files or path}
        label = identity.model_label(path, files)
        values = common | without({"model_name": label}, options.ignore_options)
        former = common | without({"model_name": path}, options.ignore_options)
        cached = sum(tensor.nbytes for group in groups for tensor in group.tensors)
        default = min(max(cached, 2 * RUN_BYTES_MAX), _SAVE_RING_BYTES_MAX)
        self._save_ring_bytes = options.staging_mib << 20 or default
        self.client = EngineClient(
            options.common,
            device=device_name(groups[0].tensors[0].device, options.test_device),
            load_ring_bytes=options.load_ring_mib << 20,
            save_ring_bytes=self._save_ring_bytes,
        )
        self._records: IdentityRecords | None = None
        try:
            self.groups = [self._open(each, values) for each in groups]
            self.groups[0] = self.groups[0].with_runs(self._open_runs(self.groups[0]))
            for group, opened in zip(groups, self.groups, strict=True):
                self._check_copies(group, opened)
            has_former = former != values and "environment" not in values
            self.former_groups = self._open_former(groups, former) if has_former else []
            self.client.warn_if_no_node_answers()
            if tree.rank == 0:
                name = identity.all_options().get("served_model_name") or path
                own = Identity.of("sglang", name, values)
                self._records = IdentityRecords(self.client, own, log)
        except BaseException:
            self.client.close()
            raise

    def close(self) -> None:
        self.client.close()
        if self._records is not None:
            self._records.close()

    def _open_former(self, groups: Sequence[DeviceGroup], values: Mapping[str, Any]) -> list[Group]:
        """The groups under the keys of Terrace 0.4.0, which cover the model's path."""
        run_pages = self.groups[0].run_pages
        try:
            first, *others = [self._open(each, values) for each in groups]
            if run_pages > 1:
                first.looked_up.namespace.open_runs(run_pages)
        except terrace.Error as error:
            log.warning("Terrace reads no KV of its earlier releases: %s", Refusal.text_of(error))
            return []
        return [first.with_runs(run_pages), *others]

    def _check_copies(self, group: DeviceGroup, opened: Group) -> None:
        pool = GroupLayout(group.tensors, {}).pool()
        stream = handle_of(torch.get_device_module(opened.device).current_stream(opened.device))
        check_copies(self.client, opened.looked_up.namespace, pool, group.tensors, stream)

    def _open(self, group: DeviceGroup, values: Mapping[str, Any]) -> Group:
        tree, layout = self._tree, GroupLayout(group.tensors, {})
        shards = _shards(group, tree)
        model, digest = values.get("model_name", "model"), digest_of([values, group.name])
        namespace = self.client.namespace(
            f"sglang-{model.rstrip('/').rsplit('/', 1)[-1][:64]}-{group.name}-{digest[:16]}",
            terrace.Fingerprint(
                model,
                engine_layout=f"sglang linker, {group.name}, shards {shards}, identity {digest}",
                **layout.geometry(tree.page_tokens),
            ),
        )
        pool, device, page_bytes = layout.pool(), group.tensors[0].device, sum(layout.plane_bytes)
        suffixes = tuple(b"/%d" % each for each in range(shards))
        own = suffixes[tree.rank % shards]
        number = self._names.index(group.name)
        trailing = tree.trailing_pages(group.name) if number else 0
        rule = GroupRule(number, tree.page_tokens, trailing, full=not number)
        # The nodes know shared prefixes by the first shard, and all ranks must choose one home.
        looked_up = tuple(dict.fromkeys((suffixes[0], own))) if tree.rank else suffixes
        return Group(
            group.name, device, group.layers, group.page_slots, page_bytes,
            own=terrace.Shards([terrace.Shard(namespace, own, pool)]),
            looked_up=GroupNamespace(rule, looked_up, namespace, page_bytes, worker_shards=1),
            saves=tree.rank < shards,
        )  # fmt: skip

    def _open_runs(self, group: Group) -> int:
        """Returns the pages of a run."""
        page_bytes = group.page_bytes
        size = min(RUN_BYTES_MAX, self._save_ring_bytes // 2)
        pages = blocks_per_run(self._options.run_tokens, self._tree.page_tokens, page_bytes, size)
        if pages == 1:
            self._features.turn_off("no two pages fit into a run", needs.RUNS, chosen=True)
        else:
            with self._features.off_if_it_fails(needs.RUNS):
                group.looked_up.namespace.open_runs(pages)
        return pages if needs.RUNS in self._features else 1


def _shards(group: DeviceGroup, tree: Tree) -> int:
    return 1 if group.replicated and tree.context_ranks == 1 else tree.ranks


def _identity(groups: Sequence[DeviceGroup], tree: Tree, options: LinkerOptions) -> dict[str, Any]:
    """All but the model that decides the bytes of the objects. It is equal on all ranks."""
    layouts = [
        [each.name, each.layers, _shards(each, tree), GroupLayout(each.tensors, {}).description()]
        for each in groups
    ]
    return {
        **identity.sglang_settings(options.ignore_options),
        "namespace": options.common.namespace,
        "sglang": identity.minor_release(),
        "page_tokens": tree.page_tokens,
        "context": tree.context_ranks,
        "layout of the KV cache": layouts,
    }
