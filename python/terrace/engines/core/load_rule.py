"""Decides whether a request waits for its stored tokens, or the GPU computes some of them.

The functions are pure, and know no engine. Times are in seconds.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

# A load is fast if it takes at most this share of the time to compute its tokens.
FAST_LOAD_SHARE = 0.25
# However busy the GPU is, a load may take only so many times as long as computing its tokens.
GPU_PRICE_MAX = 4
# Of the time to compute: what a silent node may cost a request that has the GPU to itself.
IDLE_LOSS_SHARE = 0.08
# A healthy load may take so many times as long as its estimate.
ESTIMATE_MARGIN = 2
# A healthy node may need so long for any load.
WAIT_SECONDS_MIN = 0.05
# However busy the GPU is, a request waits only so long for a slow disk.
PREFETCH_SECONDS_MAX = 300


@dataclass(frozen=True)
class OtherRequests:
    """The numbers of an engine's requests, without the one that is to load."""

    computing: int = 0  # that run on the GPU, or wait for it
    loading: int = 0  # that have a load in flight
    prefetching: int = 0  # that wait for a slow disk
    were_running: bool = False  # a moment ago, so further ones will probably come

    def __bool__(self) -> bool:
        return bool(self.computing or self.loading)


class LoadLimits(NamedTuple):
    """When a request gives its load up. With 0, the adapter's deadline applies."""

    stall_seconds: float = 0  # without progress
    link_seconds: float = 0  # for all its bytes. The link's time for other loads does not count
    healthy_seconds: float = 0  # that all its bytes may take although nothing is wrong


NO_LIMITS = LoadLimits()


def plain_load_limits(
    load_seconds: float, compute_seconds: float, others: OtherRequests
) -> LoadLimits | None:
    """The limits of a load for which the request waits. None: the request should begin to compute.

    `load_seconds`: with the link to itself. `compute_seconds`: of the same tokens, with the GPU to
    itself; 0 if that is unknown."""
    if not compute_seconds:
        return NO_LIMITS
    healthy_seconds = ESTIMATE_MARGIN * load_seconds
    is_brief = healthy_seconds <= WAIT_SECONDS_MIN and load_seconds <= compute_seconds
    is_fast = load_seconds <= FAST_LOAD_SHARE * compute_seconds
    if not others:
        # The GPU costs nothing, so the request waits only if a failure would cost it little.
        # But a front would delay the requests that will probably come.
        loss_seconds = IDLE_LOSS_SHARE * compute_seconds
        if healthy_seconds > loss_seconds and not (is_brief or (is_fast and others.were_running)):
            return None
        seconds = max(loss_seconds - load_seconds, healthy_seconds)
        return LoadLimits(seconds, seconds, healthy_seconds)
    # Computing delays each request that needs the GPU, and loading each one that needs the link.
    gpu_price = min((1 + others.computing) / (1 + others.loading), GPU_PRICE_MAX)
    spares_gpu = others.computing > 0 and load_seconds <= gpu_price * compute_seconds
    if not (is_brief or is_fast or spares_gpu):
        return None
    link_seconds = max(max(gpu_price, 1) * compute_seconds, healthy_seconds)
    return LoadLimits(compute_seconds, link_seconds, healthy_seconds)


def whole_load_seconds_max(
    load_seconds: float, compute_seconds: float, others: OtherRequests
) -> float | None:
    """For a request that cannot compute beside its load: how long all its bytes may take. None: it
    should compute. The arguments are those of plain_load_limits()."""
    if others and (limits := plain_load_limits(load_seconds, compute_seconds, others)):
        return limits.link_seconds
    if load_seconds > compute_seconds:
        return None
    return max(compute_seconds, ESTIMATE_MARGIN * load_seconds)


def prefetch_wait_seconds(
    memory_seconds: float, compute_seconds: float, others: OtherRequests
) -> float:
    """How long a request may wait while its node reads tokens from a slow disk to DRAM. It holds no
    GPU memory meanwhile. `memory_seconds`: to load them from there."""
    if not others.computing or plain_load_limits(memory_seconds, compute_seconds, others) is None:
        return 0
    # Without a cache, it would wait so long behind as many requests of its own size.
    requests = 1 + others.computing + others.loading + others.prefetching
    return min(requests * compute_seconds, PREFETCH_SECONDS_MAX)
