"""The HiCache backend after a step that SGLang rejects, and under an untested release of SGLang.
The oracle is SGLang alone."""

from sglang_engine import Engine, hicache  # before sglang

# isort: split
import contextlib
import json
import threading

import pytest
import sglang
from deadlines import PATIENT
from matrix.processes import FORK, in_own_process
from sglang.srt.managers.scheduler import Scheduler
from terrace.engines.sglang.hicache import TerraceHiCache
from test_sglang_identity import OTHER, PROMPT, STORED, alone, folder, hit, trained  # noqa: F401
from test_sglang_rejected_steps import spoil_step
from test_sglang_untested_release import watch_changes

CHUNK_TOKENS = 128
STORE_SECONDS = 2  # the store may have ended before the wait


def let_stores_run_before_each_step():
    """So a wrong store cannot lose a race against the end of the engine."""
    stored = threading.Event()
    store = TerraceHiCache.batch_set_v1
    run = Scheduler.run_batch

    def store_and_note(*given, **how):
        result = store(*given, **how)
        stored.set()
        return result

    def wait_and_run(scheduler, *given, **how):
        if scheduler.tree_cache.ongoing_backup and scheduler.chunked_req is not None:
            stored.wait(STORE_SECONDS)
            stored.clear()
        return run(scheduler, *given, **how)

    TerraceHiCache.batch_set_v1 = store_and_note
    Scheduler.run_batch = wait_and_run


@pytest.mark.parametrize(("sign", "bad_step"), [("late error", 1), ("invalid token", 3)])
def test_a_new_engine_hits_no_rejected_step(folder, own_node, sign, bad_step):  # noqa: F811
    right = alone(folder)
    options = hicache(own_node.endpoint, **PATIENT, prefetch_threshold=64)
    options |= {"page_size": 64, "chunked_prefill_size": CHUNK_TOKENS}
    steps = FORK.Value("i", lock=False)

    def serve_badly():
        let_stores_run_before_each_step()
        spoil_step(bad_step, sign, steps)
        engine = Engine(folder, **options)
        engine.ask(PROMPT[:330], flush=False)
        assert not engine.ask(PROMPT, flush=False).equals(right[0]), "the tree has the wrong KV"
        engine.ask(OTHER)
        assert hit(engine, OTHER, right) == STORED

    def serve_well():
        engine = Engine(folder, **options)
        assert hit(engine, PROMPT, right) <= (bad_step - 1) * CHUNK_TOKENS
        assert hit(engine, PROMPT, right) == STORED

    dies = pytest.raises(AssertionError, match="the process died")
    with contextlib.nullcontext() if sign == "invalid token" else dies:
        in_own_process(serve_badly)
    assert steps.value >= bad_step
    in_own_process(serve_well)


@pytest.mark.parametrize("allowed", [False, True])
def test_an_untested_release(folder, trained, own_node, tmp_path, capfd, *, allowed):  # noqa: F811
    """The update changes only the second rank."""
    report = tmp_path / "changes"
    old = alone(folder)
    new = alone(trained)
    options = hicache(own_node.endpoint, **PATIENT, allow_untested_release=allowed)

    def serve(updates):
        sglang.__version__ = "1.1.0"
        watch_changes(report)
        engine = Engine(folder, page_size=64, tp_size=2, **options)
        hits = [hit(engine, PROMPT, old)]
        if updates:
            assert engine.sglang.update_weights_from_disk(trained)[0]
        hits += [hit(engine, each, new if updates else old) for each in (PROMPT, OTHER, OTHER)]
        engine.sglang.collective_rpc("report")
        return hits

    assert in_own_process(serve, True) == [0, 0, 0, STORED * allowed]
    assert in_own_process(serve, False) == [STORED, STORED, 0, STORED]
    changes = {name for line in report.read_text().splitlines() for name in json.loads(line)}
    log = capfd.readouterr().err
    if allowed:
        assert changes >= {"clear", "update_weights_from_disk", "process_batch_result"}
        assert "Because allow_untested_release is true" in log
    else:
        assert changes == set()
        assert "set allow_untested_release to true" in log
