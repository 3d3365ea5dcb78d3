"""Chooses the replica for each request."""

from __future__ import annotations

import collections
import itertools
from collections.abc import Hashable

from fleet_parts.replica import Replica

POLICIES = ("sticky", "balancing", "in-turn")
_SESSION_MARGIN = 2  # a session moves to a replica with so many sessions fewer, such as a new one
_LOAD_MARGIN = 3  # under "balancing", a session moves to a replica with so many requests fewer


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
        if self._policy == "sticky":
            weights = collections.Counter(self._homes.values())
            margin = _SESSION_MARGIN
        else:
            weights = collections.Counter({each: each.load for each in self.replicas})
            margin = _LOAD_MARGIN
        lightest = min(self.replicas, key=weights.__getitem__)
        stays = home in self.replicas and weights[home] < weights[lightest] + margin
        return home if stays else lightest
