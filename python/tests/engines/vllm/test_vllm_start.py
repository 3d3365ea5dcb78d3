"""Only a wrong option or a refused token stops a vLLM with the connector."""

import os
from unittest import mock

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
import terrace
from refusing_nodes import names_limit_and_cure, node_with_room, node_with_token
from support.waiting import until
from terrace.engines.core.features import OptionError
from vllm_checks import engine_on, store, vllm_log
from vllm_engine import FULL, prompt, write_model

LONG = bool(os.environ.get("TERRACE_LONG_RUN"))
ONE = [prompt(1)]
STEPS = [
    "scheduler.lookup_service.open_namespaces",
    "scheduler.scheduler.start_publisher",
    "worker.setup.WorkerCaches.info",
    "options.Options.connect",
]


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"), layers=1)


@pytest.fixture(scope="module")
def right(model):
    with engine_on(None, model) as engine:
        return engine.answer(ONE, 4).tokens


def second_hit(engine, right):
    first, second = (store(engine, ONE, tokens=4) for _ in range(2))
    assert first.tokens == second.tokens == right
    return second.cached[0]


@pytest.mark.parametrize("room", range(3 if LONG else 2))
def test_a_table_of_namespaces_that_is_full_or_fills(model, right, room):
    """One namespace is enough for hits."""
    with node_with_room(room) as node, vllm_log() as log, engine_on(node, model) as engine:
        assert second_hit(engine, right) == (FULL if room else 0)
    lost = 'caches nothing: cannot open the namespace "vllm-', "Off: runs of blocks", "namespace"
    assert names_limit_and_cure(log, lost[room]), log


def test_a_node_that_refuses_the_namespaces_after_the_start(model, right):
    with node_with_room(0) as node:
        node.freeze()
        with engine_on(node, model) as engine, vllm_log() as log:
            node.thaw()
            with mock.patch("terrace.engines.core.warnings._WARNING_PERIOD", 0):
                until(
                    lambda: not second_hit(engine, right) and names_limit_and_cure(log),
                    "the log names the limit", 60,
                )  # fmt: skip


@pytest.mark.parametrize("step", STEPS if LONG else STEPS[:2])
def test_any_other_failure_costs_only_the_cache(model, right, node, step):
    error = terrace.Error(terrace.Status.INTERNAL, "as if by a node")
    failing = mock.patch(f"terrace.engines.vllm.connector.{step}", side_effect=error)
    with failing, vllm_log() as log, engine_on(node, model) as engine:
        assert second_hit(engine, right) == 0
    assert "Terrace caches nothing: as if by a node" in log


def test_a_refused_token_stops_the_start(model, tmp_path):
    from vllm.distributed import cleanup_dist_env_and_memory, kv_transfer

    try:
        with (
            node_with_token(tmp_path) as node,
            pytest.raises(OptionError, match="token"),
            engine_on(node, model, {"token": "wrong"}),
        ):
            pass
    finally:  # else the next engine of this process would get this connector
        kv_transfer.ensure_kv_transfer_shutdown()
        cleanup_dist_env_and_memory()
