"""Which weights and LoRA adapters a worker has now.

vLLM tells a connector neither. So the worker compares samples of the weights for each load and
save, and all their bytes after each reset of the prefix cache.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import torch

from terrace.engines.core.identity.checkpoint import Checkpoint, UnknownCheckpoint
from terrace.engines.core.identity.settings import digest_of
from terrace.engines.core.identity.weights import WeightSamples, checksum
from terrace.engines.vllm.connector.metadata import Adapter
from terrace.engines.vllm.connector.worker.weight_check import WeightCheck
from terrace.engines.vllm.internals.experts import ChecksumsAcrossMoves
from terrace.engines.vllm.internals.worker import Worker

log = logging.getLogger(f"vllm.{__name__}")


class Weights:
    """The parameters of a worker's model and draft model."""

    def __init__(self, engine: Worker) -> None:
        self._models, self._moving = engine.models, engine.moving
        self._checksums = [ChecksumsAcrossMoves(model, engine.moving) for model in engine.models]
        # What the models were given since the start. Some kernels keep weights in a packed form
        # that is no parameter.
        self._given: dict[str, str] = {}
        self._samples: WeightSamples
        self.at_start = self._current = self._digest()
        self.check = WeightCheck()
        self.mixed = False  # the engine's cache may hold KV of earlier weights
        engine.watch_given_weights(self._note)

    @property
    def changed(self) -> bool:
        """Since the last identify(), as far as the checks that have ended show."""
        return self.check.has_failed

    def look(self) -> None:
        """Begins a check. The engine must not sleep. The model must not run, because offloaded
        layers then have other parameters."""
        if not self.check.has_seen_other_bytes and self._samples.were_moved():
            moved = WeightSamples(self._models, self._moving)
            self.check.fail(other_bytes=not moved.have_bytes_of(self._samples))
            self._samples = moved
        self.check.begin(self._samples)

    def identify(self, cache_empty: bool) -> str:
        """A digest of the weights. Empty: they are those of the start."""
        self.check.wait()
        before, self._current = self._current, self._digest()
        # The former weights may be back, but the KV of the others stays.
        had_others = self._current != before or self.check.has_seen_other_bytes
        self.check.reset()
        if cache_empty:
            self.mixed = False
        elif had_others and not self.mixed:
            self.mixed = True
            log.warning(
                "Terrace: the weights have changed while vLLM's cache holds KV of the old ones. "
                "The connector stores nothing until the prefix cache is reset"
            )
        return "" if self._current == self.at_start else self._current

    def _digest(self) -> str:
        self._samples = WeightSamples(self._models, self._moving)
        return digest_of([[each.read() for each in self._checksums], self._given])

    def _note(self, name: str, tensor: torch.Tensor) -> None:
        before = self._given.get(name)
        self._given[name] = checksum(tensor)
        self.check.fail(other_bytes=self._given[name] != before)


class Adapters:
    """The LoRA adapters that a worker has read. Their files may have changed since."""

    def __init__(self, engine: Worker) -> None:
        self._held = engine.adapters
        self._read: dict[int, tuple[str, str]] = {}  # by number: path and digest
        # By path: the digests of all adapters whose KV may be in the engine's cache.
        self._versions: dict[str, set[str]] = {}
        engine.watch_adapters(self._load_adapter)

    def may_load(self, adapter: Adapter | None) -> bool:
        """Whether the worker has this version of the adapter, or has yet to read it."""
        if adapter is None or adapter.number not in self._held():
            return True
        return self._read.get(adapter.number, ("", ""))[1] == adapter.digest

    def may_save(self, adapter: Adapter | None) -> bool:
        """Whether all KV under the adapter's hashes is of this version."""
        if adapter is None:
            return True
        path, _ = self._read.get(adapter.number, ("", ""))
        return self._versions.get(path) == {adapter.digest}

    def cache_emptied(self) -> None:
        held = self._held()
        self._read = {number: read for number, read in self._read.items() if number in held}
        self._versions = {}
        for path, digest in self._read.values():
            self._versions.setdefault(path, set()).add(digest)

    def _load_adapter(self, number: int, path: str, read: Callable[[], Any]) -> Any:
        before = _checkpoint(path)
        loaded = read()
        digest = ""
        try:
            after = Checkpoint.find(path)
            if after.from_hub or after == before:
                digest = after.digest()
        except UnknownCheckpoint as error:
            log.warning("Terrace: the KV of adapter %r is not cached: %s", path, error)
        self._read[number] = path, digest
        self._versions.setdefault(path, set()).add(digest)
        return loaded


def _checkpoint(path: str) -> Checkpoint | None:
    try:
        return Checkpoint.find(path)
    except UnknownCheckpoint:
        return None
