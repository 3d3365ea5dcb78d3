"""The layers of a transformers model, with the attention left to the caller.

This is the only file that knows the structure of a model. It changes nothing in the model, so the
user can go on calling it as usual.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from typing import Any

import torch

from terrace.engines.documents.memory import KvShape
from terrace.engines.identity.settings import digest_of, settings_of
from terrace.engines.identity.weights import WeightSamples

MODEL_TYPES = ("llama", "mistral", "qwen2", "qwen3")
# The other types change their frequencies with the length of the sequence.
_ROPE_TYPES = ("default", "linear", "llama3", "yarn")
_DTYPES = (torch.float32, torch.float16, torch.bfloat16)

# (layer, Q, K, V) -> output. All are [tokens, heads, head_size], and Q and K are before RoPE.
LayerAttention = Callable[[int, torch.Tensor, torch.Tensor, torch.Tensor], torch.Tensor]


class UnsupportedModel(ValueError):
    def __init__(self, model: Any, reason: str) -> None:
        super().__init__(f"Terrace cannot reuse KV with {type(model).__name__}: {reason}")


def _refusal(model: Any) -> str:
    config = getattr(model, "config", None)
    if (kind := getattr(config, "model_type", None)) not in MODEL_TYPES:
        return f"its model_type is {kind!r}; use one of {', '.join(MODEL_TYPES)}"
    rope = model.config.rope_parameters["rope_type"]
    devices = sorted({str(parameter.device) for parameter in model.parameters()})
    problems = {
        "it has no head; load it with AutoModelForCausalLM": not hasattr(model, "lm_head"),
        "it has an adapter; merge that into the weights": hasattr(model, "peft_config"),
        "it has a sliding window; use a model with full attention": (
            getattr(config, "sliding_window", None) is not None
        ),
        f"its rope_type is {rope!r}; use one of {', '.join(_ROPE_TYPES)}": rope not in _ROPE_TYPES,
        f"its dtype is {model.dtype}; use float32, float16 or bfloat16": model.dtype not in _DTYPES,
        f"it is on {' and '.join(devices)}; move it to the CPU or to one CUDA device": (
            len(devices) > 1 or model.device.type not in ("cpu", "cuda")
        ),
    }
    return next((text for text, present in problems.items() if present), "")


class Decoder:
    def __init__(self, model: Any) -> None:
        """Raises UnsupportedModel."""
        if reason := _refusal(model):
            raise UnsupportedModel(model, reason)
        self.model, self.device = model, model.device
        self._layers = model.model.layers
        attention = self._layers[0].self_attn
        self.scaling: float = attention.scaling  # of the attention logits
        self.shape = KvShape(
            len(self._layers), model.config.num_key_value_heads, attention.head_dim, model.dtype
        )
        self._versions, self._samples = self._current_versions(), WeightSamples([model])

    def forward(self, tokens: Sequence[int], attend: LayerAttention) -> torch.Tensor:
        """The hidden states of the tokens after the last layer."""
        x = self.model.model.embed_tokens(torch.tensor(tokens, device=self.device))
        for number, layer in enumerate(self._layers):
            normed = layer.input_layernorm(x)
            q, k, v = (self.project(number, what, normed) for what in "qkv")
            x = x + layer.self_attn.o_proj(attend(number, q, k, v).flatten(1))
            x = x + layer.mlp(layer.post_attention_layernorm(x))
        return x

    @property
    def attentions(self) -> list[Any]:
        """The attention module of each layer."""
        return [layer.self_attn for layer in self._layers]

    def project(self, layer: int, what: str, inputs: torch.Tensor) -> torch.Tensor:
        """`what` is "q", "k" or "v". `inputs` are those of the layer's attention."""
        attention = self._layers[layer].self_attn
        x = getattr(attention, f"{what}_proj")(inputs).unflatten(1, (-1, self.shape.head_size))
        norm = getattr(attention, f"{what}_norm", None)
        return x if norm is None else norm(x)

    def logits(self, hidden: torch.Tensor) -> torch.Tensor:
        return self.model.lm_head(self.model.model.norm(hidden)).float()

    def rope(self, position: int, tokens: int) -> Callable[[torch.Tensor], torch.Tensor]:
        """Rotates Q or K, [..., tokens, heads, head_size], to the positions from `position` on."""
        return self.rope_at(torch.arange(position, position + tokens, device=self.device))

    def rope_at(self, positions: torch.Tensor) -> Callable[[torch.Tensor], torch.Tensor]:
        """As rope(), with a position for each token."""
        like = torch.empty(0, dtype=self.shape.dtype, device=self.device)
        cos, sin = (part[0, :, None] for part in self.model.model.rotary_emb(like, positions[None]))

        def rotate(x: torch.Tensor) -> torch.Tensor:
            first, second = x.chunk(2, -1)
            return x * cos + torch.cat([-second, first], -1) * sin

        return rotate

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
