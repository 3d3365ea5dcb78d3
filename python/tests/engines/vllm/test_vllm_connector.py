"""The vLLM connector in real engines over real nodes: what one engine computed, another one loads;
the answers are the same; whatever happens to a node, each request is answered in time."""

import contextlib
import json
import os
import statistics
import subprocess
import sys
import time
from unittest import mock

import pytest
import terrace
from deadlines import operations
from full_node import full
from oracle_cache import remembered
from several_nodes import holders, homes, options_for, running
from support.waiting import step_until, until
from terrace.local_node import LocalNode
from vllm_checks import (
    PATIENT,
    engine_on,
    scheduler_of,
    store,
    tokens_without_connector,
    worker_side,
)
from vllm_engine import FULL, Engine, prompt, write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")

PROMPTS = [prompt(0), prompt(1)]
# Seconds that the first requests after a fault may wait for a node, and the later ones.
FIRST_DELAY, LATER_DELAY = 1.5, 0.3
LOOKUP_CALLS_MAX = 40  # a call for each block would add 31


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"))


@pytest.fixture(scope="module")
def expected(model):
    return remembered(tokens_without_connector, model, PROMPTS)


@pytest.fixture
def engine(model, own_node):
    with engine_on(own_node, model) as engine:
        yield engine


def until_stored(engine, blocks):
    """Waits until the nodes have taken the blocks. Results are counted in the engine's steps."""
    step_until(
        lambda: engine.counters().get("blocks_saved", 0) >= blocks,
        lambda: engine.answer([prompt(99, 8)], tokens=1, keep_cache=True),
        f"{blocks} blocks are saved",
        10,
        details=engine.counters,
    )


def test_another_process_loads_what_one_engine_computed(engine, expected, model, own_node):
    cold = engine.answer(PROMPTS)
    assert cold.cached == [0, 0]
    assert cold.tokens == expected
    until_stored(engine, 18)
    script = (
        "import sys, json; from vllm_engine import *; from vllm_checks import PATIENT\n"
        "if __name__ == '__main__':\n"
        "  engine = Engine(sys.argv[1], {'endpoints': sys.argv[2], **PATIENT})\n"
        "  answer = engine.answer([prompt(0), prompt(1)])\n"
        "  print('RESULT', json.dumps([answer.tokens, answer.cached]), flush=True)\n"
        "  engine.close()\n"
    )
    environment = os.environ | {
        "PYTHONPATH": os.pathsep.join(sys.path),
        "VLLM_ENABLE_V1_MULTIPROCESSING": "1",  # as users run it: what the parts say is pickled
    }
    run = subprocess.run(
        [sys.executable, "-c", script, model, own_node.endpoint],
        env=environment, text=True, capture_output=True, timeout=300, check=False,
    )  # fmt: skip
    lines = [line for line in run.stdout.splitlines() if line.startswith("RESULT")]
    assert lines, run.stdout[-2000:] + run.stderr[-4000:]
    tokens, cached = json.loads(lines[0][7:])
    assert cached == [FULL, FULL]
    assert tokens == expected


def test_the_model_uses_the_loaded_bytes(engine, expected, own_node):
    """An object with other bytes, stored on purpose under a block's key, changes the answer."""
    engine.answer(PROMPTS)
    until_stored(engine, 18)
    assert engine.answer(PROMPTS).tokens == expected
    replace_a_block(own_node.endpoint)
    answer = engine.answer(PROMPTS)
    assert answer.cached == [FULL, FULL]
    assert sum(a != b for a, b in zip(answer.tokens, expected, strict=True)) == 1


def replace_a_block(endpoint):
    """Replaces the run of a prompt by zeros, as no engine would."""
    cache = worker_side()._caches.groups[0].shards[0]
    with terrace.Client(endpoint) as client:
        ns = client.namespace(cache.namespace.name, cache.namespace.fingerprint)
        ns = ns.open_runs(cache.spec.run_blocks)
        key = ns.list().wait().check().entries[1].key
        layers = [bytes(size * cache.spec.run_blocks) for size in cache.layout.plane_bytes]
        ns.erase(key).wait().check()
        pool = terrace.Pool(
            [
                terrace.Plane(address, len(layer), len(layer), 1, number)
                for number, layer in enumerate(layers)
                for address in [terrace.buffers.Held().address_of(layer, writable=False)[0]]
            ]
        )
        ns.put_blocks(key, pool, [0]).wait().check()


def test_damaged_bytes_on_disk_never_reach_the_model(model, expected, tmp_path):
    disk = ("--data-directory", str(tmp_path), "--nvme-bytes", "256MiB")
    with LocalNode("--dram-bytes", "64MiB", *disk) as node:
        engine = Engine(model, {"endpoints": node.endpoint})
        until_hits(engine, expected)
        node.stop()  # writes everything to the disk
        changed = flip_bits(max(tmp_path.rglob("*"), key=lambda path: path.stat().st_size))
        assert changed > 50
        node.start()
        for _ in range(5):  # first damaged hits, then what the engine stored again
            assert engine.answer(PROMPTS).tokens == expected
        until_hits(engine, expected)
        engine.close()


def flip_bits(path):
    """One bit in every 16 KiB that are not empty."""
    changed = 0
    with path.open("r+b") as file:
        for offset in range(0, path.stat().st_size, 16384):
            file.seek(offset + 8000)
            byte = file.read(1)
            if byte != b"\0":
                file.seek(offset + 8000)
                file.write(bytes([byte[0] ^ 1]))
                changed += 1
    return changed


def timed(engine, prompts=PROMPTS):
    begin = time.monotonic()
    answer = engine.answer(prompts)
    return time.monotonic() - begin, answer


def check_outage(engine, expected, begin, end):
    """During an outage all requests are answered, the first ones a little later."""
    until_hits(engine, expected)
    begin()
    for delay in (FIRST_DELAY, *[LATER_DELAY] * 5):
        with operations() as started:
            answer = engine.answer(PROMPTS)
        assert answer.tokens == expected
        assert answer.reasons == {"length"}
        # A request waits for one lookup and then for one load, side by side with the others.
        waited = 0
        for call in ("lookup_named", "load_named"):
            deadlines = [one.deadline for one in started if one.call == call and not served(one)]
            assert len(deadlines) <= len(PROMPTS), started
            waited += max(deadlines, default=0)
        assert waited <= delay, started
        assert not any(one.blocked for one in started if one.call == "save_named")
    end()
    until_hits(engine, expected)


def served(started):
    return started.operation.done and started.operation.result.ok


def until_hits(engine, expected):
    def hits():
        answer = engine.answer(PROMPTS)
        assert answer.tokens == expected
        return answer.cached == [FULL, FULL]

    until(hits, "hits return", 20, pause=0.1)


def test_engines_answer_while_a_node_is_killed_or_frozen(model, expected, own_node):
    engine = Engine(model, {"endpoints": own_node.endpoint})
    try:
        check_outage(engine, expected, own_node.kill, own_node.restart)
        check_outage(engine, expected, own_node.freeze, own_node.thaw)
    finally:
        engine.close()


def test_all_groups_of_a_request_go_to_one_node(tmp_path):
    """Also if the request does not look for hits, or has only generated blocks. One step saves the
    blocks of several requests."""
    hybrid = write_model(tmp_path, window=64)
    with running(3) as nodes, engine_on(nodes[0], hybrid, options_for(nodes)) as engine:
        side, saved = scheduler_of(engine).connector._scheduler, {}
        message_of = side._saves.queue._message

        def note(entry):
            save = message_of(entry)
            names = save.salt.names(save.blocks.hashes.unpack(), 0)
            saved.setdefault(entry.state, {}).setdefault(save.blocks.group, []).extend(names)
            return save

        side._saves.queue._message = note
        client = side._client
        with mock.patch.object(client, "lookup_named", wraps=client.lookup_named) as spy:
            store(engine, [prompt(number, 94) for number in range(8)], tokens=4)
            store(engine, [prompt(n, 94) for n in range(8, 16)], tokens=4, prompt_logprobs=0)
            store(engine, [prompt(number, 30) for number in range(16, 20)], tokens=36)
        counted = [call for call in spy.call_args_list if call.kwargs["counted"]]
        assert [call.kwargs["prompt_tokens"] for call in counted] == [94] * 16
        parts = {tuple(part.trailing > 0 for part in call.args[0]) for call in counted}
        assert parts == {(False, True)}
        assert len(saved) == 20
        full, window = (
            holders(nodes, each.namespace, [its[each.rule.group] for its in saved.values()])
            for each in side._service.groups
        )
        assert homes(full) == homes(window)


def test_layers_arrive_while_the_model_runs(model, expected, own_node):
    engine = Engine(model, {"endpoints": own_node.endpoint, "layerwise": True})
    try:
        # The first answer waits for a lookup or for a layer.
        check_outage(engine, expected, own_node.freeze, own_node.thaw)
    finally:
        engine.close()


def test_a_lookup_costs_the_scheduler_little(engine):
    """Counts the function calls in vLLM's scheduler thread while 1,000 requests wait. Another
    thread hashes the keys and asks the nodes."""
    connector = scheduler_of(engine).connector
    counts, functions = [], set()

    def count(frame, event, _):
        counts[-1] += event in ("call", "c_call")
        functions.add(frame.f_code.co_name)

    def counted(call):
        def run(*arguments):
            counts.append(0)
            sys.setprofile(count)
            try:
                return call(*arguments)
            finally:
                sys.setprofile(None)

        return run

    for name in ("on_new_request", "get_num_new_matched_tokens"):
        setattr(connector, name, counted(getattr(connector, name)))
    engine.run_some([prompt(number, 1000) for number in range(1000)], steps=10)
    assert len(counts) > 1000
    # Only the calls for the head of the queue ask the nodes, and wait for them.
    assert sum(count > LOOKUP_CALLS_MAX for count in counts) <= 40, (sorted(counts), functions)
    assert statistics.mean(counts) <= LOOKUP_CALLS_MAX, (statistics.median(counts), functions)
    assert not functions & {"raw_keys", "_submit", "_wait"}


def test_an_idle_engine_lets_the_lookup_thread_run(engine, expected):
    until_hits(engine, expected)
    connector = engine.llm.llm_engine.engine_core.engine_core.scheduler.connector
    ask = connector.get_num_new_matched_tokens
    asked = []
    with mock.patch.object(connector, "get_num_new_matched_tokens", wraps=ask) as spy:
        for _ in range(9):
            spy.reset_mock()
            engine.answer(PROMPTS, tokens=1)
            asked.append(spy.call_count)
    print("times that the scheduler asked for the answers of two lookups:", asked)
    assert statistics.median(asked) < 100, asked


def test_an_engine_starts_and_answers_without_a_node(model, expected, own_node):
    own_node.kill()
    engine = Engine(model, {"endpoints": own_node.endpoint})
    try:
        assert engine.answer(PROMPTS).tokens == expected
        own_node.restart()
        until_hits(engine, expected)
    finally:
        engine.close()


def test_a_full_node_drops_old_blocks_and_delays_nothing(model, expected):
    with LocalNode("--dram-bytes", "16MiB") as small:  # 256 blocks of 64 KiB at most
        engine = Engine(model, {"endpoints": small.endpoint})
        for first in range(0, 60, 6):
            engine.answer([prompt(2 + first + i) for i in range(6)], tokens=2)
        assert engine.answer(PROMPTS).tokens == expected
        until_hits(engine, expected)
        assert engine.counters()["blocks_saved"] > 256
        with contextlib.ExitStack() as leases:
            check_outage(engine, expected, lambda: leases.enter_context(full(small)), leases.close)
        engine.close()


@pytest.mark.timed
def test_a_slow_node_stops_delaying(model, expected, tmp_path):
    """Blocks that take longer to load than to compute are computed after a few requests."""
    config = tmp_path / "node.toml"
    config.write_text('[[tenant]]\nname = "default"\nbytes_per_s_max = "1MiB"\n')
    with LocalNode("--dram-bytes", "64MiB", "--config", str(config)) as slow:
        engine = Engine(model, {"endpoints": slow.endpoint})
        usual = statistics.median(timed(engine)[0] for _ in range(3))
        times = []
        for _ in range(30):
            seconds, answer = timed(engine)
            assert answer.tokens == expected
            times.append(seconds)
            # At first the node is still storing the blocks, so there is little to load.
            spared = engine.counters().get("tokens_not_worth_loading", 0)
            if len(times) >= 10 and spared > 5 * 2 * FULL:
                break
        print(f"usual {usual}, with a slow node {times}")
        engine.close()
        # A load would take two seconds, and end after one by its deadline.
        assert statistics.median(times[-4:]) < usual + 0.7, times


def test_hybrid_models_load_what_each_layer_needs(tmp_path, own_node):
    """Half of the layers see 64 tokens. Their last blocks are enough."""
    hybrid = write_model(tmp_path, window=64)
    engine = Engine(hybrid, {"endpoints": own_node.endpoint, **PATIENT})
    cold = engine.answer(PROMPTS)
    until_stored(engine, 20)
    warm = engine.answer(PROMPTS)
    assert warm.tokens == cold.tokens
    assert warm.cached == [FULL, FULL]
    own_node.kill()  # failed loads are computed again in hybrid models, too
    assert engine.answer(PROMPTS).tokens == cold.tokens
    engine.close()
