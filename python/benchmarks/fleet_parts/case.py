"""What the runs of one case have in common."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from fleet_parts.hosts import HOSTS, Host

# They meet the first host when the measurement begins.
RESTARTS = ("restart", "kill")
COLD_REPLICAS = (*RESTARTS, "new-replica")
FAULTS = ("slow-drive", "frozen-node")
REPLACE = "replace"  # it meets all hosts: empty ones in a new cluster take their place
EVENTS = ("none", *COLD_REPLICAS, *FAULTS, REPLACE)
VLLM = "vllm"
SGLANG = "sglang"
HITS = "hits"
HALF_MISSES = "half-misses"
NO_REUSE = "no-reuse"
GENERATED = (HITS, HALF_MISSES, NO_REUSE)


@dataclass(frozen=True)
class Case:
    traffic: str  # one of GENERATED, or the path of a trace
    model: str
    router: str
    event: str
    replicas: int
    users: int  # for each replica
    seconds: float  # of the measurement
    fill: float  # the share of the drives that old prompts have filled before
    has_bucket: bool
    node_options: Sequence[str]
    drives: int = 1  # of each host
    dram: float | None = None  # of each host, in times vLLM's KV cache; None: that of the model
    warm_seconds: float | None = None  # before the measurement; None: by the traffic
    engine: str = VLLM
    page_tokens: int = 64  # of SGLang

    @property
    def host(self) -> Host:
        """Without reuse, the connector's CPU time is all that differs from an engine alone."""
        host = HOSTS[self.model].with_drives(self.drives)
        if self.dram is not None:
            host = host.with_dram(self.dram)
        return host.in_detail() if self.traffic == NO_REUSE else host

    @property
    def clusters(self) -> int:
        """Each has `replicas` hosts. They have only the bucket in common."""
        return 2 if self.event == REPLACE else 1

    @property
    def first_replica(self) -> int:
        """That has requests before the measurement."""
        return 1 if self.event == "new-replica" else 0
