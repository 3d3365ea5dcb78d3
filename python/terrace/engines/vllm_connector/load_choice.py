"""Compares loading with computing, by what the workers and the engine have measured."""

from __future__ import annotations

import time

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.options import Options
from terrace.engines.vllm_connector.found import Lookup, SplitPlan

_TRIAL_BLOCKS = 4
_TRIAL_SECONDS, _TRIAL_SECONDS_MAX = 1.0, 60.0


class LoadChoice:
    """The last stage of a lookup. It runs on the lookup thread."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self.splits = False  # the workers can compute while they load
        self.by_layer = False  # loads without a split go by layer
        self._trial_at = 0.0
        self._trial_seconds = _TRIAL_SECONDS

    def choose(self, lookup: Lookup) -> None:
        """Sets `split`, `worth_tokens` and `compute_seconds`."""
        if lookup.sample is None or len(lookup.sample[1].codes) != len(lookup.missing[0]):
            return
        store, (keys, found), missing = lookup.stores[0], lookup.sample, _not_loadable(lookup)
        if 0 not in missing:
            return
        found, others = found.without(missing), _other_bytes(lookup, missing.count(0))
        tokens = max(lookup.prompt_tokens, len(missing) * store.rule.block_tokens)
        deadline = self._options.load_seconds(int(len(missing) * store.shard_bytes * (1 + others)))
        estimate = store.namespace.estimate(
            keys, [found], prompt_tokens=tokens, deadline=deadline, other_bytes=others
        )
        lookup.compute_seconds = estimate.compute_seconds
        if self.splits and lookup.may_split:
            planned = terrace.PlannedLoad.estimate(
                store.namespace, keys, found, prompt_tokens=tokens, other_bytes=others
            )
            pays = not (
                self.by_layer and _loads_fast(store.namespace, keys, found, planned.load, others)
            )
            # Until the engine has shown its speed, only a gap is a reason to compute.
            if (planned.compute_seconds and pays) or 1 in missing[: planned.load]:
                lookup.split = SplitPlan(planned, found)
        stored = len(missing) if 1 not in missing else missing.index(1)
        if not estimate.compute_seconds or estimate.load >= stored:
            self._trial_seconds = _TRIAL_SECONDS
        else:
            lookup.worth_tokens = max(estimate.load, self._trial()) * store.rule.block_tokens

    def _trial(self) -> int:
        """The blocks to load although it seems slow: a few now and then, less and less often. So
        the connector notices when the nodes are fast again."""
        now = time.monotonic()
        if now < self._trial_at:
            return 0
        self._trial_at = now + self._trial_seconds
        self._trial_seconds = min(2 * self._trial_seconds, _TRIAL_SECONDS_MAX)
        return _TRIAL_BLOCKS


def _loads_fast(
    namespace: terrace.Namespace,
    keys: bytes,
    found: terrace.Result,
    blocks: int,
    other_bytes: float,
) -> bool:
    """Whether the first blocks load four times as fast as they are computed. A split then saves
    less than a fifth of the time."""
    if not blocks:
        return False
    estimate = namespace.estimate(
        keys[: blocks * KEY_BYTES], [found.first(blocks)], other_bytes=other_bytes
    )
    return estimate.seconds < estimate.compute_seconds / 4


def _not_loadable(lookup: Lookup) -> bytes:
    """For each block of the first store: 1 if no load would take it, else 0."""
    first = lookup.missing[0]
    if lookup.may_fill_gaps:
        return bytes(map(max, zip(*lookup.missing, strict=True)))
    blocks = lookup.hit_tokens // lookup.stores[0].rule.block_tokens
    return bytes(first[:blocks]).ljust(len(first), b"\1")


def _other_bytes(lookup: Lookup, blocks: int) -> float:
    """What a worker loads beside so many blocks of the first shard, in times their bytes."""
    first, total = lookup.stores[0], 0.0
    for store in lookup.stores:
        own = blocks * first.rule.block_tokens / store.rule.block_tokens
        total += min(own, store.rule.trailing or own) * store.worker_shards * store.shard_bytes
    return max(0.0, total / (blocks * first.shard_bytes) - 1)
