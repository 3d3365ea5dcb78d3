"""Which blocks of a request are complete after a step, not stored yet, and worth storing.

Full attention stores every block. Windows and states are stored only where a request can resume.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from terrace.engines.vllm_connector.messages import GroupBlocks
from terrace.engines.vllm_connector.requests import Known
from terrace.engines.vllm_connector.run_rule import RunRule
from terrace.engines.vllm_internals.groups import GroupRule, ResumeRule
from terrace.engines.vllm_internals.scheduler import Blocks, Ending, Step


@dataclass
class NewBlocks:
    end: int  # the tokens that are stored with them
    blocks: list[GroupBlocks] = field(default_factory=list)
    checkpoints: list[GroupBlocks] = field(default_factory=list)  # a later turn replaces them
    # They begin a run that the request will probably complete, so they wait for that.
    parked: list[GroupBlocks] = field(default_factory=list)
    # At the end of the answer so far. They wait until it ends, or until later ones replace them.
    windows: list[GroupBlocks] = field(default_factory=list)
    earlier_tokens: int = 0  # of `blocks`: an earlier step has computed them
    window_tokens: int = 0  # of the longest of `windows`


class SaveRules:
    def __init__(
        self, rules: Sequence[GroupRule], resume: ResumeRule, pool: Blocks, *, speculates: bool
    ) -> None:
        self._resume, self._pool, self._speculates = resume, pool, speculates
        self._whole = [rule for rule in rules if not rule.trailing]
        self._windows = [rule for rule in rules if rule.trailing and not rule.state]
        self._states = {rule.group for rule in rules if rule.state}
        self.runs = RunRule()
        self.may_park = True  # False: the workers need each block in the step that computes it

    def new_blocks(self, known: Known, computed: int, step: Step | Ending) -> NewBlocks:
        """`computed`: the request's tokens after this step. They may include speculated ones, but
        those have no hash before vLLM has accepted them."""
        request_id = known.request.request_id
        end = min(computed, known.hashed_tokens()) // known.hash_tokens * known.hash_tokens
        offers = step.states(request_id)
        if end <= known.stored_tokens and not offers:
            return NewBlocks(end)
        tables, new = step.tables(request_id), NewBlocks(end)
        for rule in self._whole:
            self._add_whole(new, known, rule, tables[rule.group])
        for rule in self._windows:
            self._add_window(new, known, rule, tables[rule.group])
        self._add_answer_windows(new, known, tables)
        # With drafts, a step computes beyond the accepted tokens.
        if self._speculates and isinstance(step, Step):
            end = min(end, known.request.num_prompt_tokens)
        self._add_states(new, known, [each for each in offers if each[2] <= end], tables)
        new.blocks = [each for each in new.blocks if each.ids]
        new.checkpoints = [each for each in new.checkpoints if each.ids]
        return new

    def _add_whole(self, new: NewBlocks, known: Known, rule: GroupRule, table: list[int]) -> None:
        begin, end, run = known.stored_tokens, new.end, self.runs.blocks_of(rule)
        now = self._end_of_unparked(known, end) if run > 1 else end
        new.blocks.append(known.blocks_to_save(rule, table, begin, now, run))
        if new.blocks[-1].runs:
            new.earlier_tokens = begin % self.runs.tokens
            # A prompt that branches inside a run does not find that run.
            branch = known.request.branch if self._windows or self._states else 0
            first = branch - branch % self.runs.tokens
            if begin < first + self.runs.tokens <= now:
                new.blocks.append(known.blocks(rule, table, first, branch, saves=True))
        if now < end and (rest := known.blocks(rule, table, now, end, saves=True)).ids:
            new.parked.append(rest)

    def _end_of_unparked(self, known: Known, end: int) -> int:
        """The tail of the prompt is never parked, because other prompts may continue it."""
        request, run_begin = known.request, end - end % self.runs.tokens
        last = request.num_prompt_tokens
        if end > last:
            last = request.num_tokens_max - 1  # the last token has no KV
        completes = self.may_park and run_begin + self.runs.tokens <= last
        return max(run_begin, known.stored_tokens) if completes else end

    def _add_window(self, new: NewBlocks, known: Known, rule: GroupRule, table: list[int]) -> None:
        size, resume, request = rule.block_tokens, self._resume, known.request
        first, end = known.stored_tokens // size, new.end // size

        def before(points: Iterable[int]) -> set[int]:
            ends = (resume.aligned(point) // size for point in points)
            return {i for e in ends for i in range(max(first, e - rule.trailing), min(end, e))}

        shared = before([request.branch])
        if every := resume.interval // size:
            shared |= {i for i in range(first, end) if i % every >= every - rule.trailing}
        own = before(resume.of_prompt(request.num_prompt_tokens)) - shared
        new.blocks.append(known.chosen_blocks(rule, table, sorted(shared), saves=True))
        new.checkpoints.append(known.chosen_blocks(rule, table, sorted(own), saves=True))

    def _add_answer_windows(
        self, new: NewBlocks, known: Known, tables: Sequence[list[int]]
    ) -> None:
        """Without the blocks that the window at the end of the prompt has."""
        resume = self._resume
        prompt, end = resume.aligned(known.request.num_prompt_tokens), resume.aligned(new.end)
        if end <= max(prompt, known.stored_tokens) or resume.is_periodic(end):
            return
        for rule in self._windows:
            tokens = min(end - prompt, rule.trailing * rule.block_tokens)
            new.windows.append(
                known.blocks(rule, tables[rule.group], end - tokens, end, saves=True)
            )
            new.window_tokens = max(new.window_tokens, tokens)
            if len(new.windows[-1].ids) < tokens // rule.block_tokens:  # vLLM has freed a block
                new.windows = []
                return

    def _add_states(
        self,
        new: NewBlocks,
        known: Known,
        offers: Sequence[tuple[int, int, int]],
        tables: Sequence[list[int]],
    ) -> None:
        """A block table does not say which state a block holds, so only vLLM's offers count."""
        resume = self._resume
        states: dict[int, dict[int, int]] = {}  # by tokens, then by group
        for group, block, tokens in offers:
            usable = group in self._states and (resume.tails or resume.aligned(tokens) == tokens)
            if usable and tokens > known.found_tokens and self._pool.tokens_before(block) == tokens:
                states.setdefault(tokens, {})[group] = block
        for tokens, blocks in states.items():
            for rule in self._whole:
                if tokens % rule.block_tokens:
                    blocks[rule.group] = tables[rule.group][tokens // rule.block_tokens]
            is_shared = tokens <= known.request.branch or resume.is_periodic(tokens)
            hashes = [known.stored_hash(tokens, saves=True)]
            (new.blocks if is_shared else new.checkpoints).extend(
                GroupBlocks(group, hashes, [block]) for group, block in blocks.items()
            )
