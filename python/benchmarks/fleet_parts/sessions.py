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
_USUAL_TOKEN_SECONDS = 0.03
_BLOCK_ID_BITS = 64


@dataclass(frozen=True)
class Turn:
    blocks: Sequence[int]  # each id stands for the prompt up to its block
    answer_tokens: int
    pause_seconds: float  # between its answer and the user's next request

    @property
    def prompt_tokens(self) -> int:
        return len(self.blocks) * BLOCK_TOKENS + LAST_TOKENS

    @property
    def seconds(self) -> float:
        """About the time until the user's next request."""
        return self.answer_tokens * _USUAL_TOKEN_SECONDS + self.pause_seconds


Session = list[Turn]


class SeenBlocks:
    def __init__(self) -> None:
        self._blocks: set[int] = set()

    def add(self, turn: Turn) -> int:
        """Returns the tokens of its prompt that no earlier turn had."""
        before = len(self._blocks)
        self._blocks.update(turn.blocks)
        return (len(self._blocks) - before) * BLOCK_TOKENS + LAST_TOKENS


@functools.cache
def read_sessions(path: pathlib.Path) -> list[Session]:
    """Raises ValueError or OSError for a bad trace."""
    trace = cluster_hits.read_trace(path, 0, block_tokens=BLOCK_TOKENS)
    _chain_ids(trace.requests)
    by_session = collections.defaultdict(list)
    for request in sorted(trace.requests, key=lambda each: each.time_s):
        # Without a session's name, the block behind a common system prompt stands for it.
        if len(request.blocks) > 1:
            by_session[request.session or request.blocks[1]].append(request)
    if not by_session:
        raise ValueError(f"{path} has no request with two whole blocks")
    pauses = [_pauses(requests) for requests in by_session.values()]
    usual_pause = statistics.median(list(itertools.chain(*pauses)) or [0])
    # With equal pauses after their sessions, the users would return in waves.
    draw = random.Random(0)
    return [
        list(map(_turn, requests, [*own, usual_pause * draw.expovariate(1)]))
        for requests, own in zip(by_session.values(), pauses, strict=True)
    ]


def _chain_ids(requests: Sequence[cluster_hits.Request]) -> None:
    """A trace may have one id behind different prefixes, but an engine's hashes never do."""
    chained: dict[tuple[int, int], int] = {}
    for request in requests:
        before = -1
        for place, block in enumerate(request.blocks):
            before = chained.setdefault((before, block), len(chained))
            request.blocks[place] = before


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
    trace is used up, it repeats with other blocks. The longer a session lasts, the more likely it
    is a first one."""
    draw = random.Random(seed)
    by_lot = sorted(sessions, key=lambda each: draw.expovariate(sum(turn.seconds for turn in each)))
    later = by_lot[users:]
    draw.shuffle(later)
    shuffled = by_lot[:users] + later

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
