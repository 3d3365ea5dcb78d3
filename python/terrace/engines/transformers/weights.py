"""What identifies a transformers model, whatever its structure."""

from __future__ import annotations

import hashlib
from typing import Any

import torch
import transformers

from terrace.engines.core.identity.settings import digest_of, settings_of
from terrace.engines.core.identity.weights import WeightSamples
from terrace.engines.core.transformers_names import releases


class UnsupportedModel(ValueError):
    def __init__(self, model: Any, reason: str) -> None:
        name = type(model).__name__
        super().__init__(f"Terrace cannot reuse KV with {name}: {reason} ({releases()})")


class Weights:
    """`inner` is `model` without a wrapper, such as PEFT's. `config` is that of its text layers."""

    def __init__(self, model: Any) -> None:
        """Raises UnsupportedModel."""
        modules = model.modules() if isinstance(model, torch.nn.Module) else ()
        inner: Any = next((m for m in modules if isinstance(m, transformers.PreTrainedModel)), None)
        if inner is None or inner.get_output_embeddings() is None:
            raise UnsupportedModel(model, "it has no head; load it with AutoModelForCausalLM")
        devices = sorted({str(parameter.device) for parameter in model.parameters()})
        if len(devices) > 1 or inner.device.type not in ("cpu", "cuda"):
            raise UnsupportedModel(
                model, f"it is on {' and '.join(devices)}; move it to the CPU or to one CUDA device"
            )
        self.model, self.inner, self.device = model, inner, inner.device
        self.config = inner.config.get_text_config(decoder=True)
        self._versions, self._samples = self._current_versions(), WeightSamples([model])

    def settings_digest(self) -> str:
        return digest_of(settings_of(self.model.config, ""))

    def weights_digest(self) -> str:
        """Of every byte in memory. The files do not show what the user has trained or merged."""
        digest = hashlib.sha256()
        for name, tensor in (*self.model.named_parameters(), *self.model.named_buffers()):
            digest.update(f"{name} {tensor.dtype} {list(tensor.shape)}\n".encode())
            digest.update(tensor.detach().reshape(-1).view(torch.uint8).cpu().numpy())
        return digest.hexdigest()

    @property
    def changed(self) -> bool:
        """Whether a parameter was written, added, replaced or moved. The versions show edits of
        single values, but not the writes of fused optimizers or those through `.data`."""
        return self._current_versions() != self._versions or self._samples.changed()

    def _current_versions(self) -> list[tuple[int, int]]:
        return [
            (each.data_ptr(), 0 if each.is_inference() else each._version)
            for each in self.model.parameters()
        ]
