"""Sends the users' requests through the router, and keeps them for the figures."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from dataclasses import replace

import bench_report

from fleet_parts.events import Callback, Events, Process
from fleet_parts.replica import Request
from fleet_parts.routers import Router
from fleet_parts.sessions import ANSWER_TOKENS_MIN, SeenBlocks, Session, Turn

_STALL_SECONDS = 600  # far more than an idle replica needs for the longest prompt


class Users:
    def __init__(self, events: Events, router: Router) -> None:
        self._events = events
        self._router = router
        self.requests: list[Request] = []
        self._seen = SeenBlocks()

    def run_past(self, turns: Iterable[Turn], *, keeps_homes: bool) -> None:
        """Computes the prompts with the shortest answers. Turn n belongs to user n. Raises
        Unmeasurable if an engine stalls."""
        numbered = enumerate(turns)
        senders = len(self._router.replicas)
        deadline = self._events.now + _STALL_SECONDS

        def send_turns() -> Process:
            nonlocal senders, deadline
            for user, turn in numbered:
                brief = replace(turn, answer_tokens=ANSWER_TOKENS_MIN)
                yield functools.partial(self._send, user, brief)
                deadline = self._events.now + _STALL_SECONDS
                if not keeps_homes:
                    self._router.end_session(user)
            senders -= 1

        for _ in range(senders):
            self._events.start(send_turns())
        self._events.run_until(lambda: not senders or self._events.now > deadline)
        if senders:
            raise bench_report.Unmeasurable(f"an engine gave no answer in {_STALL_SECONDS} s")

    def add(self, user: int, sessions: Iterable[Session], delay_seconds: float) -> None:
        """The user waits for each whole answer, pauses, and sends the next turn."""
        self._events.start(self._converse(user, sessions, self._events.now + delay_seconds))

    def _converse(self, user: int, sessions: Iterable[Session], begins: float) -> Process:
        yield begins
        for session in sessions:
            for turn in session:
                yield functools.partial(self._send, user, turn)
                yield self._events.now + turn.pause_seconds
            self._router.end_session(user)

    def _send(self, user: int, turn: Turn, on_answer: Callback) -> None:
        known_tokens = turn.prompt_tokens - self._seen.add(turn)
        self.requests.append(Request(turn, known_tokens, self._events.now, on_answer, user))
        self._router.route(user).send(self.requests[-1])
