"""What the users ask: the conversations of a trace, or generated prompts."""

from __future__ import annotations

import itertools
import math
import pathlib
import random
import statistics
from collections.abc import Iterator

from fleet_parts.case import GENERATED, HALF_MISSES, NO_REUSE, Case
from fleet_parts.hosts import BLOCK_TOKENS
from fleet_parts.sessions import Session, Turn, deal, read_sessions
from fleet_parts.users import Users

_START_SECONDS = 100  # within which the users of a trace send their first turns
_TRACE_WARM_SECONDS = 150
_GENERATED_WARM_SECONDS = 5

_DOCUMENT_BLOCKS = 40
_DOCUMENTS_PER_CACHE = 1.15  # in turn, so many never hit on the GPU, and still fit into DRAM
_MISS_BLOCKS = 8
_QUESTION_ANSWER_TOKENS = range(16, 49)
_QUESTION_PAUSE_SECONDS_MAX = 0.05

_NEW_PROMPT_BLOCKS = (1, 2, 4, 8, 16, 32)
_NEW_PROMPT_ANSWER_TOKENS = 64
_PREFILL_SHARE = 0.6  # of the GPUs' time, without reuse


def start_traffic(case: Case, users: Users, seed: int) -> float:
    """Runs the fleet's past, and adds the users. Returns the seconds until they are under way."""
    if case.traffic not in GENERATED:
        _start_conversations(case, users, seed)
        return _TRACE_WARM_SECONDS
    start = _start_new_prompts if case.traffic == NO_REUSE else _start_questions
    start(case, users, random.Random(seed))
    return _GENERATED_WARM_SECONDS


def _start_conversations(case: Case, users: Users, seed: int) -> None:
    """The users begin in the middle of their first sessions."""
    draw = random.Random(seed)
    sessions = read_sessions(pathlib.Path(case.traffic))
    *of_users, ended = deal(sessions, case.users * case.replicas + 1, seed)
    firsts = [next(own) for own in of_users]
    firsts = [session[draw.randrange(len(session)) :] for session in firsts]
    old_blocks = case.fill * case.host.drive_blocks * (case.replicas - case.first_replica)
    old_sessions = itertools.takewhile(lambda _: len(users.seen_blocks) < old_blocks, ended)
    users.run_past((session[-1] for session in old_sessions), keeps_homes=False)
    users.run_past((session[0] for session in firsts), keeps_homes=True)
    for user, (first, later) in enumerate(zip(firsts, of_users, strict=True)):
        users.add(user, itertools.chain([first[1:]], later), draw.random() * _START_SECONDS)


def _start_questions(case: Case, users: Users, draw: random.Random) -> None:
    """The users share one cycle of stored documents."""
    ids = itertools.count()
    cached = case.replicas * case.host.cache_bytes / case.host.block_bytes / _DOCUMENT_BLOCKS
    count = math.ceil(_DOCUMENTS_PER_CACHE * cached)
    documents = [list(itertools.islice(ids, _DOCUMENT_BLOCKS)) for _ in range(count)]

    def turn(blocks: list[int]) -> Turn:
        pause = draw.random() * _QUESTION_PAUSE_SECONDS_MAX
        return Turn(blocks, draw.choice(_QUESTION_ANSWER_TOKENS), pause)

    def sessions() -> Iterator[Session]:
        for document in itertools.cycle(documents):
            yield [turn(document)]
            if case.traffic == HALF_MISSES:
                yield [turn(list(itertools.islice(ids, _MISS_BLOCKS)))]

    users.run_past(map(turn, documents), keeps_homes=False)
    shared = sessions()
    for user in range(case.users * case.replicas):
        users.add(user, shared, draw.random())


def _start_new_prompts(case: Case, users: Users, draw: random.Random) -> None:
    """Each user sends one request. So the arrivals are the same with every cache."""
    ids = itertools.count()
    prefills = (case.host.seconds([range(each * BLOCK_TOKENS)]) for each in _NEW_PROMPT_BLOCKS)
    rate = case.replicas * _PREFILL_SHARE / statistics.fmean(prefills)
    delay = 0.0
    for user in itertools.count():
        blocks = list(itertools.islice(ids, draw.choice(_NEW_PROMPT_BLOCKS)))
        users.add(user, [[Turn(blocks, _NEW_PROMPT_ANSWER_TOKENS, 0)]], delay)
        delay += draw.expovariate(rate)
        if delay > _GENERATED_WARM_SECONDS + case.seconds:
            return
