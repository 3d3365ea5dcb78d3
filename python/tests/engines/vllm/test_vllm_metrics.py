"""The metrics of a real vLLM say what its requests have gained, under the names that the dashboards
and the rules read."""

import pytest
from engine_metrics import check_watched, loaded_tokens
from several_nodes import options_for, running
from support.metrics import Page
from support.waiting import step_until
from terrace.engines.core import node_gauges
from terrace.engines.core.prefill_timer import PrefillSpeed
from terrace.local_node import LocalNode
from vllm_checks import before_next_load, engine_on, scheduler_of, store
from vllm_engine import FULL, PROMPT_TOKENS, prompt, write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
import prometheus_client
from terrace.engines.vllm.connector.metrics import Statistics

TOKEN_SECONDS = 0.001


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"))


def page():
    return Page(prometheus_client.generate_latest().decode())


@pytest.mark.parametrize("answer_tokens", [1, 4])
@pytest.mark.parametrize("layerwise", [False, True])
def test_a_hit_counts_its_tokens_and_their_time(model, own_node, layerwise, answer_tokens):
    with engine_on(own_node, model, {"layerwise": layerwise}) as engine:
        store(engine, [prompt(0)])
        assert not loaded_tokens(page(), "vllm")
        side = scheduler_of(engine).connector._scheduler
        side._report_prefill(PrefillSpeed(TOKEN_SECONDS, 0))
        side._report_prefill = lambda _: None
        assert store(engine, [prompt(0)], tokens=answer_tokens).cached == [FULL]
        assert engine.counters()["loads_by_layer"] == layerwise
        assert loaded_tokens(page(), "vllm") == {"dram": FULL}
        saved = page().value("vllm:terrace_prefill_seconds_saved_total")
        assert saved == pytest.approx(FULL * TOKEN_SECONDS)
        assert page().value("vllm:prompt_tokens_total") == 2 * PROMPT_TOKENS
        check_watched(page(), "vllm")

        assert engine.answer([prompt(0)], keep_cache=True).cached == [FULL]  # from its own cache
        before_next_load(engine, own_node.restart)
        engine.answer([prompt(0)], tokens=answer_tokens)
        assert engine.counters()["blocks_load_failed"] > 0
        assert loaded_tokens(page(), "vllm") == {"dram": FULL}


def test_a_hit_on_a_drive_counts_for_that_tier(model, tmp_path):
    tiers = ("--dram-bytes", "64MiB", "--data-directory", str(tmp_path), "--nvme-bytes", "64MiB")
    with LocalNode(*tiers) as node:
        with engine_on(node, model) as engine:
            store(engine, [prompt(0)])
        node.stop()
        node.start()
        with engine_on(node, model) as engine:
            assert engine.answer([prompt(0)]).cached == [FULL]
            assert loaded_tokens(page(), "vllm") == {"nvme": FULL}


def test_the_gauges_follow_the_nodes_down_to_none(model, monkeypatch):
    monkeypatch.setattr(node_gauges, "_PERIOD_SECONDS", 0)
    with running(2) as nodes:
        options = options_for(nodes) | {"find_deadline": 0.5}
        with engine_on(nodes[0], model, options) as engine:

            def until_up(count):
                def gauges():
                    return [page().total(f"vllm:terrace_nodes_{each}") for each in ("up", "known")]

                step_until(
                    lambda: gauges() == [count, 2],
                    lambda: engine.answer([prompt(1, 8)] * 3, tokens=1, keep_cache=True),
                    f"{count} nodes are up",
                    30,
                    details=gauges,
                )

            until_up(2)
            for left, node in zip((1, 0), nodes, strict=True):
                node.kill()
                until_up(left)


def test_vllms_log_adds_counts_and_keeps_the_last_gauge():
    first, second = (Statistics(data={"lookups": 2, "nodes_up": up}) for up in (3, 0))
    assert first.aggregate(second).reduce() == {"lookups": 4, "nodes_up": 0}
