"""Compares a rank's weights with the model's files, for an adapter that SGLang attaches late.

SGLang records only updates from disk, and a trainer can write to the parameters. The comparison
knows how SGLang joins and divides the tensors of a dense model. Other weights count as changed.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Mapping
from typing import Any

import safetensors
import torch

from terrace.engines.core.identity.checkpoint import Checkpoint
from terrace.engines.core.identity.weights import named_weights

_SECONDS_MAX = 60.0  # the scheduler waits meanwhile
_JOINED = {"qkv_proj": ("q_proj", "k_proj", "v_proj"), "gate_up_proj": ("gate_proj", "up_proj")}


def difference_from_files(model: torch.nn.Module, checkpoint: Checkpoint) -> str:
    """Why the model may not have the weights of these files. Empty: every value is equal."""
    deadline = time.monotonic() + _SECONDS_MAX
    with contextlib.ExitStack() as stack:
        files: dict[str, Any] = {}  # by the name of a tensor
        for path in checkpoint.files:
            if path.suffix == ".safetensors":
                file = stack.enter_context(safetensors.safe_open(path, "pt"))
                files.update(dict.fromkeys(file.keys(), file))
        for name, weight in named_weights(model).items():
            if time.monotonic() > deadline:
                return f"the comparison with the files took more than {_SECONDS_MAX:.0f} s"
            parts = _tensors_of(name, files)
            if not parts:
                return f"the adapter cannot find {name} in the model's safetensors files"
            module = model.get_submodule(name.rpartition(".")[0])
            actual = weight.detach().cpu()
            if not any(actual.equal(each.to(actual.dtype)) for each in _shards(parts, module)):
                return f"{name} differs from the model's files"
    return ""


def _tensors_of(name: str, files: Mapping[str, Any]) -> list[torch.Tensor]:
    """Those that SGLang joins to this parameter. Empty: the files lack one."""
    names = [name]
    for joined, parts in _JOINED.items():
        if joined in name and name not in files:
            names = [name.replace(joined, part) for part in parts]
    if not all(each in files for each in names):
        return []
    return [torch.atleast_1d(files[each].get_tensor(each)) for each in names]


def _shards(parts: list[torch.Tensor], module: Any) -> Iterator[torch.Tensor]:
    """What this rank may have of the tensors. The parameter's shape selects one of these."""
    from sglang.srt.runtime_context import get_parallel

    if vocabulary := getattr(module, "shard_indices", None):
        rows = parts[0][vocabulary.org_vocab_start_index : vocabulary.org_vocab_end_index]
        padding = rows.new_zeros(vocabulary.num_org_vocab_padding, *rows.shape[1:])
        yield torch.cat([rows, padding])
        return
    rank = getattr(module, "tp_rank", get_parallel().tp_rank)
    ranks = getattr(module, "tp_size", get_parallel().tp_size)
    copies = getattr(module, "num_kv_head_replicas", 1)
    first, *others = parts
    own_rows = [each.tensor_split(ranks // copies)[rank // copies] for each in others]
    yield torch.cat([first.tensor_split(ranks)[rank], *own_rows])
    if not others:
        yield first.tensor_split(ranks, dim=-1)[rank]
        yield first
