"""The metrics of a real SGLang say what its requests have gained, under the names that the
dashboards and the rules read. A request counts once, however many ranks load it."""

from sglang_engine import Engine, linker, write_model  # before sglang

# isort: split
import time

import pytest
import sglang_linker_rig as rig
from engine_metrics import check_watched, loaded_tokens
from matrix.processes import in_own_process
from support.metrics import Page
from terrace.engines.core import node_gauges
from terrace.local_node import LocalNode
from vllm_reuse import random_tokens

PROMPT = random_tokens(1, 403)
HIT = rig.tokens(0, 4096)
TOKEN_SECONDS = 1e-4


class TimedEngine(rig.Engine):
    def on_forward(self, chunks):
        time.sleep(TOKEN_SECONDS * sum(map(len, chunks.values())))


def page():
    from prometheus_client import CollectorRegistry, generate_latest, multiprocess

    multiprocess.MultiProcessCollector(registry := CollectorRegistry())  # as SGLang's /metrics
    return Page(generate_latest(registry).decode())


@pytest.mark.parametrize(("ranks", "layerwise"), [(2, False), (1, True)])
def test_a_hit_counts_once_and_each_rank_has_gauges(
    own_node, tmp_path, monkeypatch, ranks, layerwise
):
    monkeypatch.setattr(node_gauges, "_PERIOD_SECONDS", 0)
    folder = in_own_process(write_model, tmp_path, "dense")

    def serve():
        ours = linker(own_node.endpoint, **rig.PATIENT, layerwise=layerwise)
        engine = Engine(folder, enable_metrics=True, tp_size=ranks, **ours)
        return [engine.ask(PROMPT).cached for _ in range(2)], page().text

    cached, text = in_own_process(serve)
    found = Page(text)
    assert cached == [0, 402]
    assert loaded_tokens(found, "sglang") == {"dram": 402}
    assert found.total("sglang:prompt_tokens_total") == 2 * len(PROMPT)
    way = "by_layer" if layerwise else "plain"
    for name in (f"loads_{way}_total", "nodes_up", "nodes_known"):
        values = [found.value(f'sglang:terrace_{name}{{tp_rank="{n}"}}') for n in range(ranks)]
        assert values == [1] * ranks, name
    check_watched(found, "sglang")


def test_a_hit_behind_the_own_cache_counts_its_tier_and_its_time(tmp_path):
    def serve(endpoint):
        engine = TimedEngine(endpoint)
        for prompt in (rig.tokens(1, 4096), HIT[:1024]):  # the first one shows the engine's speed
            engine.add([*prompt, 5], 4)
            engine.drain()
        engine.counted.clear()
        answer = engine.add([*HIT, 6], 2)
        engine.drain()
        speed = engine.linker._admission._choice.speed
        return answer.cached, dict(engine.counted), speed.seconds_of(range(1024, len(HIT)))

    tiers = ("--dram-bytes", "64MiB", "--data-directory", str(tmp_path), "--nvme-bytes", "64MiB")
    with LocalNode(*tiers) as node:
        in_own_process(lambda: rig.Engine(node.endpoint).store(HIT))
        node.stop()
        node.start()
        cached, counted, seconds = in_own_process(serve, node.endpoint)
    assert cached == len(HIT)
    loaded = {name: count for name, count in counted.items() if name.startswith("tokens_loaded")}
    assert loaded == {"tokens_loaded_nvme": len(HIT) - 1024}
    assert counted["prefill_seconds_saved"] == pytest.approx(seconds)
    assert seconds > 0


@rig.in_engine
def test_a_failed_load_counts_no_tokens(node):
    engine = rig.Engine(node.endpoint)
    engine.store(HIT)
    answer, held = engine.add_loading(HIT)
    for load in engine.linker._background._open:
        load.cancel()
    held.stop()
    engine.drain()
    assert answer.cached == 0
    assert engine.counted["loads_plain"] == 1
    assert not [name for name in engine.counted if name.startswith(("tokens_loaded", "prefill"))]


def test_the_client_learns_the_speed_of_prefill(own_node):
    """It then waits for a late node only as long as computing would take."""

    def serve():
        engine = TimedEngine(own_node.endpoint)
        reported = {}
        engine.linker._caches.client.report_compute = reported.__setitem__
        for seed in 1, 2:
            engine.add(rig.tokens(seed, 4096), 4)
            engine.drain()
        return reported

    assert in_own_process(serve)[4096] > 0.5 * 4096 * TOKEN_SECONDS
