"""Loads the back of a prompt into borrowed blocks while vLLM computes its front. Where the two
meet, vLLM's own cache gets the blocks, and the request jumps over them.

All methods run on the scheduler's thread. vLLM calls some of them as its running.Steering.
"""

from __future__ import annotations

import itertools
import math
import sys
import uuid
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field

from terrace.engines.core.guard import Guard
from terrace.engines.core.hit_counter import HitCounter
from terrace.engines.core.search.rules import GroupRule
from terrace.engines.vllm.connector.metadata import ConnectorMetadata
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.scheduler.engine_identity import EngineIdentity
from terrace.engines.vllm.connector.scheduler.load_plans import piece_to_load, places_of
from terrace.engines.vllm.connector.scheduler.lookup import Answer, Lookup
from terrace.engines.vllm.connector.scheduler.meeting import Piece, front_length, pieces_of
from terrace.engines.vllm.connector.scheduler.request_state import RequestState
from terrace.engines.vllm.connector.scheduler.run_rule import RunRule
from terrace.engines.vllm.connector.scheduler.ways import next_back
from terrace.engines.vllm.internals import scheduler as vllm
from terrace.engines.vllm.internals.blocks import NULL_BLOCK, Block, Table


@dataclass(eq=False)
class _Loan:
    """The blocks of one piece. vLLM gets them back only when no worker can write to them."""

    blocks: list[Block]
    name: str = field(default_factory=lambda: f"terrace-piece-{uuid.uuid4().hex}")
    is_wanted: bool = True
    has_failed: bool = True  # also until its load is sent


@dataclass(eq=False)
class _Jump:
    state: RequestState
    lookup: Lookup
    tried: int = 0  # the tokens up to the end of its last back
    pieces: list[Piece] = field(default_factory=list)  # empty: it has no plan yet
    loans: list[_Loan] = field(default_factory=list)  # of each piece, once the request runs
    tables: dict[GroupRule, list[Block]] = field(default_factory=dict)  # of the borrowed blocks
    fronts: deque[range] = field(default_factory=deque)  # after each of the last steps
    limit: int = sys.maxsize
    waits: int = -1  # how often its front has stood still after the start

    @property
    def answer(self) -> Answer:
        return self.lookup.answer or Answer()

    @property
    def end(self) -> int:
        return self.pieces[0].tokens.stop


def _leading(flags: Iterable[bool]) -> int:
    return sum(itertools.takewhile(bool, flags))


class Jumps:
    def __init__(
        self,
        engine: vllm.Scheduler,
        identity: EngineIdentity,
        statistics: Statistics,
        guard: Guard,
        ended: Callable[[RequestState, bool], None],
        *,
        hits: HitCounter,
    ) -> None:
        """Calls ended(state, has_failed) when a request needs its lookup for a jump no more."""
        self._engine, self._pool, self._block = engine, engine.blocks, engine.resume.alignment
        self._identity, self._statistics = identity, statistics
        self._guard, self._ended = guard, ended
        self._hits = hits
        self.runs = RunRule()
        self.watched: dict[str, _Jump] = {}  # by request
        self.loads: dict[str, _Loan] = {}  # in flight, by name
        self._cancelled: list[str] = []  # since the last step
        # While vLLM plans the step in which these jumps resume:
        self._resuming: list[tuple[RequestState, int]] = []  # each with the tokens that it needs
        self._held: list[Table] = []

    def watch(self, state: RequestState, lookup: Lookup) -> None:
        """Once the request runs and the lookup has its answer, it jumps over what is stored."""
        if lookup.question.may_jump and (lookup.answer is None or lookup.answer.choice.stretches):
            self.watched[state.request.request_id] = _Jump(state, lookup)

    def unwatch(self, state: RequestState) -> None:
        """Takes back watch(), before the request runs."""
        self.watched.pop(state.request.request_id, None)

    def backs(self) -> Iterator[tuple[RequestState, int]]:
        """The requests whose backs load, with the ends of those."""
        return ((jump.state, jump.end) for jump in self.watched.values() if jump.pieces)

    def limit(self, request_id: str, computed: int) -> int:
        jump = self.watched[request_id]
        if not jump.pieces and jump.lookup.answer is not None:
            with self._guard:
                self._plan(jump, computed)
                return jump.limit
            self.remove(request_id)
        return jump.limit

    def _plan(self, jump: _Jump, front: int) -> None:
        request, digest = jump.state.request, jump.lookup.question.weights_digest
        back = next_back(jump.answer, max(front, jump.tried), request.num_tokens, self._block)
        if not (back and self._identity.current and self._identity.weights_digest == digest):
            self.remove(request.request_id)
            return
        jump.state.hashes.exact = jump.answer.exact_hashes
        unit = math.lcm(self._block, self.runs.tokens or 1)  # a node sends whole runs
        jump.pieces = pieces_of(jump.answer, back, front, unit)
        jump.fronts = deque([range(front, front)], 1 + self._engine.report_lag)
        self._set_limit(jump, 0, front)

    def _set_limit(self, jump: _Jump, arrived: int, scheduled: int) -> None:
        front = jump.fronts[0]
        stands_still = scheduled <= front.stop
        jump.waits += stands_still
        request, waits = jump.state.request, jump.waits * stands_still
        has_rivals = bool(jump.loans) and self._engine.prefills.has_rivals(request.theirs)
        length = front_length(jump.pieces, arrived, front, waits, has_rivals=has_rivals)
        limit = self._engine.chunk_end(request, front.start + max(1, length))
        jump.limit = limit if limit < jump.end else sys.maxsize

    def send(self, metadata: ConnectorMetadata, step: vllm.Step) -> None:
        """Adds the new loads and cancellations to the step that vLLM has just planned."""
        for jump in [each for each in self.watched.values() if each.pieces and not each.loans]:
            if tokens := step.scheduled.get(jump.state.request.request_id):
                with self._guard:
                    self._borrow(jump, jump.fronts[0].start + tokens, metadata)
                jump.tried = jump.end
            self._keep(jump, len(jump.loans))
        metadata.cancelled, self._cancelled = self._cancelled, []

    def _borrow(self, jump: _Jump, front: int, metadata: ConnectorMetadata) -> None:
        """As many pieces as leave each running request its next blocks."""
        rules, null = self._engine.rules, self._pool.block(NULL_BLOCK)
        prompt_tokens = jump.state.request.num_prompt_tokens
        spare = self._engine.queue.running() * len(rules)
        jump.tables = {rule: [null] * (jump.end // rule.block_tokens) for rule in rules}
        for piece in itertools.takewhile(lambda each: each.tokens.stop > front, jump.pieces):
            places = places_of(rules, piece.tokens, prompt_tokens, has_checkpoint=not jump.loans)
            if (count := sum(map(len, places.values()))) + spare > self._pool.free_count():
                self._statistics.add("splits_without_blocks")
                break
            jump.loans.append(loan := _Loan(self._pool.borrow(count)))
            blocks = iter(loan.blocks)
            for rule, its in places.items():
                jump.tables[rule][its.start : its.stop] = itertools.islice(blocks, len(its))
            load = piece_to_load(loan.name, jump.state, jump.lookup, places, jump.tables, self.runs)
            metadata.loads.append(load)
            self.loads[loan.name], loan.has_failed = loan, False
        self._statistics.add("loads_with_jump", bool(jump.loans))

    def end_loads(self, names: set[str]) -> None:
        for loan in map(self.loads.pop, names):
            if not loan.is_wanted:
                self._pool.free(loan.blocks)

    def fail(self, names: Collection[str]) -> None:
        """Loads that have failed on some worker. Ignores other names."""
        for jump in self.watched.values() if names else ():
            for loan in jump.loans:
                loan.has_failed |= loan.name in names

    def before_step(self) -> None:
        for jump in [each for each in self.watched.values() if each.loans]:
            # A second jump could take the blocks for which vLLM has preempted the request.
            jump.state.load.may_jump = jump.state.request.is_running
            with self._guard:
                if jump.state.load.may_jump:
                    self._advance(jump)
                    continue
            self.remove(jump.state.request.request_id)

    def _advance(self, jump: _Jump) -> None:
        request, begin = jump.state.request, jump.fronts[0].start
        front = request.num_computed_tokens
        if self._engine.is_frozen():  # the pause would wait for the pieces
            self._keep(jump, 0)
            jump.tried = 0
            return
        good = _leading(not loan.has_failed for loan in jump.loans)
        if good < len(jump.loans):
            self._ended(jump.state, True)
        arrived = _leading(loan.name not in self.loads for loan in jump.loans[:good])
        count = min(good, sum(piece.tokens.stop > front for piece in jump.pieces))
        has_met = count > 0 and arrived > 0 and front >= jump.pieces[arrived - 1].tokens.start
        has_met = has_met and self._has_budget(request)  # else it would lose its place
        if has_met or not count:
            self._count_end(jump, is_late=not has_met and good > 0)
        if has_met:
            self._jump(jump, front)
        self._keep(jump, 0 if has_met else count)
        arrived = min(arrived, count)
        if jump.pieces:
            jump.fronts.append(range(begin, front - request.num_in_flight_tokens))
            self._set_limit(jump, arrived, front)

    def _count_end(self, jump: _Jump, *, is_late: bool) -> None:
        front = min(jump.state.request.num_computed_tokens, jump.end)
        self._statistics.add("tokens_computed_beside_loads", front - jump.fronts[0].start)
        self._statistics.add("loads_late", is_late)

    def _has_budget(self, request: vllm.Request) -> bool:
        """Whether the requests before it leave it some tokens of the next step."""
        taken = sum(tokens for _, tokens in self._resuming)
        for other in map(vllm.Request, self._engine.prefills.ahead_of(request.theirs)):
            jump = self.watched.get(other.request_id)
            end = min(other.num_tokens, jump.limit if jump else sys.maxsize)
            taken += max(1, end - other.num_computed_tokens)
        return taken < self._engine.step_tokens

    def _jump(self, jump: _Jump, front: int) -> None:
        """Registers the blocks only now, so that each of vLLM's KV events names a known parent."""
        request, borrowed = jump.state.request, []
        places = places_of(
            self._engine.rules,
            range(front, jump.end),
            request.num_prompt_tokens,
            has_checkpoint=True,
        )
        for rule, its in places.items():
            self._pool.register(request.theirs, rule, jump.tables[rule], its.start)
            borrowed.append(jump.tables[rule][its.start :])
        if (hit := self._engine.queue.cached_tokens(request.theirs)) < jump.end:
            raise RuntimeError(f"vLLM's cache has {hit} of the {jump.end} tokens of a jump")
        # The running requests get their blocks first, and must not evict these.
        self._held += self._pool.hold_tables([*self._pool.tables(request.request_id), *borrowed])
        jump.state.load.resumes = True
        self._resuming.append((jump.state, request.num_tokens - jump.end))
        tokens = jump.answer.sources(front, jump.end)
        self._engine.prefills.resume_from_cache(request.theirs, jump.fronts[0].start, tokens)
        self._hits.count(jump.answer.tiers, jump.answer.block_tokens, range(front, jump.end))

    def after_step(self) -> None:
        while self._resuming:  # one that has not resumed may have to load again
            self._resuming.pop()[0].load.resumes = False
        while self._held:
            self._pool.free(self._held.pop())

    def _keep(self, jump: _Jump, count: int) -> None:
        """Gives up all but the first pieces."""
        for loan in jump.loans[count:]:
            loan.is_wanted = False
            if loan.name in self.loads:
                self._cancelled.append(loan.name)
            else:
                self._pool.free(loan.blocks)
        del jump.loans[count:], jump.pieces[count:]
        jump.limit = jump.limit if count else sys.maxsize

    def give_back_blocks(self) -> bool:
        """Before vLLM preempts a request. Returns whether blocks will become free soon."""
        if not all(loan.is_wanted for loan in self.loads.values()):
            return True
        for jump in self.watched.values():
            if jump.loans and jump.loans[-1].name in self.loads:
                self._keep(jump, len(jump.loans) - 1)
                return True
        return bool(self._held)

    def remove(self, request_id: str) -> None:
        if (jump := self.watched.pop(request_id, None)) is not None:
            # A request can end with the step in which its front overtakes the load.
            if jump.loans and jump.state.request.num_computed_tokens >= jump.end:
                self._count_end(jump, is_late=not jump.loans[0].has_failed)
            self._keep(jump, 0)
            self._ended(jump.state, False)

    def without_loans(self, reset: Callable[[], bool]) -> bool:
        """Empties vLLM's own cache. That succeeds only if vLLM has preempted all requests."""
        loans = {*self.loads.values(), *(loan for j in self.watched.values() for loan in j.loans)}
        return self._pool.while_free([loan.blocks for loan in loans], reset)
