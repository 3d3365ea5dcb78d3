"""The layers of a transformers model, with the attention left to the caller.

This is the only file that knows the structure of a model. It changes nothing in the model, so the
user can go on calling it as usual.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import torch
import transformers

from terrace.engines.core.documents.memory import KvShape
from terrace.engines.transformers.weights import UnsupportedModel, Weights

MODEL_TYPES = ("llama", "mistral", "qwen2", "qwen3")
# The other types change their frequencies with the length of the sequence.
_ROPE_TYPES = ("default", "linear", "llama3", "yarn")
_DTYPES = (torch.float32, torch.float16, torch.bfloat16)

# (layer, Q, K, V) -> output. All are [tokens, heads, head_size], and Q and K are before RoPE.
LayerAttention = Callable[[int, torch.Tensor, torch.Tensor, torch.Tensor], torch.Tensor]


class Decoder(Weights):
    def __init__(self, model: Any) -> None:
        """Raises UnsupportedModel."""
        if reason := self.refusal(model):
            raise UnsupportedModel(model, reason)
        super().__init__(model)
        self._text = self.language_model(model)
        self._layers = self._text.layers
        attention = self._layers[0].self_attn
        self.scaling: float = attention.scaling  # of the attention logits
        self.shape = KvShape(
            len(self._layers), self.config.num_key_value_heads, attention.head_dim, model.dtype
        )

    @staticmethod
    def language_model(model: Any) -> Any:
        """The module with the layers, which has no head."""
        return getattr(model, "model", model)

    @classmethod
    def refusal(cls, model: Any) -> str:
        """Why this class cannot compute the model's layers. Empty: it can."""
        config: Any = getattr(cls.language_model(model), "config", None)
        if (kind := getattr(config, "model_type", None)) not in MODEL_TYPES:
            return f"its model_type is {kind!r}; use one of {', '.join(MODEL_TYPES)}"
        rope, dtype = config.rope_parameters["rope_type"], model.dtype
        problems = {
            "it has an adapter; merge that into the weights": hasattr(model, "peft_config"),
            "it has a sliding window; use a model with full attention": (
                getattr(config, "sliding_window", None) is not None
                or any(transformers.DynamicCache(config=config).is_sliding)
            ),
            f"its rope_type is {rope!r}; use one of {', '.join(_ROPE_TYPES)}": (
                rope not in _ROPE_TYPES
            ),
            f"its dtype is {dtype}; use float32, float16 or bfloat16": dtype not in _DTYPES,
        }
        return next((text for text, present in problems.items() if present), "")

    def embed(self, tokens: Sequence[int]) -> torch.Tensor:
        return self._text.embed_tokens(torch.tensor(tokens, device=self.device))

    def forward(self, tokens: Sequence[int], attend: LayerAttention) -> torch.Tensor:
        """The hidden states of the tokens after the last layer."""
        x = self.embed(tokens)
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
        return self.model.lm_head(self._text.norm(hidden)).float()

    def rope(self, position: int, tokens: int) -> Callable[[torch.Tensor], torch.Tensor]:
        """Rotates Q or K, [..., tokens, heads, head_size], to the positions from `position` on."""
        return self.rope_at(torch.arange(position, position + tokens, device=self.device))

    def rope_at(self, positions: torch.Tensor) -> Callable[[torch.Tensor], torch.Tensor]:
        """As rope(), with a position for each token."""
        like = torch.empty(0, dtype=self.shape.dtype, device=self.device)
        cos, sin = (part[0, :, None] for part in self._text.rotary_emb(like, positions[None]))

        def rotate(x: torch.Tensor) -> torch.Tensor:
            first, second = x.chunk(2, -1)
            return x * cos + torch.cat([-second, first], -1) * sin

        return rotate
