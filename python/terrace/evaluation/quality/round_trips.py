"""Sends the KV of a context through a node in each form, as an engine would.

KV is [layers, K or V, tokens, heads, head_size]. All calls raise terrace.Error if the node fails.
"""

from __future__ import annotations

import dataclasses
import uuid
from collections.abc import Sequence

import torch

import terrace
from terrace.engines.core.documents.memory import KvShape
from terrace.engines.transformers.small_store import EXACT_FIRST, EXACT_LAST, pieces_of
from terrace.engines.transformers.store import Document, Store
from terrace.hot_cold import Scores

BLOCK_TOKENS = 16
DEADLINE = 600.0  # seconds; a measurement waits for a busy machine
_SAVE_RING_BYTES = 256 << 20
_ENDS = (EXACT_FIRST // BLOCK_TOKENS, EXACT_LAST // BLOCK_TOKENS)


@dataclasses.dataclass(frozen=True)
class Loaded:
    kv: torch.Tensor
    bits: float  # for each value, without the exact ends
    bits_with_ends: float


class Paged:
    """Saves and loads blocks of 16 tokens. K is after RoPE, as in vLLM."""

    def __init__(self, endpoint: str, shape: KvShape, *, fp8: bool = False) -> None:
        self.client = terrace.Client(
            endpoint, device="cpu", deadline=DEADLINE, node_patience=10, wait_for_node=True,
            save_ring_bytes=_SAVE_RING_BYTES,
        )  # fmt: skip
        layers = shape.geometry()["layers"]
        if fp8:
            layers = [dataclasses.replace(each, dtype="fp8_e4m3") for each in layers]
        self._model = terrace.Fingerprint("quality", tokens_per_chunk=BLOCK_TOKENS, layers=layers)

    def round_trip(self, kv: torch.Tensor, form: str, scores: Scores | None = None) -> Loaded:
        """`form`: "plain", "exact" or "hot". Leaves nothing on the node."""
        open_ = self.client.namespace if form == "plain" else self.client.coded_namespace
        namespace = open_(f"quality-{form}", self._model)
        blocks, name = range(kv.shape[2] // BLOCK_TOKENS), uuid.uuid4().bytes
        keys = namespace.raw_keys([name + str(block).encode() for block in blocks])
        saved, into = kv.cpu().contiguous(), torch.zeros(kv.shape, dtype=kv.dtype)
        coding = "hot" if form == "hot" else "exact"
        whole = terrace.Blocks(namespace, _pool(saved), keys, blocks, form=coding, scores=scores)
        self.client.save_blocks([whole], in_parts=True).wait().check()

        def load(ends: tuple[int, int]) -> float:
            batch = terrace.Blocks(
                namespace, _pool(into), keys, blocks, form=coding, exact_ends=ends
            )
            return 8 * self.client.load_blocks([batch]).wait().check().bytes / int(kv.numel())

        bits = load((0, 0))
        bits_with_ends = load(_ENDS) if form == "hot" else bits
        namespace.erase_chunks(keys).wait()
        return Loaded(into.to(kv.device), bits, bits_with_ends)


def small_round_trip(store: Store, tokens: Sequence[int], kv: torch.Tensor) -> Loaded:
    """Through the store of a DocumentModel with form="small". K is before RoPE."""
    name = terrace.DocumentId.root((), uuid.uuid4().bytes).then(tokens)
    store.save(Document(name, tokens), lambda into: into.copy_(kv))
    store.flush()
    store.load([document := Document(name, tokens)])
    if document.kv is None:
        raise terrace.Error(terrace.Status.NOT_FOUND, "the node has not kept the small form")
    pieces = zip(pieces_of(len(tokens)), document.sizes, strict=True)
    coded = sum(size for piece, size in pieces if not piece.exact)
    values = kv[:, :, EXACT_FIRST:-EXACT_LAST].numel()
    return Loaded(document.kv, 8 * coded / values, 8 * sum(document.sizes) / kv.numel())


def _pool(kv: torch.Tensor) -> terrace.Pool:
    block, blocks = kv[0, 0, :BLOCK_TOKENS].nbytes, kv.shape[2] // BLOCK_TOKENS
    return terrace.Pool(
        [
            terrace.Plane(kv[layer, v].data_ptr(), block, block, blocks, layer, bool(v))
            for layer in range(len(kv))
            for v in (0, 1)
        ]
    )
