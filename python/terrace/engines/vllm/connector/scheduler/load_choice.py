"""Compares loading with computing, by what the workers and the engine have measured."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace

import terrace
from terrace._abi import KEY_INFO
from terrace.engines.core.options import Options
from terrace.engines.core.search.estimates import keys_of_holders, other_bytes
from terrace.engines.core.search.prefix_search import PrefixSearch
from terrace.engines.core.search.prompt_probe import either
from terrace.engines.vllm.connector.scheduler.lookup import Answer, Choice, OverlapPlan, Question
from terrace.operation import TIERS

_TRIAL_BLOCKS = 4
_TRIAL_SECONDS, _TRIAL_SECONDS_MAX = 1.0, 60.0
_DRAM = 1 << TIERS.index("dram")


class LoadChoice:
    """The last stage of a lookup. It runs on the lookup thread."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self.by_layer = False  # loads that do not overlap go by layer
        self._trial_at = 0.0
        self._trial_seconds = _TRIAL_SECONDS

    def choose(
        self,
        question: Question,
        search: PrefixSearch,
        answer: Answer,
        inputs_found: terrace.Result | None,
        stretches: Sequence[range],
    ) -> Choice:
        lead, found = search.groups[0], search.lead
        if found is None:
            return Choice()
        size, missing = lead.rule.block_tokens, answer.missing[lead.rule]
        stored, tokens = answer.hit_tokens // size, max(question.prompt_tokens, len(missing) * size)
        # Extra passes can continue behind any loaded block, so they also fill gaps.
        fills_gaps = question.may_overlap and len(answer.missing) == 1
        end = stretches[-1].stop // size if stretches else 0
        missing = missing if fills_gaps else bytes(stored) + missing[stored:end]
        asked = range(min(question.claimed_tokens // size, stored), len(missing))
        missing = missing[asked.start :]
        if not (blocks := missing.count(0)):
            return Choice()
        found = found.part(asked.start, asked.stop).without(missing)
        keys = keys_of_holders(search, answer.runs, asked)
        others, checkpoint = other_bytes(search.groups, blocks)
        deadline = self._options.load_seconds(int(blocks * lead.shard_bytes * (1 + others)))
        estimate = lead.namespace.estimate(
            keys, [found], prompt_tokens=tokens, deadline=deadline, other_bytes=others
        )
        # The blocks in memory and those on a disk each have a mean time.
        not_fast = either(missing, answer.on_disk[asked.start : asked.stop])
        fast, total = not_fast.count(0), estimate.load_seconds
        seconds = total if fast else 0
        if 0 < fast < blocks:
            some = found.without(not_fast)
            seconds = lead.namespace.estimate(keys, [some], other_bytes=others).load_seconds
        memory, disk = seconds / (fast or 1), (total - seconds) / (blocks - fast or 1)
        if not fast:  # a prefetch may bring them there
            prefetched = lead.namespace.estimate(keys, [_in_dram(found)], other_bytes=others)
            memory = prefetched.load_seconds / blocks
        choice = Choice(
            estimate.compute_seconds / tokens, None, None,
            (memory * (1 - checkpoint), disk * (1 - checkpoint)), total * checkpoint, stretches,
        )  # fmt: skip
        if fills_gaps:
            planned = terrace.PlannedLoad.estimate(
                lead.namespace, keys, found, prompt_tokens=tokens, other_bytes=others
            )
            # Until the engine has shown its speed, only a gap is a reason to compute.
            is_fast = self.by_layer and total < estimate.compute_seconds / 4
            if (planned.compute_seconds and not is_fast) or 1 in missing[: planned.load]:
                choice = replace(choice, overlap=OverlapPlan(planned, found, inputs_found))
        if not estimate.compute_seconds or asked.start + estimate.load >= stored:
            self._trial_seconds = _TRIAL_SECONDS
            return choice
        worth_blocks = asked.start + max(estimate.load, self._trial())
        return replace(choice, worth_tokens=worth_blocks * size)

    def _trial(self) -> int:
        """The blocks to load although it seems slow: a few now and then, less and less often. So
        the connector notices when the nodes are fast again."""
        now = time.monotonic()
        if now < self._trial_at:
            return 0
        self._trial_at = now + self._trial_seconds
        self._trial_seconds = min(2 * self._trial_seconds, _TRIAL_SECONDS_MAX)
        return _TRIAL_BLOCKS


def _in_dram(found: terrace.Result) -> terrace.Result:
    """The result of a lookup, as if its objects were in DRAM."""
    result = found.first(len(found.codes))
    result.packed_infos = b"".join(
        KEY_INFO.pack(code, tiers and _DRAM, size, 0)
        for code, tiers, size, _ in KEY_INFO.iter_unpack(found.packed_infos)
    )
    return result
