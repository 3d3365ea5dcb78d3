"""The counts of loaded tokens and of the time that they save."""

import collections
import random

import pytest
from terrace.engines.core.hit_counter import HitCounter, tokens_by_tier
from terrace.engines.core.prefill_timer import PrefillSpeed
from terrace.operation import TIERS, TIERS_OF_MASK

DRAM, NVME, SHARED = (1 << TIERS.index(tier) for tier in ("dram", "nvme", "shared"))


def counts_of(masks, tokens, speed=None, **options):
    counted = collections.Counter()
    hits = HitCounter(lambda name, count: counted.update({name: count}), **options)
    hits.speed = speed
    hits.count(bytes(masks), 16, tokens)
    return counted


def test_each_token_counts_once_for_the_fastest_tier_of_its_block():
    draw = random.Random(1)
    for _ in range(500):
        size, masks = draw.choice((1, 16)), bytes(draw.choices(range(16), k=draw.randrange(8)))
        tokens = range(*sorted(draw.choices(range(10 * size), k=2)))
        padded = masks + bytes(10)
        right = collections.Counter(
            (TIERS_OF_MASK[padded[token // size]] or ("dram",))[0] for token in tokens
        )
        assert tokens_by_tier(masks, size, tokens) == {tier: right[tier] for tier in TIERS}


def test_no_time_is_claimed_before_the_engine_has_measured_its_speed():
    counted = counts_of([DRAM | NVME, NVME | SHARED, SHARED], range(8, 48))
    assert counted == {
        "tokens_loaded_dram": 8,
        "tokens_loaded_nvme": 16,
        "tokens_loaded_shared": 16,
    }


def test_later_tokens_save_more_time():
    speed = PrefillSpeed(token_seconds=0.01, pair_seconds=0.001)
    early, late = (counts_of([DRAM] * 2, range(at, at + 16), speed) for at in (0, 16))
    assert early["prefill_seconds_saved"] == pytest.approx(16 * (0.01 + 8 * 0.001))
    assert late["prefill_seconds_saved"] == pytest.approx(16 * (0.01 + 24 * 0.001))


def test_further_ranks_count_nothing():
    assert not counts_of([DRAM], range(16), PrefillSpeed(1, 0), counts=False)
