"""Whether the weights of a running SGLang have changed. It does not tell its storage."""

from __future__ import annotations

import functools
import importlib
import inspect
import logging
import os
import threading
from collections.abc import Callable
from typing import Any

import torch

from terrace.engines.callers import find_in_callers
from terrace.engines.features import CACHE, Features
from terrace.engines.identity.weights import WeightSamples, checksums
from terrace.engines.sglang_internals import identity, needs

log = logging.getLogger("terrace")

# The modules whose classes replace weights in a running engine, and their methods that do not.
_UPDATERS = (
    "sglang.srt.managers.scheduler_components.weight_updater",
    "sglang.srt.model_executor.model_runner_components.weight_updater",
)
_HARMLESS = ("_", "get_", "check_", "save_", "init_", "destroy_", "release_", "resume_")


class Weights:
    """One for the process, so that it outlives a backend that SGLang detaches. Any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._salt = ""
        self._models: list[Any] = []
        self._device: torch.device | None = None
        self._flushed = False  # since the last salt()
        self._mixed = False  # the engine's cache may hold KV of earlier weights
        self._told = False

    def watch(self, features: Features, *, several_ranks: bool, pool: Any = None) -> None:
        """Call it while SGLang's scheduler attaches the adapter. Turns off what it cannot do.
        Without a host `pool` that SGLang clears, the adapter must call note_flush()."""
        if needs.SAMPLES in features and not self._models:
            self._models = _models()
            devices = {each.device for model in self._models for each in model.parameters()}
            self._device = min(devices, key=lambda each: each.type != "cuda", default=None)
            self._checksums = self._read()
        if not self._models:
            features.turn_off("the adapter cannot find SGLang's model", needs.SAMPLES)
        elif needs.SAMPLES in features and pool is not None:
            pool.clear = _after(pool.clear, self.note_flush)
        # An update may leave this rank's weights as they are, and still change its KV.
        if several_ranks or needs.SAMPLES not in features:
            self._told = self._told or self._watch_updaters()
            if not self._told:
                features.turn_off("SGLang's updaters of weights are unknown", needs.OTHER_RANKS)
        else:
            features.turn_off("there is one rank", needs.OTHER_RANKS, chosen=True)
        if needs.SAMPLES not in features and needs.OTHER_RANKS not in features:
            features.turn_off("the adapter would not notice new weights", CACHE)

    def salt(self) -> str:
        """For the names of a lookup, a load or a store. Empty for the weights of the start.
        Otherwise random, because the KV also depends on the weights of other ranks."""
        if self._device is not None and self._device.type != "meta":
            # SGLang's storage threads choose no device, so torch would open a context on GPU 0.
            torch.get_device_module(self._device).set_device(self._device)
        with self._lock:
            flushed, self._flushed = self._flushed, False
            if self._models and (flushed or self._samples.changed()):
                before, self._checksums = self._checksums, self._read()
                if self._checksums != before or (flushed and self._mixed):
                    self._renew()
                    self._mixed = not flushed
            return self._salt

    def _read(self) -> list[dict[str, str]]:
        self._samples = WeightSamples(self._models, identity.moving_weights())
        return list(map(checksums, self._models))

    def _renew(self) -> None:
        if not self._salt:
            log.warning("Terrace: the weights have changed, so this engine uses keys of its own")
        self._salt = os.urandom(16).hex()

    def _watch_updaters(self) -> bool:
        """False: there is none."""
        try:
            modules = list(map(importlib.import_module, _UPDATERS))
        except ImportError:
            return False
        updaters = [
            kind
            for module in modules
            for _, kind in inspect.getmembers(module, inspect.isclass)
            if kind.__module__ == module.__name__ and any("weights" in name for name in vars(kind))
        ]
        for updater in updaters:
            for name, method in list(vars(updater).items()):
                if inspect.isfunction(method) and not name.startswith(_HARMLESS):
                    setattr(updater, name, _after(method, self._note_update))
        return bool(updaters)

    def note_flush(self) -> None:
        self._flushed = True  # SGLang may have released the weights, so salt() reads them later

    def _note_update(self) -> None:
        with self._lock:
            self._renew()
            self._mixed = True


def _after(method: Callable[..., Any], note: Callable[[], None]) -> Callable[..., Any]:
    @functools.wraps(method)
    def noted(*arguments: Any, **named: Any) -> Any:
        try:
            return method(*arguments, **named)
        finally:
            note()

    return noted


def _models() -> list[Any]:
    """The model and its draft model. Empty: no scheduler is among the callers."""
    scheduler = find_in_callers("self", "tp_worker", "draft_worker")
    draft = getattr(scheduler, "draft_worker", None)
    workers = getattr(scheduler, "tp_worker", None), getattr(draft, "draft_worker", draft)
    runners = (
        getattr(worker, "draft_runner", None) or getattr(worker, "model_runner", None)
        for worker in workers
    )
    model, draft = (getattr(runner, "model", None) for runner in runners)
    return [] if model is None else [model] if draft in (None, model) else [model, draft]


weights = functools.cache(Weights)
