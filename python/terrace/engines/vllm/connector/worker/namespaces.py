"""The names and fingerprints of a worker's namespaces.

A name has a digest of the identity: engines that differ use different namespaces, and no node
refuses one. An earlier Terrace had a stricter identity, the legacy one. Engines still read blocks
under it, in the releases of vLLM with which that Terrace could store any.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any

import terrace
from terrace.engines.core.identity.checkpoint import UnknownCheckpoint
from terrace.engines.core.identity.records import Identity
from terrace.engines.core.identity.settings import digest_of, without
from terrace.engines.core.layout import GroupLayout
from terrace.engines.core.runs import RUN_TOKENS
from terrace.engines.vllm.connector.metadata import NamespaceSpec
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.worker.shards import ShardSet
from terrace.engines.vllm.internals import former_damage
from terrace.engines.vllm.internals import identity as vllm
from terrace.engines.vllm.internals.worker import Group, Worker

_LAST_LEGACY_RELEASE = (0, 33)
_MODEL_CHARACTERS_MAX = 64


def reads_legacy_identity() -> bool:
    return vllm.release() <= _LAST_LEGACY_RELEASE


class Namespaces:
    def __init__(self, options: Options, engine: Worker, weights_in_memory: str) -> None:
        config, self._options, self._engine = engine.config, options, engine
        try:
            weights = digest_of(vllm.vllm_weights(config))
        except UnknownCheckpoint:
            weights = weights_in_memory  # of this rank alone, so each rank gets its own namespace
        self.of_rank_alone = weights == weights_in_memory
        self._name, self._lookahead = vllm.model_name(config), vllm.lookahead_tokens(config)
        common: dict[str, Any] = {"weights": weights, "backends": engine.backends()}
        common["namespace"] = options.common.namespace
        # "backends" has the one in effect.
        settings = without(
            vllm.vllm_settings(config, options.ignore_options), ["attention_config.backend"]
        )
        if former_damage.by_release_3(engine):
            settings["KV revision"] = 2
        self._current = {**common, "model": vllm.model_type(config), "settings": settings}
        self._current["lookahead"] = self._lookahead
        # The number and the shapes of its shards say all that a block owes to the ranks.
        self._of_shards = {**self._current, "settings": without(settings, vllm.OF_RANKS)}
        self._legacy = None
        if reads_legacy_identity() and not former_damage.by_release_2(engine):
            self._legacy = {**common, "model": self._name, "settings": vllm.former_settings(config)}

    def of_blocks(self, group: Group, shards: ShardSet) -> NamespaceSpec:
        """The plain namespace that the worker writes these shards to."""
        words = f"shards {shards.count}, identity"
        hashed = f"lookahead {self._lookahead}" if self._lookahead else ""
        return self._of_blocks(
            self._of_shards, group, shards.first, shards.description(), words, block_hash=hashed
        )

    def legacy_of_blocks(self, group: Group, layout: GroupLayout) -> NamespaceSpec | None:
        """The one that it only reads. That has an object for each rank."""
        if self._legacy is None:
            return None
        spec = self._of_blocks(self._legacy, group, layout, layout.description(), "settings")
        return dataclasses.replace(spec, shard=self._rank_in(group))

    def _rank_in(self, group: Group) -> int:
        return self._engine.place[1] - (self._engine.ranks.own if group.replicated else 0)

    def _of_blocks(
        self,
        identity: dict[str, Any],
        group: Group,
        layout: GroupLayout,
        description: dict[str, Any],
        words: str,
        **fields: Any,
    ) -> NamespaceSpec:
        stage, tokens = self._engine.place[0], group.block_tokens
        digest = digest_of([identity, stage, group.number, tokens, description])
        # tools/cli/fleet/locator.cc reads this text.
        text = f"vllm, {tokens} tokens, stage {stage}, group {group.number}, {words} {digest}"
        fingerprint = _fingerprint(
            identity, engine_layout=text, **fields, **layout.geometry(tokens)
        )
        name, size = _name(identity, digest), sum(layout.plane_bytes)
        return NamespaceSpec(group.number, name, fingerprint, 0, block_bytes=size)

    def of_documents(self, geometry: dict[str, Any]) -> NamespaceSpec:
        """Documents keep the legacy identity where there is one, because indexes name their
        namespace. They hold no bytes in the order of an attention backend."""
        identity = {**(self._legacy or self._current), "backends": None}
        return self._beside("documents", identity, geometry, self._rank_in(self._engine.groups[0]))

    def of_inputs(self, geometry: dict[str, Any]) -> NamespaceSpec:
        return self._beside("inputs", self._current, geometry, 0)

    def _beside(
        self, kind: str, identity: dict[str, Any], geometry: dict[str, Any], shard: int
    ) -> NamespaceSpec:
        if self._options.approximate:  # they are computed behind blocks of its cache
            identity = {**identity, "approximate": True}
        digest = digest_of([kind, identity, repr(geometry)])
        layout = f"vllm, {kind}, settings {digest}"
        fingerprint = _fingerprint(identity, engine_layout=layout, **geometry)
        return NamespaceSpec(0, _name(identity, digest, f"{kind}-"), fingerprint, shard)

    def label(self) -> NamespaceSpec:
        """An empty namespace that gives the weights the user's name, for `terrace locate`."""
        named = {**self._current, "model": self._name}
        name = _name(named, digest_of([self._name, named["weights"]]), "label-")
        return NamespaceSpec(0, name, _fingerprint(named, engine_layout="vllm, label"), 0)

    def identity(self, layouts: Sequence[Any], coded: Sequence[bool]) -> Identity:
        """For the comparison with other engines. The arguments describe the namespaces."""
        values = {name: self._current[name] for name in ("weights", "namespace", "lookahead")}
        values |= self._of_shards["settings"]
        values["attention backends"] = sorted(set(self._engine.backends().values()))
        values |= {"layout of the KV cache": list(layouts), "kv_form": any(coded)}
        if self._options.run_tokens != RUN_TOKENS:
            values["run_tokens"] = self._options.run_tokens
        return Identity.of("vllm", self._name, values)


def _name(identity: dict[str, Any], digest: str, kind: str = "") -> str:
    return f"vllm-{identity['model'][:_MODEL_CHARACTERS_MAX]}-{kind}{digest[:16]}"


def _fingerprint(identity: dict[str, Any], **fields: Any) -> terrace.Fingerprint:
    return terrace.Fingerprint(identity["model"], weights_digest=identity["weights"], **fields)
