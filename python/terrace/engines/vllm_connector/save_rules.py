"""Which blocks of a request are complete after a step, and not stored yet."""

from __future__ import annotations

from collections.abc import Sequence

from terrace.engines.vllm_connector.messages import GroupBlocks
from terrace.engines.vllm_connector.requests import Known
from terrace.engines.vllm_internals.groups import GroupRule
from terrace.engines.vllm_internals.scheduler import Blocks, Step


class SaveRules:
    def __init__(self, rules: Sequence[GroupRule], pool: Blocks, *, speculates: bool) -> None:
        self._rules, self._pool, self._speculates = rules, pool, speculates

    def new_blocks(self, known: Known, computed: int, step: Step) -> tuple[int, list[GroupBlocks]]:
        """`computed`: the request's tokens after this step. They may include speculated ones, but
        those have no hash before vLLM has accepted them. Returns the tokens that are stored with
        these blocks, and the blocks."""
        request_id = known.request.request_id
        end = min(computed, known.hashed_tokens()) // known.hash_tokens * known.hash_tokens
        offers = step.states(request_id)
        if end <= known.stored_tokens and not offers:
            return end, []
        ids = step.tables(request_id)
        blocks = [
            known.blocks(rule, ids[rule.group], known.stored_tokens, end, saves=True)
            for rule in self._rules
            if not rule.state
        ]
        blocks += [self._state(known, group, block, tokens, end) for group, block, tokens in offers]
        return end, [each for each in blocks if each.ids]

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
