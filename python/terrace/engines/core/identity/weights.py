"""Whether the weights in an engine's memory have changed, by their contents. For all adapters.

An engine has many ways to new weights, and a trainer can write to the parameters itself. So no
adapter relies on being told. checksums() reads every byte, for the moments at which an engine
empties its cache. WeightSamples is cheap enough for every load and save.
"""

from __future__ import annotations

import collections
import contextlib
import hashlib
import operator
from collections.abc import Iterable, Iterator
from typing import Any

import torch

_ROW_WORDS = 4096
_ADDRESS = operator.methodcaller("data_ptr")
_SAMPLE_BYTES = 256  # of one tensor


def checksum(tensor: torch.Tensor) -> str:
    """Of every byte: the sums of the rows and of the columns of its 64-bit words, which the
    tensor's own device computes."""
    tensor = tensor.detach()
    if not _has_bytes(tensor):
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


def named_weights(model: torch.nn.Module) -> dict[str, torch.Tensor]:
    """The parameters and the scales of quantization."""
    scales = [each for each in model.named_buffers() if each[0].endswith("_scale")]
    return dict((*model.named_parameters(), *scales))


def checksums(model: torch.nn.Module) -> dict[str, str]:
    """Of named_weights(). Waits for the device."""
    return {name: checksum(tensor) for name, tensor in named_weights(model).items()}


class WeightSamples:
    """Some bytes of every parameter, as they were when this object was made.

    Training and merging change nearly all values of a tensor. An edit of a few values of a large
    tensor may go unnoticed."""

    def __init__(self, models: Iterable[torch.nn.Module], moving: str = "") -> None:
        """`moving`: a part of the names of parameters that the engine itself rearranges."""
        found = [
            (module._parameters, name, parameter)
            for model in models
            for path, module in model.named_modules()
            for name, parameter in module.named_parameters(recurse=False)
            if parameter.numel() and _has_bytes(parameter) and not (moving and moving in path)
        ]
        # An engine that offloads layers copies them to the same memory in turn.
        owners = collections.Counter({id(p): p.data_ptr() for _, _, p in found}.values())
        found = [each for each in found if owners[each[2].data_ptr()] == 1]
        self._owners, self._names = [each[0] for each in found], [each[1] for each in found]
        self._views: dict[torch.device, list[torch.Tensor]] = {}
        for _, _, parameter in found:
            self._views.setdefault(parameter.device, []).append(_spread_bytes(parameter))
        self._streams = {
            device: torch.cuda.Stream(device, priority=-1)
            for device in self._views
            if device.type == "cuda"
        }
        for device, stream in self._streams.items():
            stream.wait_stream(torch.cuda.current_stream(device))
        self._addresses, self._bytes = self._read_addresses(), list(self._read_bytes())

    def changed(self) -> bool:
        """Whether a parameter was written, replaced or moved. Reads on a stream of its own, so it
        does not wait for the engine's work. Any thread."""
        return self.were_moved() or self.were_written()

    def were_moved(self) -> bool:
        """The part of changed() that does not use the device."""
        return self._read_addresses() != self._addresses

    def were_written(self) -> bool:
        """The other part. Not for parameters that were moved, whose memory may be gone."""
        return not all(map(torch.equal, self._read_bytes(), self._bytes))

    def have_bytes_of(self, other: WeightSamples) -> bool:
        """Whether both found the same bytes when they were made."""
        same_devices = len(self._bytes) == len(other._bytes)
        return same_devices and all(map(torch.equal, self._bytes, other._bytes))

    def _read_addresses(self) -> list[int]:
        """Empty: a parameter is gone. Each step with a load or a save calls it."""
        try:
            return list(map(_ADDRESS, map(operator.getitem, self._owners, self._names)))
        except (KeyError, AttributeError):
            return []

    def _read_bytes(self) -> Iterator[torch.Tensor]:
        for device, views in self._views.items():
            with contextlib.ExitStack() as stack:
                if (stream := self._streams.get(device)) is not None:
                    # A new thread has device 0. Returning to its stream would make a context there.
                    stack.enter_context(torch.cuda.device(device))
                    stack.enter_context(torch.cuda.stream(stream))
                read = torch.cat(views).cpu()
            yield read


def _has_bytes(tensor: Any) -> bool:
    return not tensor.is_meta and tensor.layout is torch.strided


def _spread_bytes(tensor: torch.Tensor) -> torch.Tensor:
    """A view of bytes from all over the tensor. An odd step meets every byte of a value."""
    size = tensor.element_size()
    last = sum((n - 1) * step for n, step in zip(tensor.shape, tensor.stride(), strict=True))
    length = (last + 1) * size
    step = length // _SAMPLE_BYTES | 1
    return torch.empty(0, dtype=torch.uint8, device=tensor.device).set_(
        tensor.untyped_storage(), tensor.storage_offset() * size, (-(-length // step),), (step,)
    )
