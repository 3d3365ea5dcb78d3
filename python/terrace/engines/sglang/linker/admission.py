"""Decides when each waiting request is looked up, when its hit loads, and when SGLang may admit it.

A load runs beside the batch, and ends in SGLang's tree. It begins when the device has room for the
request and for all before it. Every decision follows from what all ranks share, or from a
collective. docs/design/sglang.md has the reasons.
"""

from __future__ import annotations

import bisect
import contextlib
import enum
import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from terrace.engines.core.guard import Guard
from terrace.engines.core.hit_counter import HitCounter
from terrace.engines.core.load_rule import OtherRequests
from terrace.engines.sglang.internals.linker import Tree
from terrace.engines.sglang.internals.memory import Memory
from terrace.engines.sglang.internals.queue import Queue, Request
from terrace.engines.sglang.internals.scheduler import SchedulerView
from terrace.engines.sglang.internals.weights import weights
from terrace.engines.sglang.linker.background_loads import BackgroundLoads
from terrace.engines.sglang.linker.claims import Claims
from terrace.engines.sglang.linker.groups import Hit
from terrace.engines.sglang.linker.load_choice import LoadChoice
from terrace.engines.sglang.linker.lookups import Lookups, Search
from terrace.engines.sglang.linker.metrics import counters

_LOOKUP_WAIT_SECONDS = 0.005  # of a step; a later answer costs its request a whole step
# A step's share of searches and loads. Either limit takes about 10 ms.
_PAGES_PER_STEP = 1 << 15
_SEARCHES_PER_STEP = 32
_SEARCHES_OF_A_LOAD = 4  # as much time as it takes with its insert, its admission and its save
_ARRIVALS_OF_A_SEARCH = 8  # SGLang takes as much time to receive so many requests
_SEARCHES_PER_STEP_MIN = 4  # however busy the step is
# The first request beyond SGLang's limit of requests loads too, so that no place stays idle.
_AHEAD = Memory(requests=1)
_SHARED_TOKENS_MIN = 256  # fewer are not worth the wait for another request's load
_SEARCHES_MAX = 3  # of a request whose prefix SGLang evicts again and again
_STEPS_PER_PLAN = 64  # while only SGLang's estimate of the answers changes
_UNKNOWN = -1


class _Next(enum.Enum):
    """What a request waits for."""

    ADMISSION = enum.auto()
    NEXT_STEP = enum.auto()  # to begin its search or its load
    SEARCH = enum.auto()
    ROOM = enum.auto()  # for its load, or for a later search
    SECOND_SAVES = enum.auto()  # of the pages that its load will take
    OWN_LOAD = enum.auto()
    SHARED_LOAD = enum.auto()


@dataclass(eq=False)
class _Waiter:
    """A waiting request. Lengths are in pages. Only `search` and `hit` differ between ranks."""

    request: Request
    cached: int = 0  # on the device, at the last match
    searched_from: float = math.inf  # `hit` tells nothing of the pages before
    searches_left: int = _SEARCHES_MAX
    is_searching: bool = False
    search: Search | None = None
    hit: Hit | None = None
    stored: int = 0  # the longest prefix that all ranks can load
    load_end: int | None = None  # of its load in flight
    keeps_turn: bool = False  # that load will end soon
    has_shared: bool = False  # the load of another request
    is_matchable: bool = True

    def needs_search(self) -> bool:
        return self.cached < self.searched_from and self.searches_left > 0

    def end_search(self, stored: int) -> None:
        self.is_searching = False
        self.search = None
        self.stored = stored

    def compute(self) -> None:
        self.searches_left = 0
        self.stored = 0


@dataclass
class _Work:
    """The searches and loads that one step has begun."""

    searches: int = 0  # or as much other work
    pages: int = 0
    searched_tokens: int = 0  # that their requests compute if they miss

    @staticmethod
    def beside(arrivals: int, saves: int) -> _Work:
        """Of a step that also receives so many requests, and starts so many saves."""
        searches = max(0, arrivals) // _ARRIVALS_OF_A_SEARCH + max(0, saves)
        return _Work(min(searches, _SEARCHES_PER_STEP - _SEARCHES_PER_STEP_MIN))

    @property
    def has_had_its_share(self) -> bool:
        return self.searches >= _SEARCHES_PER_STEP or self.pages >= _PAGES_PER_STEP

    def may_search(self, step_tokens: int) -> bool:
        """SGLang admits no request before its search, so the searches must fill a batch."""
        fills_batch = self.searched_tokens < step_tokens and self.pages < _PAGES_PER_STEP
        return fills_batch or not self.has_had_its_share

    def add_search(self, pages: int, tokens: int) -> None:
        self.searches += 1
        self.pages += pages
        self.searched_tokens += tokens

    def add_load(self, pages: int) -> None:
        self.searches += _SEARCHES_OF_A_LOAD
        self.pages += pages


@dataclass
class _Plan:
    """What the requests so far in the queue have taken."""

    promised: Memory
    computing: int  # requests, running or admissible
    is_idle: bool  # nothing would free memory for the next request
    for_load: Memory = field(default_factory=Memory)  # of the one that waits for second saves
    passing_tokens: float | None = None  # the most new ones that pass; None: no request is held

    def may_pass(self, new_tokens: int, *, has_room: bool) -> bool:
        return self.passing_tokens is None or (has_room and new_tokens <= self.passing_tokens)

    def hold(self, passing_tokens: float) -> None:
        earlier = math.inf if self.passing_tokens is None else self.passing_tokens
        self.passing_tokens = min(earlier, passing_tokens)


class Admission:
    """The Gate of SGLang's queue. Only for the scheduler's thread."""

    def __init__(
        self, queue: Queue, tree: Tree, scheduler: SchedulerView, lookups: Lookups, *,
        choice: LoadChoice, loads: BackgroundLoads, claims: Claims, hits: HitCounter, guard: Guard,
    ) -> None:  # fmt: skip
        self._queue = queue
        self._tree = tree
        self._scheduler = scheduler
        self._lookups = lookups
        self._choice = choice
        self._loads = loads
        self._claims = claims
        self._hits = hits
        self._guard = guard
        self._waiters: dict[str, _Waiter] = {}  # by request id
        self._under_way: list[_Waiter] = []  # with a search or a load in flight
        self._admissible: set[str] | None = set()  # None: all without a load, after an error
        self._without_room = ""  # the held request at which the plan has stopped
        # SGLang's order: it sorts the queue, but also skips requests. By id, their places.
        self._asked: dict[str, int] = {}
        self._asked_before: dict[str, int] = {}
        self._planned_for: object = None
        self._steps_since_plan = 0
        self._work = _Work()
        self._last_waiting = 0  # requests, in the last step
        self._last_saves = 0  # in flight, after that step's poll

    def before_step(self, poll: Callable[[], None]) -> None:
        self._yield_second_saves()
        if self._queue.loads_in_flight() and self._scheduler.decode_lacks_room():
            self._abandon_loads()
        new_saves = self._queue.saves_in_flight() - self._last_saves
        poll()
        self._last_saves = self._queue.saves_in_flight()
        with self._guard:
            self._step(new_saves)
            self._yield_second_saves()
            return
        self._admissible = None
        self._planned_for = None
        self._queue.reopen_batch()

    def may_admit(self, request_id: str) -> bool:
        if self._admissible is None:
            waiter = self._waiters.get(request_id)
            return waiter is None or self._queue.load_end(waiter.request) is None
        self._asked[request_id] = len(self._asked)
        if request_id == self._without_room and self._admissible <= self._asked.keys():
            self._queue.close_batch()
        return request_id in self._admissible

    def before_flush(self, poll: Callable[[], None]) -> None:
        self._abandon_loads()
        poll()

    def reset(self) -> None:
        """SGLang empties its cache, so each request begins again. Blocks until no load writes."""
        self._loads.abandon()
        for waiter in list(self._waiters.values()):
            self._forget(waiter)

    def _yield_second_saves(self) -> None:
        if self._claims.locks_pages and self._scheduler.decode_lacks_room():
            self._claims.release_pages()
            self._planned_for = None

    def _abandon_loads(self) -> None:
        """Their requests may load again."""
        self._loads.abandon()
        for waiter in self._under_way:
            waiter.load_end = None
        self._planned_for = None

    def _forget(self, waiter: _Waiter) -> None:
        del self._waiters[waiter.request.rid]
        if waiter in self._under_way:
            self._under_way.remove(waiter)
        if waiter.search is not None:
            waiter.search.cancel()
        self._planned_for = None

    def _step(self, new_saves: int) -> None:
        has_prefill = self._choice.time_steps()
        has_room = self._claims.advance(self._scheduler.admission_lacks_room)
        requests = self._queue.waiting()
        self._work = _Work.beside(len(requests) - self._last_waiting, new_saves)
        self._last_waiting = len(requests)
        if not (requests or self._waiters or self._claims):
            return
        self._asked_before = self._asked or self._asked_before
        self._asked = {}
        requests.sort(key=lambda each: self._asked_before.get(each.rid, math.inf))
        self._steps_since_plan += 1
        has_news = self._take_progress() or has_prefill or has_room
        situation = requests, self._queue.memory_holders()
        if has_news or situation != self._planned_for or self._steps_since_plan >= _STEPS_PER_PLAN:
            self._take_queue(requests)
            self._planned_for = situation
            self._plan(requests)
            if self._work.pages and self._take_progress():
                self._plan(requests)

    def _take_queue(self, requests: list[Request]) -> None:
        present = set(requests)
        for waiter in [each for each in self._waiters.values() if each.request not in present]:
            self._forget(waiter)
            self._claims.follow(waiter.request, self._lookups.state_of(waiter.request))

    # Searches and loads in flight.

    def _take_progress(self) -> bool:
        """Returns whether some request has come further. A collective."""
        if not self._under_way:
            return False
        wait_until = time.monotonic() + _LOOKUP_WAIT_SECONDS
        own = [self._own_progress(each, wait_until) for each in self._under_way]
        has_news = False
        searched = []
        for waiter, progress in zip(self._under_way, self._tree.least(own), strict=True):
            if waiter.is_searching and progress != _UNKNOWN:
                waiter.end_search(progress)
                searched.append(self._lookups.state_of(waiter.request))
            elif waiter.load_end is not None:
                has_news |= self._take_load(waiter, waiter.load_end, keeps_turn=bool(progress))
        self._under_way = [w for w in self._under_way if w.is_searching or w.load_end is not None]
        self._claims.agree(searched)
        return has_news or bool(searched)

    def _own_progress(self, waiter: _Waiter, wait_until: float) -> int:
        """Of a search the pages of its hit, or _UNKNOWN. Of a load, whether it will end soon."""
        with self._guard:
            if not waiter.is_searching:
                return self._loads.ends_soon(self._lookups.state_of(waiter.request))
            if waiter.search is not None:
                if not waiter.search.advance(wait_until):
                    return _UNKNOWN
                waiter.hit = waiter.search.hit
                return 0 if waiter.hit is None else waiter.hit.end
        return 0

    def _take_load(self, waiter: _Waiter, end: int, *, keeps_turn: bool) -> bool:
        if self._queue.load_end(waiter.request) is not None:
            has_changed = keeps_turn != waiter.keeps_turn
            waiter.keeps_turn = keeps_turn
            return has_changed
        waiter.load_end = None
        waiter.stored = 0
        waiter.searched_from = end
        if (self._queue.match(waiter.request) or 0) < end:
            waiter.compute()
        else:
            state = self._lookups.state_of(waiter.request)
            self._claims.claim_load(waiter.request, state, range(waiter.cached, end))
            if waiter.hit is not None:
                waiter.hit.count(self._hits, range(waiter.cached, end))
        return True

    # The plan.

    def _plan(self, requests: list[Request]) -> None:
        """Goes through the queue as far as the memory reaches."""
        self._steps_since_plan = 0
        self._queue.reopen_batch()
        running = self._queue.running()
        is_idle = not (running or any(self._queue.memory_holders()) or self._claims.locks_pages)
        plan = _Plan(self._queue.reserve(running), len(running), is_idle)
        self._admissible = set()
        self._without_room = ""
        with contextlib.ExitStack() as locks:
            last = self._plan_requests(requests, plan, locks)
            answers = Memory(tokens=_STEPS_PER_PLAN * len(running))
            self._claims.make_room(plan.for_load.plus(answers))
        if last is not None and self._claims:
            self._hold_if_evicted(last)

    def _plan_requests(
        self, requests: list[Request], plan: _Plan, locks: contextlib.ExitStack
    ) -> _Waiter | None:
        """Returns the request at which it has stopped. `locks` gets the prefixes of all before."""
        for request in requests:
            waiter = self._waiters.setdefault(request.rid, _Waiter(request))
            with contextlib.ExitStack() as own:
                if self._match(waiter):
                    own.callback(self._queue.lock_prefix(request))
                if not self._plan_request(waiter, plan):
                    return waiter
                locks.push(own.pop_all())
        return None

    def _hold_if_evicted(self, waiter: _Waiter) -> None:
        """SGLang would compute the pages that the linker has just saved again."""
        assert self._admissible is not None
        cached = waiter.cached
        if self._match(waiter) and waiter.cached < cached:
            self._admissible.discard(waiter.request.rid)
            self._planned_for = None

    def _plan_request(self, waiter: _Waiter, plan: _Plan) -> bool:
        """Returns whether the plan goes on behind it."""
        assert self._admissible is not None
        request = waiter.request
        awaited, prefix = self._next_of(waiter)
        wanted = plan.promised.plus(self._queue.need(request, prefix))
        room = self._queue.room()
        fits = room.plus(_AHEAD).covers(wanted) or plan.is_idle
        plan.is_idle = False
        if awaited is _Next.ROOM and fits:
            is_known = not waiter.needs_search()
            awaited = self._begin_load(waiter, plan) if is_known else self._begin_search(waiter)
            prefix = waiter.load_end or waiter.cached
        if awaited is _Next.NEXT_STEP:
            self._planned_for = None
            return False
        plan.promised = plan.promised.plus(self._queue.need(request, prefix))
        new_tokens = request.seqlen - waiter.cached * self._tree.page_tokens
        if awaited is _Next.ADMISSION and plan.may_pass(new_tokens, has_room=room.covers(wanted)):
            self._admissible.add(request.rid)  # if it does not fit, SGLang has the last word
            plan.computing += 1
        elif fits:
            plan.hold(self._passing_tokens(waiter, awaited))
        else:
            self._without_room = request.rid
        return fits

    def _match(self, waiter: _Waiter) -> bool:
        """Returns whether it has matched the request's prefix anew."""
        if waiter.load_end is not None or not waiter.is_matchable:
            return False
        cached = self._queue.match(waiter.request)
        if cached is None:
            waiter.is_matchable = False
            waiter.compute()
            return False
        waiter.cached = cached
        return True

    def _next_of(self, waiter: _Waiter) -> tuple[_Next, int]:
        """Also the pages for which it needs no further memory. Begins its search."""
        if waiter.load_end is not None:
            return _Next.OWN_LOAD, waiter.load_end
        if waiter.is_searching:
            return _Next.SEARCH, waiter.cached
        if waiter.needs_search():
            # A later search waits for room, because SGLang may evict more until then.
            is_first = waiter.searches_left == _SEARCHES_MAX
            return self._begin_search(waiter) if is_first else _Next.ROOM, waiter.cached
        if waiter.stored <= waiter.cached:
            return _Next.ADMISSION, waiter.cached
        shared = max((self._shared_pages(waiter, each) for each in self._under_way), default=0)
        least = min(waiter.cached + _SHARED_TOKENS_MIN / self._tree.page_tokens, waiter.stored)
        if shared < least:
            return _Next.ROOM, waiter.cached
        counters().add("loads_shared", not waiter.has_shared)
        waiter.has_shared = True
        return _Next.SHARED_LOAD, shared

    def _begin_search(self, waiter: _Waiter) -> _Next:
        loadable = self._queue.loadable_pages(waiter.request)
        if loadable <= waiter.cached:
            return _Next.ADMISSION
        tokens = (loadable - waiter.cached) * self._tree.page_tokens
        is_skipped = self._work.has_had_its_share and self._choice.is_short(tokens)
        if not (is_skipped or self._work.may_search(self._queue.step_tokens())):
            return _Next.NEXT_STEP
        waiter.searches_left -= 1
        waiter.searched_from = waiter.cached
        if is_skipped:  # as a miss, so it is looked up if SGLang evicts its prefix
            counters().add("lookups_skipped")
            waiter.end_search(0)
            return _Next.ADMISSION
        self._work.add_search(loadable, tokens)
        waiter.is_searching = True
        self._under_way.append(waiter)
        with self._guard:
            question = self._tree.question_of(waiter.request, range(waiter.cached, loadable))
            state = self._lookups.state_of(waiter.request)
            state.run_hashes = self._claims.run_hashes(question.hashes)
            claimed = self._claims.claimed_pages(question.hashes[: waiter.cached])
            waiter.search = self._lookups.search(question, weights().salt().encode(), claimed)
        return _Next.SEARCH

    def _shared_pages(self, waiter: _Waiter, other: _Waiter) -> int:
        """The prefix of the waiter that the other's load will make usable."""
        if other.load_end is None or other.hit is None or waiter.hit is None:
            return 0
        own = waiter.hit.names
        its = other.hit.names
        if waiter.cached >= other.load_end or own[waiter.cached] != its[waiter.cached]:
            return 0
        pages = range(min(other.load_end, self._queue.loadable_pages(waiter.request)))
        shared = bisect.bisect(pages, False, key=lambda page: own[page] != its[page])
        # A load has the windows and states only of its end.
        has_checkpoints = len(waiter.hit.groups) > 1
        return 0 if has_checkpoints and shared < other.load_end else shared

    def _begin_load(self, waiter: _Waiter, plan: _Plan) -> _Next:
        assert waiter.hit is not None
        pages = waiter.stored - waiter.cached
        if not self._free_pages(self._queue.need_of_load(pages), plan):
            return _Next.SECOND_SAVES
        if self._work.has_had_its_share:
            return _Next.NEXT_STEP
        others = OtherRequests(computing=plan.computing, loading=self._queue.loads_in_flight())
        hit = waiter.hit.between(waiter.cached, waiter.stored)
        with self._loads.offer(self._lookups.state_of(waiter.request), hit, others):
            self._queue.begin_load(waiter.request)
        waiter.load_end = self._queue.load_end(waiter.request)
        if waiter.load_end is None:
            waiter.compute()
            return _Next.ADMISSION
        self._work.add_load(pages)
        waiter.keeps_turn = True  # until the ranks have compared their estimates
        if waiter not in self._under_way:
            self._under_way.append(waiter)
        return _Next.OWN_LOAD

    def _free_pages(self, needed: Memory, plan: _Plan) -> bool:
        """Returns whether a load can take them now. The node holds both the load's pages and those
        that it displaces until the load has ended, so only one load at a time displaces any."""
        is_loading = any(each.load_end and each.keeps_turn for each in self._under_way)
        if is_loading or any(plan.for_load):
            return self._claims.has_room(plan.for_load.plus(needed))
        if self._claims.make_room(needed):
            return True
        plan.for_load = needed
        return False

    def _passing_tokens(self, waiter: _Waiter, awaited: _Next) -> float:
        """The new tokens of a later request that may be admitted before this one. Its prefill must
        not cost the waiter more than the load saves."""
        if awaited is _Next.SHARED_LOAD or (awaited is _Next.OWN_LOAD and not waiter.keeps_turn):
            return math.inf
        if waiter.load_end is None:
            return 0
        loaded_tokens = (waiter.load_end - waiter.cached) * self._tree.page_tokens
        return min(loaded_tokens, self._queue.step_tokens())
