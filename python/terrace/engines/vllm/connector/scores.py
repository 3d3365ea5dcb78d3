"""A request's scores, which move hot bits to the important KV of its prompt."""

from __future__ import annotations

import base64
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import torch

import terrace
from terrace.engines.core.warnings import Warnings


@dataclass(frozen=True)
class TokenScores:
    """One byte for each token and head, so that the scheduler only has to cut them."""

    heads: int  # 1, or the KV heads of all layers and tensor-parallel ranks
    values: bytes  # [token][layer][head]

    @staticmethod
    def read(params: object, warnings: Warnings) -> TokenScores | None:
        """Reads `"kv_transfer_params": {"kv_scores": {"heads": N, "values": BASE64}}`. A wrong
        value is logged and ignored, because it must not fail the request."""
        given = params.get("kv_scores") if params and isinstance(params, Mapping) else None
        if given is None:
            return None
        try:
            heads, values = given["heads"], base64.b64decode(given["values"], validate=True)
            if type(heads) is int and 0 < heads <= len(values) and len(values) % heads == 0:
                return TokenScores(heads, values)
        except (KeyError, TypeError, ValueError):
            pass
        warnings.log(
            '"kv_scores" in kv_transfer_params is ignored: it needs the number "heads", and in '
            '"values" the base64 of one byte for each token and head'
        )
        return None

    def of_blocks(self, blocks: Sequence[int], tokens: int) -> TokenScores | None:
        """A block that the scores do not cover gets the highest ones. They prefer nothing within
        it, and within a run they prefer the answer."""
        size = tokens * self.heads
        own = [self.values[i * size : (i + 1) * size] for i in blocks]
        if not own or len(own[0]) < size:
            return None
        return TokenScores(
            self.heads, b"".join(b if len(b) == size else b"\xff" * size for b in own)
        )

    def for_save(
        self,
        blocks: int,
        planes: Sequence[terrace.CodedPlane],
        layers: int,
        shard: int,
        shards: int,
    ) -> terrace.Scores | None:
        """The share of one of the model's `shards`. None: they are not for these planes."""
        heads = max(plane.first_head + plane.shape[1] for plane in planes)
        if self.heads not in (1, heads * shards) or heads % layers:
            return None
        scores = torch.frombuffer(bytearray(self.values), dtype=torch.uint8)
        scores = scores.view(blocks, -1, self.heads)
        if self.heads > 1:
            scores = scores.unflatten(2, (layers, shards, -1))[:, :, :, shard].flatten(2)
        values = array("f", scores.mT.float().contiguous().numpy().tobytes())
        return terrace.Scores(values, heads=scores.shape[2], tokens=scores.shape[1])
