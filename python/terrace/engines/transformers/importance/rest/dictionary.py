"""A dropped K or V is a sum of a few atoms of a dictionary.

Lexico (2024) has a dictionary for each layer, and SparseCache (2025) one for all layers. K is coded
before RoPE, because then its dictionary does not depend on the position.
"""

from __future__ import annotations

import dataclasses

import torch

from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.packing import packed, tensor_digest, unpacked
from terrace.engines.transformers.importance.rest.coded import Coded

TERMS = 8
_VECTORS_AT_ONCE = 4096
_RIDGE = 1e-4  # atoms may be nearly parallel


def sparse_codes(
    vectors: torch.Tensor, atoms: torch.Tensor, terms: int
) -> tuple[torch.Tensor, torch.Tensor]:
    """Orthogonal matching pursuit: the atoms and the coefficients, each [vectors, terms]."""
    if len(vectors) > _VECTORS_AT_ONCE:
        parts = [sparse_codes(part, atoms, terms) for part in vectors.split(_VECTORS_AT_ONCE)]
        return torch.cat([each[0] for each in parts]), torch.cat([each[1] for each in parts])
    chosen, residual = vectors.new_zeros(len(vectors), 0, dtype=torch.long), vectors
    for count in range(1, terms + 1):
        chosen = torch.cat([chosen, (residual @ atoms.T).abs_().argmax(1, keepdim=True)], 1)
        used = atoms[chosen]
        gram = (used[:, :, None] * used[:, None]).sum(-1) + _RIDGE * torch.eye(count).to(atoms)
        weights = torch.linalg.solve(gram, (used * vectors[:, None]).sum(-1))
        residual = vectors - (weights[..., None] * used).sum(1)
    return chosen, weights


def train_atoms(vectors: torch.Tensor, count: int, rounds: int = 4) -> torch.Tensor:
    """[count, size], of length 1. Sparse codes and least squares take turns."""
    normalize = torch.nn.functional.normalize
    random = torch.Generator().manual_seed(0)
    atoms = normalize(vectors[torch.randint(len(vectors), (count,), generator=random)])
    # The first layer has equal vectors for equal tokens.
    atoms = normalize(atoms + 0.01 * torch.randn(atoms.shape, generator=random).to(atoms))
    for _ in range(rounds):
        chosen, weights = sparse_codes(vectors, atoms, TERMS)
        codes = vectors.new_zeros(len(vectors), count).scatter_add_(1, chosen, weights)
        gram = codes.T @ codes
        pull = _RIDGE * gram.diagonal().mean()  # an unused atom stays as it is
        gram.diagonal().add_(pull)
        atoms = normalize(torch.linalg.solve(gram, codes.T @ vectors + pull * atoms))
    return atoms


@dataclasses.dataclass(frozen=True)
class Dictionary(Coded):
    # [layers or 1, K or V, atoms, head size]
    atoms: torch.Tensor = dataclasses.field(repr=False, compare=False)
    terms: int = TERMS  # each takes 4 bytes
    digest: str = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "digest", tensor_digest(self.atoms))

    def encode(self, context: Context) -> torch.Tensor:
        layers = []
        for layer, kv in enumerate(context.kv_before_rope()):
            planes = zip(
                kv.float().flatten(0, 1).unbind(1), self._atoms(context, layer), strict=True
            )
            chosen, weights = zip(*(sparse_codes(*x, self.terms) for x in planes), strict=True)
            layers.append(packed(torch.cat(chosen, 1).short(), torch.cat(weights, 1).half()))
        return torch.stack(layers).unflatten(1, context.shape[1:])

    def decode(
        self, context: Context, layer: int, codes: torch.Tensor, tokens: torch.Tensor
    ) -> torch.Tensor:
        parts = unpacked(codes, (torch.int16, 2 * self.terms), (torch.float16, 2 * self.terms))
        chosen, weights = (part.chunk(2, 1) for part in parts)
        k, v = (
            torch.nn.functional.embedding_bag(
                i.int(), atoms, mode="sum", per_sample_weights=w.float()
            )
            for i, w, atoms in zip(chosen, weights, self._atoms(context, layer), strict=True)
        )
        return torch.stack([context.decoder.rope_at(tokens)(k[:, None])[:, 0], v], 1)

    def _atoms(self, context: Context, layer: int) -> torch.Tensor:
        shape, (layers, _, count, size) = context.decoder.shape, self.atoms.shape
        if layers not in (1, shape.layers) or size != shape.head_size or count > 1 << 15:
            raise ValueError(
                f"a dictionary of the shape {list(self.atoms.shape)} does not fit a model with "
                f"{shape.layers} layers and heads of {shape.head_size}; train one for this model"
            )
        return self.atoms[layer % layers].to(context.decoder.device, torch.float32)
