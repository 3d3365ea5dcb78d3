"""A short case of the fleet benchmark guards the computed tokens and the writes to the drives."""

import itertools
import json
import pathlib
import random
import subprocess
import sys
from unittest import mock

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm.internals.identity import release

if release() < (0, 36):
    pytest.skip("the engine without a model needs vLLM 0.36", allow_module_level=True)

BENCHMARK = pathlib.Path(__file__).parents[3] / "benchmarks/fleet_serving.py"
BLOCK_TOKENS = 512
SYSTEM_BLOCKS = 8


def generated_trace():
    """Conversations behind one system prompt, which together exceed the fleet's DRAM."""
    draw = random.Random(1)
    for session, turn in itertools.product(range(1, 100), range(20)):
        own = 120 + 4 * turn
        first = 1000 * session
        blocks = f"0-{SYSTEM_BLOCKS - 1},{first}-{first + own - 1}"
        tokens = (SYSTEM_BLOCKS + own) * BLOCK_TOKENS
        fields = 20 * turn, 0, turn, session, tokens, draw.randrange(200, 800), blocks
        yield "\t".join(map(str, fields))


def measure(traffic, case):
    options = f"{case} --models 8b --rounds 1 --json".split()
    report = json.loads(subprocess.check_output([sys.executable, BENCHMARK, traffic, *options]))
    return {name.rpartition(", ")[2]: value for name, value in report["figures"].items()}


def test_busy_replicas_compute_no_stored_token_and_copy_no_conversation(tmp_path):
    trace = tmp_path / "generated.kvt"
    trace.write_text("\n".join(generated_trace()))
    case = "--routers in-turn --users 16 --seconds 200 --fill 0 --caches terrace unlimited"
    figures = measure(trace, case)
    assert figures["terrace: loads_plain"] > 30, figures
    assert figures["terrace: controller_reports"] > 0, figures
    assert figures["terrace: computed"] <= 1.03 * figures["unlimited: computed"], figures
    assert 0 < figures["terrace: blocks_written"] <= 1.1 * figures["terrace: blocks_saved"], figures


def test_empty_hosts_hit_what_the_replaced_ones_have_computed(tmp_path):
    trace = tmp_path / "generated.kvt"
    trace.write_text("\n".join(generated_trace()))
    figures = measure(trace, "--users 4 --seconds 100 --fill 0 --events replace --bucket")
    assert figures["terrace: nodes_drained"] == 2, figures
    assert figures["terrace: blocks_from_shared"] > 100, figures
    assert figures["terrace: hits_first"] >= 0.9 * figures["terrace: hits_before"] > 0.5, figures
    assert figures["no-bucket: hits_first"] < 0.5, figures


def test_a_frozen_node_is_no_worse_than_no_cache():
    figures = measure("hits", "--users 4 --events frozen-node --caches terrace none")
    assert figures["terrace: lookups_failed"] > 50, figures
    assert figures["terrace: throughput"] >= 0.95 * figures["none: throughput"], figures


def test_the_throughput_is_that_of_the_answers_if_all_turns_are_alike():
    figures = measure("half-misses", "--users 4 --caches none unlimited")
    for cache in "none", "unlimited":
        raw = figures[f"{cache}: raw_throughput"]
        assert figures[f"{cache}: throughput"] == pytest.approx(raw, rel=0.03), figures
    assert figures["none: computed"] == pytest.approx((20_497 + 4113) / (17 + 4113), rel=0.03)
    assert figures["unlimited: computed"] == pytest.approx(1)


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        ("hits --events restart", "needs --replicas 2"),
        ("hits --fill 1.5", "a share from 0 to 1"),
        ("hits --chart missing/chart.svg", "does not exist"),
        ("hits --drives 0 --caches own-drives", "need --drives 1"),
        ("hits --caches one-node", "needs --drives 0"),
        ("hits --caches no-bucket", "needs --bucket"),
        ("hits --events replace --caches shared-drives", "cannot replace the hosts"),
        ("hits --latency-bound 5", "two or more numbers"),
        ("hit", "is no file, and none of hits"),
    ],
)
def test_wrong_options_are_named(arguments, named):
    command = [sys.executable, BENCHMARK, *arguments.split()]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, named in done.stderr) == (2, True), done.stderr


@pytest.fixture
def parts(monkeypatch):
    monkeypatch.syspath_prepend(BENCHMARK.parent)


def test_an_id_behind_another_prefix_is_another_block(parts, tmp_path):
    from fleet_parts.sessions import SeenBlocks, read_sessions

    trace = tmp_path / "edited.kvt"
    trace.write_text("0\t0\t0\t1\t2048\t9\t1-4\n5\t0\t1\t1\t2048\t9\t1,9,3,4\n")
    (session,) = read_sessions(trace)
    assert [tokens // BLOCK_TOKENS for tokens in map(SeenBlocks().add, session)] == [4, 3]


def test_an_engine_that_never_answers_ends_the_run(parts):
    from bench_report import Unmeasurable
    from fleet_parts.events import Events
    from fleet_parts.routers import Router
    from fleet_parts.sessions import Turn
    from fleet_parts.users import Users

    events = Events()
    events.start(itertools.count())  # as its empty steps
    users = Users(events, Router("sticky", [mock.Mock()]))
    with pytest.raises(Unmeasurable, match="gave no answer in 600 s"):
        users.run_past([Turn([1], 2, 0)], keeps_homes=False)


def test_the_users_at_a_bound_lie_at_the_first_crossing(parts):
    from fleet_parts.capacity import users_at
    from fleet_parts.chart import Point

    points = [Point(30, 1, 0), Point(10, 2, 0), Point(20, 8, 0), Point(40, 50, 0)]
    assert users_at(4, points) == pytest.approx(15)
    assert users_at(1.5, points) is None
    assert users_at(60, points) is None


def test_the_uneven_router_keeps_twice_the_sessions_on_every_second_replica(parts):
    from fleet_parts.routers import Router

    router = Router("uneven", [mock.Mock() for _ in range(4)])
    homes = [router.route(session) for session in range(60)]
    assert list(map(homes.count, router.replicas)) == [20, 10, 20, 10]
    assert [router.route(session) for session in range(60)] == homes
