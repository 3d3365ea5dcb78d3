"""The module around an attention layer: it projects the layer's inputs, and applies RoPE.

vLLM has models of its own, and runs the others with the code of transformers.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch

from terrace.engines.core.documents.repair import Queries
from terrace.engines.core.features import Refusal

_APPLY_ROPE = "apply_rotary_pos_emb"  # a function beside each model of transformers


@contextlib.contextmanager
def replaced_forward(module: Any, forward: Callable[..., Any]) -> Iterator[None]:
    """A hook of torch would miss direct calls."""
    own = vars(module).get("forward")
    module.forward = forward
    try:
        yield
    finally:
        del module.forward
        if own is not None:
            module.forward = own


def before_forward(
    module: Any, call: Callable[..., None]
) -> contextlib.AbstractContextManager[None]:
    """Calls call(arguments) before each forward()."""
    forward = module.forward

    def watched(*arguments: Any, **named: Any) -> Any:
        call(*arguments, **named)
        return forward(*arguments, **named)

    return replaced_forward(module, watched)


class OwnAttention:
    """In a model of vLLM's own. K and inputs have a row for each token."""

    def __init__(self, module: Any) -> None:
        self.module = module
        self.rope: Any = getattr(module, "rotary_emb", None)  # layers may share it

    def watching_k(self, keep: Callable[[torch.Tensor], None]) -> Any:
        """A context in which keep() gets K before RoPE, in all layers with the same `rope`."""

        def before(_positions: Any, _q: Any, k: Any = None, *_: Any, **__: Any) -> None:
            if k is not None:
                keep(k.clone())  # RoPE may work in place

        return contextlib.nullcontext() if self.rope is None else before_forward(self.rope, before)

    def inputs(
        self, arguments: Sequence[torch.Tensor], plain_k: torch.Tensor | None, head_size: int
    ) -> tuple[Queries, torch.Tensor, torch.Tensor, torch.Tensor]:
        """The queries, K, V and K before RoPE, as Seen has them. `arguments`: of the attention
        layer. `plain_k`: from watching_k(), if that has seen it."""
        given = (*arguments[:3], arguments[1] if plain_k is None else plain_k)
        q, k, v, plain = (x.reshape(len(x), -1, head_size) for x in given)
        return q.__getitem__, k, v, plain

    def rotated(self, k: torch.Tensor, positions: torch.Tensor) -> torch.Tensor:
        """`k`: [tokens, heads, head size]. Raises Refusal."""
        if self.rope is None:
            raise Refusal("a layer has no RoPE, so its K cannot be moved")
        keys = k.flatten(1).clone()
        # The CUDA kernel wants a query with a multiple of K's heads.
        return self.rope(positions, torch.zeros_like(keys), keys)[1].view(k.shape)

    def rope_table(self) -> tuple[torch.Tensor, bool]:
        """The cosines and sines by position, and whether RoPE pairs neighbouring dimensions."""
        return self.rope.cos_sin_cache, not self.rope.is_neox_style

    def project(self, inputs: torch.Tensor, positions: torch.Tensor) -> None:
        self.module(positions=positions, hidden_states=inputs)


class TransformersAttention(OwnAttention):
    """In a model of transformers. The model computes the angles once, and each layer calls a
    function with them. Tensors have a batch of one as their first dimension."""

    def __init__(self, module: Any, rope: _TransformersRope) -> None:
        self.module, self.rope = module, rope
        self._names = inspect.unwrap(module.forward).__globals__

    @contextlib.contextmanager
    def watching_k(self, keep: Callable[[torch.Tensor], None]) -> Iterator[None]:
        if (apply := self._names.get(_APPLY_ROPE)) is None:
            yield
            return

        def watched(q: torch.Tensor, k: torch.Tensor, *more: Any, **named: Any) -> Any:
            keep(k[0].transpose(0, 1).clone())
            return apply(q, k, *more, **named)

        self._names[_APPLY_ROPE] = watched
        try:
            yield
        finally:
            self._names[_APPLY_ROPE] = apply

    def rotated(self, k: torch.Tensor, positions: torch.Tensor) -> torch.Tensor:
        if _APPLY_ROPE not in self._names or not self.rope.is_fixed:
            raise Refusal("its RoPE is unknown, or changes with the length of the prompt")
        by_head = k.transpose(0, 1)[None]
        _, rotated = self._names[_APPLY_ROPE](by_head[:, :1], by_head, *self.rope.angles(positions))
        return rotated[0].transpose(0, 1).contiguous()

    def rope_table(self) -> tuple[torch.Tensor, bool]:
        return self.rope.table, False

    def project(self, inputs: torch.Tensor, positions: torch.Tensor) -> None:
        angles = self.rope.angles(positions)
        self.module(hidden_states=inputs[None], position_embeddings=angles, attention_mask=None)


class _TransformersRope:
    def __init__(self, module: Any, like: torch.Tensor, positions_max: int) -> None:
        self._module, self._like, self._positions_max = module, like, positions_max
        kind = str(getattr(module, "rope_type", "dynamic"))
        self.is_fixed = "dynamic" not in kind and "longrope" not in kind

    def angles(self, positions: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        cos, sin = self._module(self._like, positions[None])
        return cos, sin

    @functools.cached_property
    def table(self) -> torch.Tensor:
        """As that of vLLM. transformers has each angle twice."""
        angles = self.angles(torch.arange(self._positions_max, device=self._like.device))
        return torch.cat([each[0].chunk(2, -1)[0] for each in angles], -1)


def attentions_of(
    model: Any, layers: Sequence[Any], like: torch.Tensor, positions_max: int
) -> list[OwnAttention]:
    """One for each of vLLM's attention layers. `like` has the model's type and device."""
    parents = {child: each for each in model.modules() for child in each.children()}
    around = [parents[layer] for layer in layers]
    if "position_embeddings" not in inspect.signature(around[0].forward).parameters:
        return list(map(OwnAttention, around))
    module = next(
        (each.rotary_emb for each in model.modules() if hasattr(each, "rotary_emb")), None
    )
    rope = _TransformersRope(module, like, positions_max)
    return [TransformersAttention(each, rope) for each in around]
