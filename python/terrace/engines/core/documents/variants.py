"""Variants of a document, as in Cache-Craft (SIGMOD 2025): its KV as computed behind other
documents, with notes on how much it depends on them. The formulas are pure."""

from __future__ import annotations

import itertools
import math
import struct
from array import array
from collections.abc import Sequence
from dataclasses import dataclass

from terrace.documents import QUALITIES, DocumentId

CONTEXT_MAX = 32  # of the documents before it, the notes have the nearest ones
MARK_BYTES = 8  # of a document's digest, which stand for it in the notes
_HEAD = struct.Struct("<32sBBxxf")  # digest, quality, documents before it, impact
_BEFORE = struct.Struct(f"<{MARK_BYTES}sf")


@dataclass(frozen=True)
class Variant:
    name: DocumentId  # of its chunks
    before: tuple[tuple[bytes, float], ...]  # each earlier document's mark, and the attention to it
    impact: float  # the paper's CCI, from 0.5 to 1
    outward: array[float]  # each token's attention to the earlier documents

    @staticmethod
    def impact_of(inter: Sequence[float], intra: float, lengths: Sequence[int], own: int) -> float:
        """`inter`: the attention to each earlier document, which have `lengths` tokens. `intra`:
        that within the `own` tokens of this one."""
        outside = sum(each / (own * length) for each, length in zip(inter, lengths, strict=True))
        return 1 / (1 + math.exp(-outside / max(intra / own**2, 1e-30)))

    def overlap(self, now: Sequence[bytes]) -> float:
        """How much of its context it finds again behind the documents with these marks, from 0 to
        1. Another order lowers it."""
        total = sum(weight for _, weight in self.before)
        if not total > 0:
            return float(not now)
        common = [(now.index(mark), weight) for mark, weight in self.before if mark in now]
        swapped = [a[0] > b[0] for a, b in itertools.combinations(common, 2)]
        return (
            sum(weight for _, weight in common) / total * (1 - sum(swapped) / (len(swapped) or 1))
        )

    def share_to_repair(self, now: Sequence[bytes], scale: float) -> float:
        """The paper's CFO; `scale` is its alpha."""
        return min(max(scale * self.impact * (1 - self.overlap(now)), 0.0), 1.0)

    @staticmethod
    def packed_bytes(tokens: int) -> int:
        """It depends on the document alone, so a reader needs no lookup."""
        return _HEAD.size + CONTEXT_MAX * _BEFORE.size + 4 * tokens

    def pack(self) -> bytes:
        quality = QUALITIES.index(self.name.quality)
        head = _HEAD.pack(self.name.digest, quality, len(self.before), self.impact)
        before = b"".join(_BEFORE.pack(*each) for each in self.before)
        return head + before.ljust(CONTEXT_MAX * _BEFORE.size, b"\0") + self.outward.tobytes()

    @staticmethod
    def unpack(packed: bytes) -> Variant:
        digest, quality, count, impact = _HEAD.unpack_from(packed)
        before = tuple(_BEFORE.iter_unpack(packed[_HEAD.size :][: count * _BEFORE.size]))
        outward = array("f", packed[Variant.packed_bytes(0) :])
        return Variant(
            DocumentId(digest, len(outward), QUALITIES[quality]), before, impact, outward
        )
