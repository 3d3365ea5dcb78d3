"""The loads of one rank that run beside the batch."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from terrace.engines.core.guard import Guard
from terrace.engines.core.load_rule import OtherRequests
from terrace.engines.sglang.internals.linker import hashes_of, slots_of
from terrace.engines.sglang.internals.weights import weights
from terrace.engines.sglang.linker.groups import Hit, RequestState
from terrace.engines.sglang.linker.load_choice import LoadChoice, LoadTimes
from terrace.engines.sglang.linker.loads import Load, Loads

_OFFERED_LENGTHS_MAX = 64  # the longest ones. The ranks take the longest that all have


class BackgroundLoad:
    """SGLang polls it as a future, and keeps the pages until it is done."""

    def __init__(self, state: RequestState, loads: Loads, turn_until: float, guard: Guard) -> None:
        self.state = state
        self.has_former_keys = state.hit is not None and state.hit.has_former_keys
        self.turn_until = turn_until
        self._loads = loads
        self._guard = guard
        self.has_landed: bool | None = None  # None: the device may still write

    def done(self) -> bool:
        if self.has_landed is None and self._loads.have_ended():
            self.wait()
        return self.has_landed is not None

    def wait(self) -> None:
        if self.has_landed is None:
            self.has_landed = False
            with self._guard:
                self.has_landed = self._loads.finish()

    def result(self) -> bool:
        return bool(self.has_landed)

    def cancel(self) -> None:
        self._loads.cancel()

    def cancelled(self) -> bool:
        """A load that SGLang has cancelled ends as a failed one."""
        return False


@dataclass(frozen=True)
class _Offer:
    state: RequestState
    lengths: list[int]  # in pages, behind the prefix that the device has
    times: LoadTimes


class BackgroundLoads:
    """Only for the scheduler's thread. It enters no collective."""

    def __init__(self, choice: LoadChoice, new_loads: Callable[[], Loads], guard: Guard) -> None:
        self._choice = choice
        self._new_loads = new_loads
        self._guard = guard
        self._offer: _Offer | None = None
        self._open: list[BackgroundLoad] = []

    @contextlib.contextmanager
    def offer(self, state: RequestState, hit: Hit, others: OtherRequests) -> Iterator[None]:
        """In this context, SGLang may load the hit if that is cheaper than computing it."""
        with self._guard:
            has_these_weights = hit.names.suffix == weights().salt().encode()
            if has_these_weights and hit and (times := self._choice.times(hit, others)):
                state.hit = hit
                lengths = sorted(itertools.islice(hit.lengths(), _OFFERED_LENGTHS_MAX))
                self._offer = _Offer(state, lengths, times)
        try:
            yield
        finally:
            self._offer = None

    def offered_lengths(self) -> list[int]:
        return [] if self._offer is None else self._offer.lengths

    def begin(self, transfers: list[Any]) -> BackgroundLoad | None:
        """Loads the offered hit into the pages that SGLang has taken."""
        if (offer := self._offer) is None:
            return None
        loads = self._new_loads()
        turn_until = time.monotonic() + offer.times.turn_seconds
        begun = BackgroundLoad(offer.state, loads, turn_until, self._guard)
        self._open = [each for each in self._open if each.has_landed is None]
        with self._guard:
            load = Load.of(offer.state, hashes_of(transfers), slots_of(transfers))
            loads.start([load], by_layer=False, times=offer.times)
            self._open.append(begun)
            return begun
        loads.cancel()
        begun.wait()
        return None

    def ends_soon(self, state: RequestState) -> bool:
        now = time.monotonic()
        return any(each.state is state and now < each.turn_until for each in self._open)

    def has_former_keys(self) -> bool:
        """Whether a load that has just ended may have them."""
        return any(each.has_former_keys for each in self._open)

    def abandon(self) -> None:
        """Blocks until the device writes for no load."""
        for load in self._open:
            load.cancel()
        while self._open:
            self._open.pop().wait()
