"""The simulated hardware and models. Their figures are estimates from data sheets.

A *host* is one replica's share of a server with eight GPUs and about 1 TiB of DRAM for KV. Its
drive is much smaller than a real one, so that a run can fill it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

GIB = 1 << 30
BLOCK_TOKENS = 512  # of vLLM's cache, of the stored objects, and of the traces
PROMPT_TOKENS_MAX = 128 << 10
# What the engines and nodes really hold of one block, in place of Host.block_bytes.
TINY_BLOCK_BYTES = 8 << 10
OBJECT_BYTES = TINY_BLOCK_BYTES + (4 << 10)  # on a node, with a header that a real block dwarfs
# Bytes a second. Reads and writes share the drive. The network has its rate in each direction.
DRIVE_RATE = 6e9
NETWORK_RATE = 10e9
BUCKET_RATE = 2e9  # for one host
BUCKET_SECONDS = 0.02  # until the first byte of a read
LOOKUP_SECONDS = 0.0002  # an assumption for the network and the node
_DATA_FILE_STEP_MIB = 64
_SLAB_MIB = 64
_SMALL_DRAM_STEP_MIB = 2
_VLLM_BLOCK_TOKENS = 16  # its default


@dataclass(frozen=True)
class Host:
    """Times are in seconds."""

    gpus: int
    layers: int
    cache_bytes: int  # of vLLM's KV cache, on all GPUs
    # The real sizes of its node's tiers. Above 64 MiB, a node needs multiples of that.
    dram_mib: int
    data_file_mib: int
    pcie_rate: float  # bytes a second, to all GPUs
    token_bytes: int  # of one KV cache group
    step_seconds: float  # to read the weights
    token_seconds: float  # to compute one token without its attention
    pair_seconds: float  # of a computed token and an earlier one
    context_seconds: float  # to read one token's KV
    windows: tuple[int, ...] = ()  # in tokens, of the groups beside that with full attention
    # The connector then takes its true CPU time: the engine plans every step, and has vLLM's
    # default blocks and the weights of all layers. The tiers' sizes do not hold.
    is_detailed: bool = False
    drives: int = 1  # they share data_file_mib and DRIVE_RATE. 0: it has DRAM alone

    def with_drives(self, drives: int) -> Host:
        if not drives:
            return replace(self, drives=0, data_file_mib=0)
        step_mib = drives * _DATA_FILE_STEP_MIB
        rounded_mib = -(-self.data_file_mib // step_mib) * step_mib
        return replace(self, drives=drives, data_file_mib=rounded_mib)

    def with_dram(self, caches: float) -> Host:
        """So many times vLLM's KV cache, or the nearest size that a node can have."""
        mib = caches * self.cache_bytes / self.block_bytes * OBJECT_BYTES / (1 << 20)
        step_mib = _SLAB_MIB if mib > _SLAB_MIB else _SMALL_DRAM_STEP_MIB
        return replace(self, dram_mib=max(1, round(mib / step_mib)) * step_mib)

    def in_detail(self) -> Host:
        return replace(self, is_detailed=True)

    @property
    def block_tokens(self) -> int:
        return _VLLM_BLOCK_TOKENS if self.is_detailed else BLOCK_TOKENS

    @property
    def block_bytes(self) -> int:
        return self.block_tokens * self.token_bytes

    @property
    def scale(self) -> int:
        """The simulated bytes for each real one."""
        return BLOCK_TOKENS * self.token_bytes // TINY_BLOCK_BYTES

    @property
    def dram_blocks(self) -> int:
        return (self.dram_mib << 20) // OBJECT_BYTES

    @property
    def drive_blocks(self) -> int:
        return (self.data_file_mib << 20) // OBJECT_BYTES

    @property
    def lowest_tier_blocks(self) -> int:
        return self.drive_blocks or self.dram_blocks

    def hit_bytes(self, tokens: int) -> int:
        return (tokens + sum(min(tokens, window) for window in self.windows)) * self.token_bytes

    def seconds(self, chunks: Iterable[range]) -> float:
        """Of a step that computes these positions of its requests."""
        return self.step_seconds + sum(map(self.chunk_seconds, chunks))

    def chunk_seconds(self, chunk: range) -> float:
        """What these positions of one request add to a step."""
        position = (chunk.start + chunk.stop) / 2
        computing = len(chunk) * (self.token_seconds + self.pair_seconds * position)
        return computing + self.context_seconds * chunk.stop


HOSTS = {
    # Llama 3 70B in fp8 on two H200
    "dense": Host(
        gpus=2,
        layers=80,
        cache_bytes=170 * GIB,
        dram_mib=40,  # for 267 GiB
        data_file_mib=128,  # for 853 GiB
        pcie_rate=50e9,
        token_bytes=160 << 10,
        step_seconds=0.015,
        token_seconds=1.6e-4,
        pair_seconds=2.4e-9,
        context_seconds=3.2e-8,
    ),
    # Gemma 3 12B with KV in fp8 on one H100
    "hybrid": Host(
        gpus=1,
        layers=48,
        cache_bytes=48 * GIB,
        dram_mib=128,  # for 171 GiB
        data_file_mib=320,  # for 427 GiB
        pcie_rate=48e9,
        token_bytes=32 << 10,
        step_seconds=0.01,
        token_seconds=5e-5,
        pair_seconds=3e-10,
        context_seconds=1.3e-8,
        windows=(1024,) * 5,
    ),
    # Llama 3.1 8B in bfloat16 on one H100
    "8b": Host(
        gpus=1,
        layers=32,
        cache_bytes=53 * GIB,
        dram_mib=24,  # for 128 GiB
        data_file_mib=128,  # for 683 GiB
        pcie_rate=48e9,
        token_bytes=128 << 10,
        step_seconds=0.006,
        token_seconds=2.5e-5,
        pair_seconds=8e-10,
        context_seconds=4.8e-8,
    ),
}
