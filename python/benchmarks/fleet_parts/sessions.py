"""The conversations of a trace."""

from __future__ import annotations

import collections
import functools
import itertools
import pathlib
import random
import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import cluster_hits

from fleet_parts.hosts import BLOCK_TOKENS, PROMPT_TOKENS_MAX

ANSWER_TOKENS_MIN = 2  # so that there is a time between tokens
ANSWER_TOKENS_MAX = 2000
# Behind the whole blocks. A trace does not say which turn continues a partial block.
LAST_TOKENS = 17
_PAUSE_SECONDS_MAX = 600
_BLOCK_ID_BITS = 64


@dataclass(frozen=True)
class Turn:
    blocks: Sequence[int]  # each id stands for the prompt up to its block
    answer_tokens: int
    pause_seconds: float  # between its answer and the user's next request

    @property
    def prompt_tokens(self) -> int:
        return len(self.blocks) * BLOCK_TOKENS + LAST_TOKENS


Session = list[Turn]


@functools.cache
def read_sessions(path: pathlib.Path) -> list[Session]:
    """Raises ValueError or OSError for a bad trace."""
    trace = cluster_hits.read_trace(path, 0)
    if trace.block_tokens != BLOCK_TOKENS:
        raise ValueError(f"{path} has blocks of {trace.block_tokens} tokens, not {BLOCK_TOKENS}")
    by_session = collections.defaultdict(list)
    for request in sorted(trace.requests, key=lambda each: each.time_s):
        # Without a session's name, the block behind a common system prompt stands for it.
        if len(request.blocks) > 1:
            by_session[request.session or request.blocks[1]].append(request)
    if not by_session:
        raise ValueError(f"{path} has no request with two whole blocks")
    pauses = [_pauses(requests) for requests in by_session.values()]
    last_pause = statistics.median(list(itertools.chain(*pauses)) or [0])
    return [
        list(map(_turn, requests, [*own, last_pause]))
        for requests, own in zip(by_session.values(), pauses, strict=True)
    ]


def _pauses(requests: Sequence[cluster_hits.Request]) -> list[float]:
    return [later.time_s - earlier.time_s for earlier, later in itertools.pairwise(requests)]


def _turn(request: cluster_hits.Request, pause_seconds: float) -> Turn:
    return Turn(
        request.blocks[: PROMPT_TOKENS_MAX // BLOCK_TOKENS],
        min(max(request.output_tokens, ANSWER_TOKENS_MIN), ANSWER_TOKENS_MAX),
        min(pause_seconds, _PAUSE_SECONDS_MAX),
    )


def deal(sessions: Sequence[Session], users: int, seed: int) -> list[Iterator[Session]]:
    """Each user's endless sessions, which do not depend on how fast the others are served. When the
    trace is used up, it repeats with other blocks."""
    shuffled = random.Random(seed).sample(sessions, len(sessions))

    def session(number: int) -> Session:
        lap, index = divmod(number, len(shuffled))
        if not lap:
            return shuffled[index]
        offset = lap << _BLOCK_ID_BITS
        return [
            replace(turn, blocks=[block + offset for block in turn.blocks])
            for turn in shuffled[index]
        ]

    return [map(session, itertools.count(user, users)) for user in range(users)]
