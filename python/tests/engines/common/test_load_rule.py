"""When a request waits for its load."""

import itertools

import pytest
from terrace.engines.core.load_rule import (
    LoadLimits,
    OtherRequests,
    plain_load_limits,
    prefetch_wait_seconds,
)


@pytest.mark.parametrize(
    ("load", "computing", "loading", "waits"),
    [
        (0.03, 0, 0, True),
        (0.1, 0, 0, False),  # an idle GPU costs nothing
        (0.1, 0, 1, True),
        (0.3, 0, 5, False),
        (0.2, 1, 200, True),  # a shared link is not a slow one
        (1, 1, 0, True),
        (3, 1, 0, False),
        (3, 20, 0, True),
        (3, 20, 20, False),  # the link is as busy as the GPU
        (5, 200, 0, False),
    ],
)
def test_a_hit_that_takes_a_second_to_compute(load, computing, loading, waits):
    assert (plain_load_limits(load, 1, OtherRequests(computing, loading)) is not None) == waits


@pytest.mark.parametrize(
    ("memory", "compute", "others", "seconds"),
    [
        (0.1, 1, (9, 0, 0), 10),
        (0.1, 1, (1, 3, 5), 10),
        (0.1, 1, (0, 3, 9), 0),  # the GPU would be idle
        (5, 1, (9, 0, 0), 0),  # the network is slow too
        (0.1, 1, (500, 0, 0), 300),
        (0, 0, (9, 0, 0), 0),  # as with always_load, or after a handover
    ],
)
def test_the_wait_for_a_slow_disk(memory, compute, others, seconds):
    assert prefetch_wait_seconds(memory, compute, OtherRequests(*others)) == seconds


def test_an_engine_that_has_not_shown_its_speed_loads_within_the_usual_deadline():
    assert plain_load_limits(100, 0, OtherRequests()) == LoadLimits(0, 0, 0)


def test_a_brief_load_needs_only_to_beat_computing():
    assert plain_load_limits(0.02, 0.03, OtherRequests()) is not None
    assert plain_load_limits(0.02, 0.01, OtherRequests()) is None


def test_a_load_at_half_its_estimated_speed_is_in_time_and_every_wait_has_a_bound():
    for load, *others in itertools.product((0.001, 0.1, 0.25, 1, 4), (0, 1, 500), (0, 1, 500)):
        if limits := plain_load_limits(load, 1, OtherRequests(*others)):
            assert 2 * load <= limits.healthy_seconds <= limits.link_seconds <= 8
            assert 0 < limits.stall_seconds <= 1
