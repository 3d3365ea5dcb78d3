"""Trains what some methods need for a model: the dictionaries, and the predictor of attention."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Callable, Iterable, Sequence

import safetensors
import safetensors.torch
import torch

from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.fetch.attention_predictor import (
    BLOCK_TOKENS,
    blocks_of,
    train_predictor,
)
from terrace.engines.transformers.importance.rest.dictionary import train_atoms
from terrace.engines.transformers.importance.scores import SINKS

ATOMS = 512
_VECTORS = 4096  # of each layer and plane, from all samples together
_QUERIES = 32  # of each sample


@dataclasses.dataclass(frozen=True)
class Trained:
    layer_atoms: torch.Tensor  # Lexico
    shared_atoms: torch.Tensor  # SparseCache
    predictor: Sequence[torch.Tensor]  # AttentionPredictor

    def save(self, path: str | os.PathLike[str]) -> None:
        tensors = {"layer_atoms": self.layer_atoms, "shared_atoms": self.shared_atoms}
        tensors |= {f"predictor.{i}": each for i, each in enumerate(self.predictor)}
        data = safetensors.torch.save({name: x.cpu().contiguous() for name, x in tensors.items()})
        with open(path, "wb") as file:
            file.write(data)

    @staticmethod
    def load(path: str | os.PathLike[str]) -> Trained:
        """ValueError: the file cannot be read, or save() has not written it."""
        try:
            tensors = safetensors.torch.load_file(os.path.expanduser(path))
            atoms = tensors.pop("layer_atoms"), tensors.pop("shared_atoms")
            return Trained(*atoms, [tensors[f"predictor.{i}"] for i in range(len(tensors))])
        except (OSError, KeyError, safetensors.SafetensorError) as error:
            raise ValueError(
                f"{path} is no result of `python -m terrace train`: {error}"
            ) from error


@torch.no_grad()  # type: ignore[untyped-decorator]
def train(
    decoder: Decoder,
    samples: Iterable[Sequence[int]],
    atoms: int = ATOMS,
    progress: Callable[[str], object] = lambda _: None,
) -> Trained:
    """`samples`: the token ids of typical texts, equally long, with at least 128 tokens each."""
    random, vectors, runs = torch.Generator().manual_seed(0), [], []

    def some(rows: torch.Tensor, count: int) -> torch.Tensor:
        return rows[..., torch.randperm(rows.shape[-2], generator=random)[:count], :]

    def see(_: int, attention: torch.Tensor) -> torch.Tensor:
        middle = attention[..., BLOCK_TOKENS:]  # an engine keeps the sinks, and predicts the others
        return blocks_of(torch.nn.functional.normalize(middle, 1, -1).mean(1))

    for tokens in samples:
        if len(tokens) < 4 * _QUERIES:
            raise ValueError(f"a sample has {len(tokens)} tokens; it needs {4 * _QUERIES}")
        context = Context(decoder, None, tokens)
        kv = context.kv_before_rope()[:, :, SINKS:].permute(0, 3, 1, 2, 4).flatten(2, 3)
        vectors.append(some(kv, _VECTORS))
        runs.append(context.observe_window(_QUERIES, see).flatten(0, 1))
    layers = some(torch.cat(vectors, 2), _VECTORS).float()
    shared = some(layers.transpose(0, 1).flatten(1, 2), 8 * _VECTORS)
    dictionaries = []
    for number, planes in enumerate([*layers, shared], 1):
        progress(f"dictionary {number} of {len(layers) + 1}")
        dictionaries.append(torch.stack([train_atoms(plane, atoms) for plane in planes]))
    progress("predictor")
    predictor = train_predictor(torch.cat(runs))
    return Trained(torch.stack(dictionaries[:-1]), dictionaries[-1][None], predictor)
