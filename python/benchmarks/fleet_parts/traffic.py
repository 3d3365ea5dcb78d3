"""What the users ask: the conversations of a trace, or generated prompts."""

from __future__ import annotations

import functools
import itertools
import math
import pathlib
import random
import statistics
from collections.abc import Iterator

from fleet_parts.case import GENERATED, HALF_MISSES, NO_REUSE, Case
from fleet_parts.demand import Demand, demand_of
from fleet_parts.hosts import BLOCK_TOKENS, PROMPT_TOKENS_MAX, Host
from fleet_parts.sessions import Session, Turn, deal, read_sessions
from fleet_parts.users import Users

_TRACE_WARM_SHARE = 0.25  # of the measured time
_GENERATED_WARM_SECONDS = 5

_DOCUMENT_BLOCKS = 40
_DOCUMENTS_PER_CACHE = 1.15  # in turn, so many seldom hit on the GPU, and still fit into DRAM
_MISS_BLOCKS = 8
_QUESTION_ANSWER_TOKENS = range(16, 49)
_QUESTION_PAUSE_SECONDS_MAX = 0.05

_NEW_PROMPT_BLOCKS = (1, 2, 4, 8, 16, 32)
_NEW_PROMPT_ANSWER_TOKENS = 64
_PREFILL_SHARE = 0.6  # of the GPUs' time, without reuse


@functools.cache
def traffic_demand(traffic: str, host: Host) -> Demand:
    if traffic not in GENERATED:
        return demand_of(list(itertools.chain(*read_sessions(pathlib.Path(traffic)))), host)
    ids = itertools.count()

    def turn(blocks: int, answer_tokens: int) -> Turn:
        return Turn(list(itertools.islice(ids, blocks)), answer_tokens, 0)

    if traffic == NO_REUSE:
        turns = [turn(blocks, _NEW_PROMPT_ANSWER_TOKENS) for blocks in _NEW_PROMPT_BLOCKS]
        return demand_of(turns, host)
    hits = [turn(_DOCUMENT_BLOCKS, tokens) for tokens in _QUESTION_ANSWER_TOKENS]
    misses = [turn(_MISS_BLOCKS, tokens) for tokens in _QUESTION_ANSWER_TOKENS]
    return demand_of(hits + misses if traffic == HALF_MISSES else hits, host, earlier=hits)


def fill_drives(case: Case, users: Users) -> None:
    """With long prompts that never return. All other traffic has no negative ids."""
    blocks = case.fill * case.host.lowest_tier_blocks * (case.replicas - case.first_replica)
    length = PROMPT_TOKENS_MAX // BLOCK_TOKENS
    prompts = (range(end - length, end) for end in range(0, -round(blocks), -length))
    users.run_past((Turn(each, 0, 0) for each in prompts), keeps_homes=False)


def start_traffic(case: Case, users: Users, seed: int) -> float:
    """Runs the fleet's past, and adds the users. Returns the seconds until they are under way."""
    if case.traffic not in GENERATED:
        _start_conversations(case, users, seed)
        return _TRACE_WARM_SHARE * case.seconds
    start = _start_new_prompts if case.traffic == NO_REUSE else _start_questions
    start(case, users, random.Random(seed))
    return _GENERATED_WARM_SECONDS


def _start_conversations(case: Case, users: Users, seed: int) -> None:
    """The users begin at random moments of their first sessions, so the load is steady at once."""
    draw = random.Random(f"moments {seed}")
    sessions = read_sessions(pathlib.Path(case.traffic))
    of_users = deal(sessions, case.users * case.replicas, seed)
    firsts = [_from_random_moment(next(own), draw) for own in of_users]
    users.run_past((session[0] for session in firsts), keeps_homes=True)
    for user, (first, later) in enumerate(zip(firsts, of_users, strict=True)):
        users.add(user, itertools.chain([first[1:]], later), draw.random() * first[0].seconds)


def _from_random_moment(session: Session, draw: random.Random) -> Session:
    (number,) = draw.choices(range(len(session)), [turn.seconds for turn in session])
    return session[number:]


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
