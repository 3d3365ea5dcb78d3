"""The requests of the traces, and their times."""

from __future__ import annotations

import collections
import hashlib
import itertools
import pathlib
import random
from collections.abc import Iterable
from dataclasses import dataclass, replace

import cluster_hits

from serving_parts.gpu import BLOCK_TOKENS, Gpu

FILES = {"chats": "mooncake_conversation.kvt.zst", "agents": "agentic_v6_512_dense.kvt.zst"}
NAMES = (*FILES, "bursts", "no-reuse")
_PART_TOKENS = 512  # a trace names the parts of a prompt
_LAST_TOKENS = 17  # behind the whole parts; a trace does not say which turn continues a partial one
_ANSWER_TOKENS_MAX = 64
_BURST, _PREFIXES, _PREFIX_PARTS = 6, 10, 32


def cache_share(name: str) -> float:
    """Of Gpu.blocks. The cache must shrink with the sample of a trace, or it would keep all."""
    return {"agents": 1, "no-reuse": 1 / 2}.get(name, 1 / 4)


def tokens_max(name: str) -> int:
    """Longer prompts lose their ends."""
    return 96 << 10 if name == "agents" else 24 << 10


@dataclass(frozen=True)
class Arrival:
    time: float
    parts: list[int]
    answer_tokens: int = _ANSWER_TOKENS_MAX
    is_follower: bool = False  # it comes with another request that has nearly all its tokens

    @property
    def tokens(self) -> int:
        return len(self.parts) * _PART_TOKENS + _LAST_TOKENS

    def block_hashes(self) -> list[bytes]:
        blocks = itertools.product(self.parts, range(_PART_TOKENS // BLOCK_TOKENS))
        return [hashlib.sha256(b"%d %d" % block).digest() for block in blocks]


def arrivals(name: str, count: int, folder: pathlib.Path | None, seed: int) -> list[Arrival]:
    """About `count` requests, by time. Raises ValueError or OSError for a bad trace."""
    choices = random.Random(seed)
    if name not in FILES:
        return _bursts(count, choices) if name == "bursts" else _without_reuse(count, choices)
    if folder is None:
        raise ValueError(f"{name} needs --traces, the folder with {FILES[name]}")
    trace = cluster_hits.read_trace(folder / FILES[name], 20_000 if name == "chats" else 4 * count)
    if trace.block_tokens != _PART_TOKENS:
        raise ValueError(f"{FILES[name]} must have blocks of {_PART_TOKENS} tokens")
    parts = tokens_max(name) // _PART_TOKENS
    requests = [
        Arrival(each.time_s, each.blocks[:parts], min(each.output_tokens + 1, _ANSWER_TOKENS_MAX))
        for each in trace.requests
        if len(each.blocks) >= 2
    ]
    return _conversations(requests, count, choices) if name == "chats" else requests[:count]


def _conversations(requests: list[Arrival], count: int, choices: random.Random) -> list[Arrival]:
    """Whole ones, because the next turn comes hundreds of requests later."""
    turns = collections.defaultdict(list)
    for request in requests:
        turns[request.parts[1]].append(request)  # all share the first part
    chosen: list[Arrival] = []
    for conversation in choices.sample(list(turns.values()), len(turns)):
        if len(chosen) >= count:
            break
        chosen += conversation[: count // 10]
    return sorted(chosen, key=lambda each: each.time)


def _bursts(count: int, choices: random.Random) -> list[Arrival]:
    requests, own = list[Arrival](), itertools.count(_PREFIXES * _PREFIX_PARTS)
    for number, time in zip(range(-(-count // _BURST)), _poisson(choices), strict=False):
        first = number % _PREFIXES * _PREFIX_PARTS
        prefix = range(first, first + _PREFIX_PARTS)
        requests += [Arrival(time, [*prefix, next(own)], is_follower=i > 0) for i in range(_BURST)]
    return requests


def _without_reuse(count: int, choices: random.Random) -> list[Arrival]:
    own = itertools.count()
    return [
        Arrival(time, list(itertools.islice(own, choices.choice((1, 2, 4, 8, 16, 32)))))
        for time in itertools.islice(_poisson(choices), count)
    ]


def _poisson(choices: random.Random) -> Iterable[float]:
    return itertools.accumulate(choices.expovariate(1) for _ in itertools.count())


def paced(requests: list[Arrival], gpu: Gpu, load: float) -> list[Arrival]:
    """Scales the times so that computing all prompts would keep `load` replicas busy."""
    work = sum(gpu.seconds([(each.tokens,) * 2]) for each in requests if not each.is_follower)
    begin, end = requests[0].time, requests[-1].time
    scale = work / load / (end - begin) if end > begin else 0
    return [replace(each, time=(each.time - begin) * scale) for each in requests]
