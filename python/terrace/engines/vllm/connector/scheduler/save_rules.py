"""Which blocks of a request are complete after a step, and worth storing.

Full attention stores every block. Windows and states are stored only where a request can resume.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

import terrace
from terrace.engines.core.search.rules import GroupRule, ResumeRule
from terrace.engines.vllm.connector.scheduler.request_state import RequestState
from terrace.engines.vllm.connector.scheduler.run_rule import RunRule
from terrace.engines.vllm.internals.blocks import NULL_BLOCK, Block, BlockPool, Table, first_needed

_PARTIAL_BLOCK_SECONDS = 600  # only the same prompt can use it
# The checkpoints of a long prefill are so many tokens apart, and so many of the widest windows.
_PREFILL_CHECKPOINT_TOKENS = 32 << 10
_PREFILL_CHECKPOINT_WINDOWS = 32


@dataclass(frozen=True)
class NewSave:
    """Consecutive objects of one KV cache group: runs, or single blocks."""

    rule: GroupRule
    first: int  # the place of its first block in the request's table
    blocks: list[Block]
    hashes: list[bytes]  # of each object
    retention: terrace.Retention | None
    run_blocks: int = 1  # of each object
    parent: bytes | None = None  # the hash before them
    is_partial: bool = False  # its one block is not full, so no lookup has asked for it

    def part(self, begin: int, end: int) -> NewSave:
        """Its objects [begin, end)."""
        if begin == 0 and end >= len(self.hashes):
            return self
        return replace(
            self,
            first=self.first + begin * self.run_blocks,
            blocks=self.blocks[begin * self.run_blocks : end * self.run_blocks],
            hashes=self.hashes[begin:end],
            parent=self.hashes[begin - 1] if begin else self.parent,
        )

    def parts(self, wanted: Iterable[bool]) -> list[NewSave]:
        """Takes a flag for each object."""
        parts, end = [], 0
        for is_wanted, some in itertools.groupby(wanted):
            begin, end = end, end + len(list(some))
            if is_wanted:
                parts.append(self.part(begin, end))
        return parts


def _of_checkpoint(state: RequestState) -> terrace.Retention:
    """A later turn replaces it."""
    return replace(state.options.retention or terrace.Retention(), type="checkpoint")


def _of_partial_block(state: RequestState) -> terrace.Retention:
    own = state.options.retention or terrace.Retention()
    return replace(own, ttl=min(own.ttl or math.inf, _PARTIAL_BLOCK_SECONDS))


class SaveRules:
    """All numbers are tokens. `end`: those of a request that are computed and have a hash."""

    def __init__(self, rules: Sequence[GroupRule], resume: ResumeRule, pool: BlockPool) -> None:
        self._resume, self._pool, self._first_rule = resume, pool, rules[0]
        self._whole = [rule for rule in rules if not rule.trailing]
        self._windows = [rule for rule in rules if rule.trailing and not rule.state]
        self._states = {rule.group: rule for rule in rules if rule.state}
        self._window_tokens = min((r.trailing * r.block_tokens for r in self._windows), default=0)
        self.runs = RunRule()
        self.waits_for_runs = (
            True  # False: the workers need each block in the step that computes it
        )

    def next_due(self, state: RequestState, end: int) -> int:
        """The next point of an answer at which a step has something to save or to hold."""
        alignment, prompt = self._resume.alignment, state.request.num_prompt_tokens
        sizes = [rule.block_tokens * self.runs.blocks_of(rule) for rule in self._whole]
        if not self.waits_for_runs or (self._windows and self._resume.interval):
            sizes += [rule.block_tokens for rule in (*self._whole, *self._windows)]
        points = [end - end % size + size for size in sizes]
        if self._windows:
            slides = self._resume.aligned(prompt + self._window_tokens) - 2 * alignment
            points.append(max(slides, self._resume.aligned(end) + alignment))
        return min(points, default=state.request.num_tokens_max)

    def end_of_runs(self, state: RequestState, end: int) -> int:
        """Up to where groups with runs are saved while the request goes on. A begun run waits to be
        completed, except for the tail of the prompt, which other prompts may continue."""
        if not (self.runs.tokens and self.waits_for_runs):
            return end
        prompt, whole = state.request.num_prompt_tokens, end - end % self.runs.tokens
        return max(whole, min(end, prompt)) if whole + self.runs.tokens > prompt else whole

    def of_attention(
        self, state: RequestState, tables: Sequence[Table], end: int, end_of_runs: int
    ) -> list[NewSave]:
        """The blocks behind those that the request's saves have had so far."""
        saves = []
        for rule in self._whole:
            table = tables[rule.group]
            if self.runs.blocks_of(rule) > 1:
                saves += self._in_runs(state, rule, table, end_of_runs)
            else:
                saves += _singles(state, rule, table, state.saves.planned, end)
        for rule in self._windows:
            saves += self._of_window(state, rule, tables[rule.group], end)
        return saves

    def common_run_tokens(self) -> int:
        """The objects of all groups with full attention end at its multiples."""
        return math.lcm(*(rule.block_tokens * self.runs.blocks_of(rule) for rule in self._whole))

    def of_runs(self, state: RequestState, tables: Sequence[Table], end: int) -> list[NewSave]:
        """All blocks of those groups up to `end`, which is such a multiple."""
        return [self._runs(state, rule, tables[rule.group], range(end)) for rule in self._whole]

    def _runs(self, state: RequestState, rule: GroupRule, table: Table, tokens: range) -> NewSave:
        run_blocks, size = self.runs.blocks_of(rule), rule.block_tokens
        return NewSave(
            rule, tokens.start // size, list(table[tokens.start // size : tokens.stop // size]),
            state.hashes.between(tokens.start, tokens.stop, run_blocks * size, saves=True),
            state.options.retention, run_blocks,
            state.hashes.at(tokens.start) if tokens.start else None,
        )  # fmt: skip

    def _in_runs(
        self, state: RequestState, rule: GroupRule, table: Table, end: int
    ) -> list[NewSave]:
        begin, size = state.saves.planned_runs, self.runs.tokens
        first, last = begin - begin % size, end - end % size
        if last <= first:
            return _singles(state, rule, table, begin, end)
        runs = self._runs(state, rule, table, range(first, last))
        saves = [runs, *_singles(state, rule, table, last, end)]
        # A prompt that branches inside a run does not find that run.
        branch = state.request.branch if self._windows or self._states else 0
        branch = state.reuse.approximate_from or branch  # the run has an approximate name
        if first <= (before := branch - branch % size) < last:
            saves += _singles(state, rule, table, before, branch)
        return saves

    def _of_window(
        self, state: RequestState, rule: GroupRule, table: Table, end: int
    ) -> list[NewSave]:
        size, resume, request = rule.block_tokens, self._resume, state.request
        stop = end // size
        first = first_needed(table, min(state.saves.planned // size, stop), stop)

        def before(points: Iterable[int]) -> set[int]:
            ends = (resume.aligned(point) // size for point in points)
            return {i for e in ends for i in range(max(first, e - rule.trailing), min(stop, e))}

        shared = before([request.branch])
        if every := resume.interval // size:
            shared |= {i for i in range(first, stop) if i % every >= every - rule.trailing}
        points = *resume.of_prompt(request.num_prompt_tokens), *self._prefill_checkpoints(state)
        own = before(points) - shared
        saves = []
        for places, is_checkpoint in ((shared, False), (own, True)):
            for _, stretch in itertools.groupby(enumerate(sorted(places)), lambda p: p[1] - p[0]):
                begin, *others = (place for _, place in stretch)
                some = _singles(state, rule, table, begin * size, (begin + 1 + len(others)) * size)
                for save in some:
                    saves.append(
                        replace(save, retention=_of_checkpoint(state)) if is_checkpoint else save
                    )
        return saves

    def _prefill_checkpoints(self, state: RequestState) -> range:
        """vLLM preempts its newest request, and a prefill without a checkpoint begins again."""
        if self._states:  # vLLM offers none at these points
            return range(0)
        widest = max(rule.trailing * rule.block_tokens for rule in self._windows)
        spacing = max(_PREFILL_CHECKPOINT_TOKENS, _PREFILL_CHECKPOINT_WINDOWS * widest)
        return range((state.saves.start or 0) + spacing, state.request.num_prompt_tokens, spacing)

    def _answer_windows(self, state: RequestState, end: int) -> list[tuple[GroupRule, range]]:
        """Without the blocks that the window at the end of the prompt has."""
        resume = self._resume
        prompt, end = resume.aligned(state.request.num_prompt_tokens), resume.aligned(end)
        if end <= prompt or resume.is_periodic(end):
            return []
        stops = ((rule, end // rule.block_tokens) for rule in self._windows)
        return [
            (rule, range(max(prompt // rule.block_tokens, stop - rule.trailing), stop))
            for rule, stop in stops
        ]

    def window_edge(
        self, state: RequestState, tables: Sequence[Table], end: int
    ) -> dict[tuple[int, int], Block]:
        """The blocks of the answer's windows that vLLM may free before the next aligned point."""
        edge, held = {}, state.saves.window_edge
        for rule, places in self._answer_windows(state, end):
            sliding = self._resume.alignment // rule.block_tokens + 1
            for place in range(
                places.start, min(places.stop, places.stop - rule.trailing + sliding)
            ):
                block = held.get((rule.group, place)) or tables[rule.group][place]
                if block.block_id != NULL_BLOCK:
                    edge[rule.group, place] = block
        return edge

    def of_answer_windows(
        self, state: RequestState, tables: Sequence[Table], end: int
    ) -> list[NewSave]:
        """At the end of the request. Empty also if vLLM has freed one of the blocks."""
        saves = []
        for rule, places in self._answer_windows(state, end):
            table, size, edge = tables[rule.group], rule.block_tokens, state.saves.window_edge
            blocks = [edge.get((rule.group, place)) or table[place] for place in places]
            if any(block.block_id == NULL_BLOCK for block in blocks):
                return []
            hashes = state.hashes.between(places.start * size, places.stop * size, size, saves=True)
            parent = self._prompt_checkpoint(state)
            saves.append(
                NewSave(rule, places.start, blocks, hashes, _of_checkpoint(state), 1, parent)
            )
        return saves

    def _prompt_checkpoint(self, state: RequestState) -> bytes | None:
        """The parent of an answer's checkpoint. The nodes then give both the same value."""
        tokens = self._resume.aligned(min(state.request.num_prompt_tokens, state.hashes.tokens()))
        return state.hashes.at(tokens) if tokens else None

    def of_states(
        self, state: RequestState, tables: Sequence[Table], offers: Iterable[tuple[int, int, int]]
    ) -> list[NewSave]:
        """A block table does not say which state a block holds, so only vLLM's offers count."""
        resume = self._resume
        states: dict[int, dict[GroupRule, Block]] = {}  # by tokens
        for group, block_id, tokens in offers:
            block = self._pool.block(block_id)
            usable = group in self._states and (resume.tails or resume.aligned(tokens) == tokens)
            if usable and self._pool.tokens_before(block) == tokens:
                states.setdefault(tokens, {})[self._states[group]] = block
        saves = []
        for tokens, blocks in states.items():
            for rule in self._whole:
                if tokens % rule.block_tokens:
                    blocks[rule] = tables[rule.group][tokens // rule.block_tokens]
            is_shared = tokens <= state.request.branch or resume.is_periodic(tokens)
            retention = state.options.retention if is_shared else _of_checkpoint(state)
            hashes = [state.hashes.at(tokens, saves=True)]
            for rule, block in blocks.items():
                place, is_partial = (
                    (tokens - 1) // rule.block_tokens,
                    tokens % rule.block_tokens > 0,
                )
                of_answer = rule.state and tokens > state.request.num_prompt_tokens
                parent = self._prompt_checkpoint(state) if of_answer else None
                saves.append(
                    NewSave(rule, place, [block], hashes, retention, 1, parent, is_partial)
                )
        return saves

    def of_partial_block(self, state: RequestState, tables: Sequence[Table]) -> NewSave:
        """For a decode engine. The model has only one group."""
        partial = state.saves.partial
        assert partial is not None
        blocks = [tables[0][partial.index]]
        retention = _of_partial_block(state)
        return NewSave(
            self._first_rule, partial.index, blocks, [partial.hash], retention, is_partial=True
        )


def _singles(
    state: RequestState, rule: GroupRule, table: Table, begin: int, end: int
) -> list[NewSave]:
    """The blocks that end after token `begin` and by token `end`, without those that vLLM skips."""
    size, hashes = rule.block_tokens, state.hashes
    if (first := begin // size) >= (stop := end // size):
        return []
    save = NewSave(
        rule, first, list(table[first:stop]),
        hashes.between(first * size, stop * size, size, saves=True), state.options.retention,
        parent=hashes.at(first * size) if first else None,
    )  # fmt: skip
    assert len(save.blocks) == stop - first
    return save.parts(block.block_id != NULL_BLOCK for block in save.blocks)
