"""Chooses the replica for each request."""

from __future__ import annotations

import collections
import itertools
from collections.abc import Hashable

from fleet_parts.replica import Replica

POLICIES = ("sticky", "balancing", "in-turn", "uneven")
_SESSION_MARGIN = 2  # a session moves to a replica with so many sessions fewer, such as a new one
_LOAD_MARGIN = 3  # under "balancing", a session moves to a replica with so many requests fewer
_UNEVEN_SESSIONS = 2  # under "uneven", every second replica has so many times the sessions


class Router:
    def __init__(self, policy: str, replicas: list[Replica]) -> None:
        self._policy = policy
        self.replicas = replicas  # that get requests
        self._homes: dict[Hashable, Replica] = {}  # by session
        self._turns = itertools.count()

    def route(self, session: Hashable) -> Replica:
        self._homes[session] = self._choose(self._homes.get(session))
        return self._homes[session]

    def end_session(self, session: Hashable) -> None:
        del self._homes[session]

    def _choose(self, home: Replica | None) -> Replica:
        if self._policy == "in-turn":
            return self.replicas[next(self._turns) % len(self.replicas)]
        if self._policy == "balancing":
            weights = {each: float(each.load) for each in self.replicas}
            margin = _LOAD_MARGIN
        else:
            weights = self._weighted_sessions()
            margin = _SESSION_MARGIN
        lightest = min(self.replicas, key=weights.__getitem__)
        stays = home in self.replicas and weights[home] < weights[lightest] + margin
        return home if stays else lightest

    def _weighted_sessions(self) -> dict[Replica, float]:
        sessions = collections.Counter(self._homes.values())
        shares = itertools.cycle([_UNEVEN_SESSIONS, 1] if self._policy == "uneven" else [1])
        return {each: sessions[each] / next(shares) for each in self.replicas}
