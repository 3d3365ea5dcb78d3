"""The weights that one rank has in memory, and whether they have computed all its cached KV."""

from __future__ import annotations

import secrets
import threading
from typing import NamedTuple

import torch

from terrace.engines.core.features import Refusal
from terrace.engines.core.identity.settings import digest_of
from terrace.engines.core.identity.weights import WeightSamples, checksum, checksums
from terrace.engines.sglang.internals import identity
from terrace.engines.sglang.internals.running import RunningEngine


class RankState(NamedTuple):
    digest: str  # of the weights
    has_file_weights: bool
    private_salt: str  # random while the cache may hold KV of other weights, and else empty
    flushes: int
    revision: int  # grows with each reading of all weights


class RankWeights:
    """Any thread. SGLang may release the weights around a flush, so only state() reads all."""

    def __init__(self, engine: RunningEngine) -> None:
        self._engine = engine
        self._lock = threading.Lock()
        self._moving = identity.moving_weights()
        devices = {each.device for model in engine.models() for each in model.parameters()}
        self._device = min(devices, key=lambda each: each.type != "cuda", default=None)
        self._buffers = self._read_buffers()
        self._digest = self._read()
        self._file_digest = ""
        self._private_salt = secrets.token_hex()
        self._revision = 0
        self.flushes = 0
        self._must_read = False
        # The engine's count of steps at the last such event. None: state() has handled it.
        self._flush_step: int | None = None
        self._update_step: int | None = None

    def confirm(self, *, has_file_weights: bool) -> None:
        """The cache has no KV of other weights than those that the constructor has read."""
        self._private_salt = ""
        self._file_digest = self._digest if has_file_weights else ""

    def distrust_cache(self) -> None:
        """Until the next flush."""
        self._private_salt = secrets.token_hex()

    def note_flush(self) -> None:
        with self._lock:
            self.flushes += 1
            self._flush_step = self._engine.steps()
            self._must_read = True
            if self._engine.has_released_weights():
                return
            # A later step, such as a health check, must not seem to precede a trainer's write.
            self._prepare_reading()
            if self._samples.changed():
                self._update_step = self._flush_step

    def note_update(self) -> None:
        with self._lock:
            self._update_step = self._engine.steps()
            self._must_read = True

    def note_unobserved_events(self) -> None:
        """There may have been updates and flushes, in an unknown order."""
        with self._lock:
            self._must_read = True
            if self._private_salt:
                self._private_salt = secrets.token_hex()

    def state(self) -> RankState:
        """Waits for the device. Raises Refusal."""
        self._prepare_reading()
        with self._lock:
            if self._must_read or self._engine.models() != self._models or self._samples.changed():
                self._refresh()
            has_file_weights = self._digest == self._file_digest
            return RankState(
                self._digest, has_file_weights, self._private_salt, self.flushes, self._revision
            )

    def _refresh(self) -> None:
        # A change that no updater has announced may have come after any step so far.
        change_step = self._engine.steps() if self._update_step is None else self._update_step
        before = self._digest
        if self._update_step is not None:
            self._buffers = self._read_buffers()
        if self._models or self._update_step is not None:
            self._digest = self._read()
        changed = self._digest != before
        if self._flush_step is not None and (not changed or change_step <= self._flush_step):
            self._private_salt = ""
        elif changed:
            self._private_salt = secrets.token_hex()
        self._revision += 1
        self._must_read = False
        self._flush_step = None
        self._update_step = None

    def _read(self) -> str:
        """The digest, which is random without a model. It covers the weights that SGLang moves,
        because an update may change only those."""
        self._prepare_reading()
        self._must_read = True  # also after an error
        self._models = self._engine.models()
        self._samples = WeightSamples(self._models, self._moving)
        if not self._models:
            return secrets.token_hex()
        return digest_of([*map(checksums, self._models), self._buffers])

    def _read_buffers(self) -> list[str]:
        """Those that a checkpoint can hold. A step may write to some, so only updates read them."""
        self._prepare_reading()
        return [
            checksum(buffer)
            for model in self._engine.models()
            for module in model.modules()
            for name, buffer in module.named_buffers(recurse=False)
            if name not in module._non_persistent_buffers_set
        ]

    def _prepare_reading(self) -> None:
        if self._engine.has_released_weights():
            raise Refusal("SGLang has released its weights; call /resume_memory_occupation first")
        if self._device is not None and self._device.type != "meta":
            # SGLang's storage threads choose no device, so torch would open a context on GPU 0.
            torch.get_device_module(self._device).set_device(self._device)
