"""Keeps the tensors of a model as vLLM's compiled code and CUDA graphs know them.

Both read a tensor by the type and the address that it had at the start, and check neither. Some
layers replace a tensor when they run uncompiled, as a side pass runs them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import torch

from terrace.engines.core.features import Refusal

_HELPERS = ("impl", "quant_method")  # objects of a layer that are no modules, but have tensors


class _Kept(NamedTuple):
    """A tensor, or a container of tensors, and where the model has it."""

    module: str
    holder: Any
    key: Any
    value: Any
    data: torch.Tensor | None = None  # holds the memory, also if the tensor gets other data
    contents: torch.Tensor | None = None


class ModelTensors:
    def __init__(self, model: torch.nn.Module) -> None:
        self._model = model
        self._kept: list[_Kept] | None = None

    def keep(self, *, contents: bool = False) -> None:
        """Before uncompiled code of the model runs. Further calls do nothing until restore().
        `contents`: also copies the buffers to the host, which waits for the device."""
        if self._kept is not None:
            return
        copied = set(map(id, self._model.buffers())) if contents else set()
        self._kept = [
            each
            for name, module in self._model.named_modules()
            for owner in (module, *map(vars(module).get, _HELPERS))
            for each in _kept_of(name, getattr(owner, "__dict__", {}), copied, depth=2)
        ]

    def restore(self) -> None:
        """Puts back what has changed since keep(), and then raises Refusal."""
        kept, self._kept = self._kept or [], None
        if changed := [f"{each.module}.{each.key}" for each in kept if _put_back(each)]:
            raise Refusal(
                f"an extra forward pass has changed the model's tensor {changed[0]}, which "
                "compiled code would misread. The connector has put it back"
            )


def _kept_of(module: str, holder: Any, copied: set[int], depth: int) -> Iterator[_Kept]:
    """A module has its parameters and buffers in dicts."""
    for key, each in holder.items() if isinstance(holder, dict) else enumerate(holder):
        if isinstance(each, dict | list | tuple):
            if each and depth and (inner := list(_kept_of(module, each, copied, depth - 1))):
                yield from (_Kept(module, holder, key, each), *inner)
        elif isinstance(each, torch.Tensor) and each.layout is torch.strided:
            contents = _bytes(each) if id(each) in copied else None
            yield _Kept(module, holder, key, each, each.data, contents)


def _put_back(kept: _Kept) -> bool:
    """False: it has not changed."""
    _, holder, key, value, data, contents = kept
    if isinstance(holder, dict):
        changed, holder[key] = holder.get(key) is not value, value
    elif changed := key >= len(holder) or holder[key] is not value:
        holder[key : key + 1] = [value]
    if data is None:
        return changed
    if _form(value) != _form(data):
        changed, value.data = True, data
    if contents is not None and not torch.equal(_bytes(data), contents):
        data.copy_(contents.view(data.dtype).view(data.shape))
        return True
    return changed


def _form(tensor: torch.Tensor) -> tuple[Any, ...]:
    return tensor.data_ptr(), tensor.dtype, tensor.shape, tensor.stride()


def _bytes(tensor: torch.Tensor) -> torch.Tensor | None:
    """A copy on the host. Values would not do, because NaN equals nothing."""
    if tensor.is_meta or not tensor.numel():
        return None
    copy = torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu").copy_(tensor)
    return copy.view(-1).view(torch.uint8)
