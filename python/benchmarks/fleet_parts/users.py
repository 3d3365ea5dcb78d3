"""Users who wait for each whole answer, pause, and send their next turn."""

from __future__ import annotations

import functools
import itertools
import random
from collections.abc import Iterator, Sequence
from dataclasses import replace

from fleet_parts.events import Callback, Events, Process
from fleet_parts.hosts import BLOCK_TOKENS
from fleet_parts.replica import Request
from fleet_parts.routers import Router
from fleet_parts.sessions import ANSWER_TOKENS_MIN, LAST_TOKENS, Session, Turn, deal

_START_SECONDS = 100  # within which the users send their first measured turns


class Users:
    def __init__(self, events: Events, router: Router) -> None:
        self._events = events
        self._router = router
        self.requests: list[Request] = []
        self._seen_blocks: set[int] = set()

    def start(self, sessions: Sequence[Session], count: int, old_blocks: int, seed: int) -> None:
        """Runs the fleet's past, and starts the users in the middle of their first sessions.
        `old_blocks`: the past has so many, of sessions that have ended."""
        draw = random.Random(seed)
        *of_users, ended = deal(sessions, count + 1, seed)
        firsts = [next(own) for own in of_users]
        firsts = [session[draw.randrange(len(session)) :] for session in firsts]
        self._run_past(self._ended_prompts(ended, old_blocks), keeps_homes=False)
        self._run_past((session[0] for session in firsts), keeps_homes=True)
        for user, (first, later) in enumerate(zip(firsts, of_users, strict=True)):
            begins = self._events.now + draw.random() * _START_SECONDS
            self._events.start(self._converse(user, itertools.chain([first[1:]], later), begins))

    def _ended_prompts(self, sessions: Iterator[Session], blocks: int) -> Iterator[Turn]:
        while len(self._seen_blocks) < blocks:
            yield next(sessions)[-1]

    def _run_past(self, turns: Iterator[Turn], *, keeps_homes: bool) -> None:
        """Computes the prompts with the shortest answers. Turn n belongs to user n."""
        numbered = enumerate(turns)
        senders = len(self._router.replicas)

        def send_turns() -> Process:
            nonlocal senders
            for user, turn in numbered:
                brief = replace(turn, answer_tokens=ANSWER_TOKENS_MIN)
                yield functools.partial(self._send, user, brief)
                if not keeps_homes:
                    self._router.end_session(user)
            senders -= 1

        for _ in range(senders):
            self._events.start(send_turns())
        self._events.run_until(lambda: not senders)

    def _converse(self, user: int, sessions: Iterator[Session], begins: float) -> Process:
        yield begins
        for session in sessions:
            for turn in session:
                yield functools.partial(self._send, user, turn)
                yield self._events.now + turn.pause_seconds
            self._router.end_session(user)

    def _send(self, user: int, turn: Turn, on_answer: Callback) -> None:
        new_blocks = set(turn.blocks) - self._seen_blocks
        self._seen_blocks |= new_blocks
        new_tokens = len(new_blocks) * BLOCK_TOKENS + LAST_TOKENS
        self.requests.append(Request(turn, new_tokens, self._events.now, on_answer))
        self._router.route(user).send(self.requests[-1])
