"""Which KV cache groups store runs. The scheduler and all workers must agree on that."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from terrace.engines.core.features import Features
from terrace.engines.core.search.rules import GroupRule
from terrace.engines.vllm.connector.metadata import WorkerInfo
from terrace.engines.vllm.internals.needs import RUNS


@dataclass(frozen=True)
class RunRule:
    tokens: int = 0  # of a run
    groups: frozenset[int] = frozenset()

    @staticmethod
    def agreed(
        workers: Sequence[WorkerInfo], rules: Sequence[GroupRule], features: Features
    ) -> RunRule:
        """Turns the feature off if no group stores runs."""
        if RUNS not in features:
            return RunRule()
        block_tokens = {rule.group: rule.block_tokens for rule in rules if rule.full}
        stored = [each for info in workers for each in info.groups if each.group in block_tokens]
        groups = frozenset(each.group for each in stored if each.run_blocks > 1)
        tokens = {s.run_blocks * block_tokens[s.group] for s in stored if s.group in groups}
        if len(tokens) == 1:
            return RunRule(tokens.pop(), groups)
        if tokens:
            features.turn_off(f"the pipeline stages differ: set run_tokens to {min(tokens)}", RUNS)
        else:
            features.turn_off("no group with full attention has small blocks", RUNS, chosen=True)
        return RunRule()

    def blocks_of(self, rule: GroupRule) -> int:
        """Of each run. 1: the group has none."""
        return self.tokens // rule.block_tokens if rule.group in self.groups else 1
