"""Which blocks of a request are complete after a step, and not stored yet."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from terrace.engines.vllm_connector.messages import GroupBlocks
from terrace.engines.vllm_connector.requests import Known
from terrace.engines.vllm_connector.run_rule import RunRule
from terrace.engines.vllm_internals.groups import GroupRule
from terrace.engines.vllm_internals.scheduler import Blocks, Step


@dataclass
class NewBlocks:
    end: int  # the tokens that are stored with them
    blocks: list[GroupBlocks] = field(default_factory=list)
    # They begin a run that the request will probably complete, so they wait for that.
    parked: list[GroupBlocks] = field(default_factory=list)
    earlier_tokens: int = 0  # of `blocks`: an earlier step has computed them


class SaveRules:
    def __init__(self, rules: Sequence[GroupRule], pool: Blocks, *, speculates: bool) -> None:
        self._rules, self._pool, self._speculates = rules, pool, speculates
        self.runs = RunRule()
        self.may_park = True  # False: the workers need each block in the step that computes it

    def new_blocks(self, known: Known, computed: int, step: Step) -> NewBlocks:
        """`computed`: the request's tokens after this step. They may include speculated ones, but
        those have no hash before vLLM has accepted them."""
        request_id = known.request.request_id
        end = min(computed, known.hashed_tokens()) // known.hash_tokens * known.hash_tokens
        offers = step.states(request_id)
        if end <= known.stored_tokens and not offers:
            return NewBlocks(end)
        ids, begin, new = step.tables(request_id), known.stored_tokens, NewBlocks(end)
        for rule in self._rules:
            if rule.state:
                continue
            table, run = ids[rule.group], self.runs.blocks_of(rule)
            now = self._end_of_unparked(known, end) if run > 1 else end
            new.blocks.append(known.blocks_to_save(rule, table, begin, now, run))
            if new.blocks[-1].runs:
                new.earlier_tokens = begin % self.runs.tokens
            if now < end and (rest := known.blocks(rule, table, now, end, saves=True)).ids:
                new.parked.append(rest)
        new.blocks += [self._state(known, *offer, end) for offer in offers]
        new.blocks = [each for each in new.blocks if each.ids]
        return new

    def _end_of_unparked(self, known: Known, end: int) -> int:
        """The tail of the prompt is never parked, because other prompts may continue it."""
        request, run_begin = known.request, end - end % self.runs.tokens
        last = request.num_prompt_tokens
        if end > last:
            last = request.num_tokens_max - 1  # the last token has no KV
        completes = self.may_park and run_begin + self.runs.tokens <= last
        return max(run_begin, known.stored_tokens) if completes else end

    def _state(self, known: Known, group: int, block: int, tokens: int, end: int) -> GroupBlocks:
        """The state of Mamba layers after `tokens` tokens, which vLLM offers in `block`. A block
        table does not say which state a block holds."""
        usable = (
            any(rule.group == group and tokens % rule.block_tokens == 0 for rule in self._rules)
            and self._pool.tokens_before(block) == tokens
            # With drafts, the step computes beyond the accepted tokens.
            and tokens <= (min(end, known.request.num_prompt_tokens) if self._speculates else end)
        )
        if not usable:
            return GroupBlocks(group, [], [])
        return GroupBlocks(group, [known.stored_hash(tokens, saves=True)], [block])
