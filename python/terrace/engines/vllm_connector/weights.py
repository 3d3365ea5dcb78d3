"""Which weights and LoRA adapters a worker has now.

vLLM tells a connector neither, so this file wraps the methods through which they change. Code that
writes to the parameters itself is noticed at the next reset of the prefix cache, which it needs for
vLLM's own sake.
"""

from __future__ import annotations

import functools
import hashlib
import logging
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch

from terrace.engines.identity.checkpoint import Checkpoint, UnknownCheckpoint
from terrace.engines.identity.settings import digest_of
from terrace.engines.vllm_connector.messages import Adapter

log = logging.getLogger(f"vllm.{__name__}")

_UPDATES = ("reload_weights", "update_weights", "finish_weight_update", "reset_weights")
_ROW_WORDS = 4096


def checksum(tensor: torch.Tensor) -> str:
    """Of every byte: the sums of the rows and of the columns of its 64-bit words, which the
    tensor's own device computes."""
    tensor = tensor.detach()
    if tensor.is_meta or tensor.layout is not torch.strided:
        return ""
    dimensions = sorted(range(tensor.dim()), key=tensor.stride, reverse=True)
    data = tensor.permute(dimensions).reshape(-1).contiguous().view(torch.uint8)
    if data.storage_offset() % 8:
        data = data.clone()
    whole = data.numel() - data.numel() % (8 * _ROW_WORDS)
    parts = [data[whole:]]
    if whole:
        rows = data[:whole].view(torch.int64).view(-1, _ROW_WORDS)
        parts += rows.sum(0), rows.sum(1)
    return hashlib.sha256(b"".join(part.cpu().numpy().tobytes() for part in parts)).hexdigest()


def _wrap(owner: Any, name: str, around: Callable[..., Any]) -> None:
    """Calls of the method go to around(method, ...)."""
    if (method := getattr(owner, name, None)) is not None:
        setattr(owner, name, functools.wraps(method)(functools.partial(around, method)))


class Weights:
    """The parameters of a worker's model and draft model."""

    def __init__(self, worker: Any) -> None:
        draft = worker.get_draft_model() if hasattr(worker, "get_draft_model") else None
        self._models = [model for model in (worker.get_model(), draft) if model is not None]
        # What load_weights() was given since the start. Some kernels keep weights in a packed form
        # that is no parameter.
        self._given: dict[str, str] = {}
        self.at_start = self._current = self._digest()
        self.changed = False  # since the last identify()
        self.mixed = False  # the engine's cache may hold KV of earlier weights
        for name in _UPDATES:
            _wrap(worker, name, self._update)
        for number, model in enumerate(self._models):
            _wrap(model, "load_weights", functools.partial(self._load_weights, number))

    def identify(self, cache_empty: bool) -> str:
        """A digest of the weights. Empty: they are those of the start."""
        before, self._current = self._current, self._digest()
        self.changed = False
        if cache_empty:
            self.mixed = False
        elif self._current != before and not self.mixed:
            self.mixed = True
            log.warning(
                "Terrace: the weights have changed while vLLM's cache holds KV of the old ones. "
                "The connector stores nothing until the prefix cache is reset"
            )
        return "" if self._current == self.at_start else self._current

    def _digest(self) -> str:
        sums = []
        for model in self._models:
            scales = [each for each in model.named_buffers() if each[0].endswith("_scale")]
            sums.append({name: checksum(t) for name, t in (*model.named_parameters(), *scales)})
        return digest_of([sums, self._given])

    def _update(self, method: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        self.changed = True
        return method(*arguments, **named)

    def _load_weights(
        self, model: int, method: Callable[..., Any], weights: Iterable[Any], **named: Any
    ) -> Any:
        def noted() -> Iterator[Any]:
            for item in weights:
                self._given[f"{model} {item[0]}"] = checksum(item[1])
                yield item

        return self._update(method, noted(), **named)


class Adapters:
    """The LoRA adapters that a worker has read. Their files may have changed since."""

    def __init__(self, worker: Any) -> None:
        self._manager = getattr(worker.model_runner, "lora_manager", None)
        self._read: dict[int, tuple[str, str]] = {}  # by number: path and digest
        # By path: the digests of all adapters whose KV may be in the engine's cache.
        self._versions: dict[str, set[str]] = {}
        _wrap(self._manager, "_load_adapter", self._load_adapter)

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

    def _held(self) -> set[int]:
        return set(self._manager.list_adapters()) if self._manager is not None else set()

    def _load_adapter(self, method: Callable[..., Any], request: Any) -> Any:
        path = request.lora_path
        before = _checkpoint(path)
        loaded = method(request)
        digest = ""
        try:
            after = Checkpoint.find(path)
            if after.from_hub or after == before:
                digest = after.digest()
        except UnknownCheckpoint as error:
            log.warning("Terrace: the KV of adapter %r is not cached: %s", request.lora_name, error)
        self._read[request.lora_int_id] = path, digest
        self._versions.setdefault(path, set()).add(digest)
        return loaded


def _checkpoint(path: str) -> Checkpoint | None:
    try:
        return Checkpoint.find(path)
    except UnknownCheckpoint:
        return None
