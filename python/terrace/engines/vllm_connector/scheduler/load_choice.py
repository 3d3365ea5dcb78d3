"""Compares loading with computing, by what the workers and the engine have measured."""

from __future__ import annotations

import time
from collections.abc import Sequence

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.options import Options
from terrace.engines.vllm_connector.scheduler.group_namespace import GroupNamespace
from terrace.engines.vllm_connector.scheduler.lookup import Answer, Choice, OverlapPlan, Question
from terrace.engines.vllm_connector.scheduler.prefix_search import PrefixSearch

_TRIAL_BLOCKS = 4
_TRIAL_SECONDS, _TRIAL_SECONDS_MAX = 1.0, 60.0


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
    ) -> Choice:
        lead, found = search.groups[0], search.lead
        if found is None:
            return Choice()
        stored = answer.hit_tokens // lead.rule.block_tokens
        tokens = max(question.prompt_tokens, len(found.codes) * lead.rule.block_tokens)
        # Extra passes can continue behind any loaded block, so they also fill gaps.
        fills_gaps = question.may_overlap and len(answer.missing) == 1
        missing = answer.missing[lead.rule] if fills_gaps else bytes(stored)
        if 0 not in missing:
            return Choice()
        found = found.without(missing) if fills_gaps else found.first(stored)
        keys = _keys_of_holders(search, answer.runs, len(missing))
        others = _other_bytes(search.groups, missing.count(0))
        deadline = self._options.load_seconds(int(len(missing) * lead.shard_bytes * (1 + others)))
        estimate = lead.namespace.estimate(
            keys, [found], prompt_tokens=tokens, deadline=deadline, other_bytes=others
        )
        overlap = None
        if fills_gaps:
            planned = terrace.PlannedLoad.estimate(
                lead.namespace, keys, found, prompt_tokens=tokens, other_bytes=others
            )
            pays = not (
                self.by_layer and _loads_fast(lead.namespace, keys, found, planned.load, others)
            )
            # Until the engine has shown its speed, only a gap is a reason to compute.
            if (planned.compute_seconds and pays) or 1 in missing[: planned.load]:
                overlap = OverlapPlan(planned, found, inputs_found)
        if not estimate.compute_seconds or estimate.load >= stored:
            self._trial_seconds = _TRIAL_SECONDS
            return Choice(estimate.compute_seconds, None, overlap)
        worth_tokens = max(estimate.load, self._trial()) * lead.rule.block_tokens
        return Choice(estimate.compute_seconds, worth_tokens, overlap)

    def _trial(self) -> int:
        """The blocks to load although it seems slow: a few now and then, less and less often. So
        the connector notices when the nodes are fast again."""
        now = time.monotonic()
        if now < self._trial_at:
            return 0
        self._trial_at = now + self._trial_seconds
        self._trial_seconds = min(2 * self._trial_seconds, _TRIAL_SECONDS_MAX)
        return _TRIAL_BLOCKS


def _keys_of_holders(search: PrefixSearch, runs: bytes, blocks: int) -> bytes:
    """For each of the first blocks, the key of its object. The client knows their nodes by them."""
    lead = search.groups[0]
    hashes, size = search.hashes_of(lead.rule), lead.run_blocks
    names: list[bytes] = []
    counts: list[int] = []
    for run, first in enumerate(range(0, blocks, size)):
        is_stored = size > 1 and runs[run : run + 1] == b"\1"
        own = hashes[first + size - 1 : first + size] if is_stored else hashes[first : first + size]
        names += own
        counts += [size] if is_stored else [1] * len(own)
    keys = lead.keys(names, search.probe.salt, lead.shards[0])
    repeated = (keys[i * KEY_BYTES : (i + 1) * KEY_BYTES] * n for i, n in enumerate(counts))
    return b"".join(repeated)[: blocks * KEY_BYTES]


def _loads_fast(
    namespace: terrace.Namespace,
    keys: bytes,
    found: terrace.Result,
    blocks: int,
    other_bytes: float,
) -> bool:
    """Whether the first blocks load four times as fast as they are computed. An overlap then saves
    less than a fifth of the time."""
    if not blocks:
        return False
    estimate = namespace.estimate(
        keys[: blocks * KEY_BYTES], [found.first(blocks)], other_bytes=other_bytes
    )
    return estimate.seconds < estimate.compute_seconds / 4


def _other_bytes(groups: Sequence[GroupNamespace], blocks: int) -> float:
    """What a worker loads beside so many blocks of the first shard, in times their bytes."""
    first, total = groups[0], 0.0
    for group in groups:
        own = blocks * first.rule.block_tokens / group.rule.block_tokens
        total += min(own, group.rule.trailing or own) * group.worker_shards * group.shard_bytes
    return max(0.0, total / (blocks * first.shard_bytes) - 1)
