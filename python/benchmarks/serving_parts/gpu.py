"""The simulated GPUs. Their constants are estimates from data sheets, not measurements."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

BLOCK_TOKENS = 64
_EMPTY_STEP_SECONDS = 0.001


@dataclass(frozen=True)
class Gpu:
    """A model with KV in fp8 on its GPUs. Times are in seconds."""

    blocks: int  # of vLLM's cache; it is scaled down with the traces
    step: float  # to read the weights
    token: float  # to compute one token without its attention
    pair: float  # of a computed token and an earlier one
    context_token: float  # to read one token's KV
    token_bytes: int  # of the layers with full attention
    window_bytes: int  # of the others
    link_rate: float  # bytes per second from the host to all GPUs

    def seconds(self, requests: Iterable[tuple[int, int]]) -> float:
        """Of a step. For each request: the tokens that it computes, and its tokens after that."""
        work = sum(
            new * (self.token + self.pair * (end - new / 2)) + self.context_token * end
            for new, end in requests
        )
        return self.step + work if work else _EMPTY_STEP_SECONDS

    def load_seconds(self, tokens: int, has_checkpoint: bool) -> float:
        return (tokens * self.token_bytes + has_checkpoint * self.window_bytes) / self.link_rate


GPUS = {
    # Llama 3 70B on eight GPUs
    "dense": Gpu(4096, 0.01, 4e-5, 6e-10, 8e-9, 160 << 10, 0, 8 * 25e9),
    # Gemma 3 12B on one GPU
    "hybrid": Gpu(12_288, 0.01, 5e-5, 3e-10, 13e-9, 32 << 10, 160 << 20, 25e9),
}
