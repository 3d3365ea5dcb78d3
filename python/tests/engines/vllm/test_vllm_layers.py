"""Loading by layer under async scheduling, where vLLM plans a step before it knows whether the last
one's load has failed. The oracle is the same engine before anything is stored. Each canary takes
one safeguard away, and must get wrong tokens."""

import contextlib

import pytest
from matrix.engine import fill_with_noise
from vllm_checks import before_next_load, engine_on, scheduler_of, store, worker_side
from vllm_engine import FULL, prompt, write_model
from vllm_reuse import forget, sampling

ONE, TOKENS = prompt(0), 4


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"))


class Rig:
    """An engine that has stored ONE, and whose own cache holds noise."""

    def __init__(self, engine):
        self.engine, self.core, self.scheduler = engine, engine.llm.llm_engine, scheduler_of(engine)
        assert self.scheduler.scheduler_config.async_scheduling
        self.side, self.answers, self.loads = self.scheduler.connector._scheduler, {}, []
        self.right = store(engine, [ONE], tokens=TOKENS).tokens[0]
        self.spoil()
        work = self.side.build_metadata

        def noting(output):
            self.loads += (planned := work(output)).loads
            return planned

        self.side.build_metadata = noting

    def spoil(self):
        forget(self.engine)
        self.engine.llm.collective_rpc(fill_with_noise)

    def step_until(self, holds):
        for _ in range(20_000):
            if holds():
                return
            self.answers |= {out.request_id: out.outputs[0].token_ids for out in self.core.step()}
        raise AssertionError("the engine stands still")

    def answer(self, name):
        self.step_until(lambda: len(self.answers.get(name, ())) == TOKENS)
        return list(self.answers[name])

    def begin_a_load_that_fails(self, node):
        """Returns while its step is in flight. Another request keeps vLLM a step ahead."""
        self.core.add_request("other", prompt(1, 10), sampling(max_tokens=500))
        self.step_until(lambda: self.scheduler.running)
        before_next_load(self.engine, node.kill)
        self.core.add_request("victim", ONE, sampling(max_tokens=TOKENS))
        self.step_until(lambda: self.loads)
        assert [load.by_layer for load in self.loads] == [True]
        assert self.side._unverified, "the workers have reported the step already"


@contextlib.contextmanager
def rig_on(node, model, options=(), **arguments):
    with engine_on(node, model, {"layerwise": True, **dict(options)}, **arguments) as engine:
        yield Rig(engine)


@pytest.mark.parametrize("safe", [True, False])
def test_a_cancelled_request_leaves_no_unloaded_block_in_the_cache(model, own_node, safe):
    with rig_on(own_node, model) as rig:
        if not safe:
            rig.side._engine.blocks.evict = lambda _: None
        rig.begin_a_load_that_fails(own_node)
        rig.core.abort_request(["victim"])
        rig.core.add_request("next", ONE, sampling(max_tokens=TOKENS))  # before the report
        assert (rig.answer("next") == rig.right) == safe


@pytest.mark.parametrize("safe", [True, False])
def test_a_preempted_request_delivers_no_token_of_its_failed_load(model, own_node, safe):
    """With this role, vLLM also preempts a request whose step is in flight."""
    with rig_on(own_node, model, kv_role="kv_producer") as rig:
        scheduler = rig.scheduler
        assert scheduler.requires_kv_delivery
        scheduler.requires_kv_delivery = safe
        rig.begin_a_load_that_fails(own_node)
        victim, allocate = scheduler.running[-1], scheduler.kv_cache_manager.allocate_slots
        # No block is free for the next step, until vLLM has preempted the last request.
        scheduler.kv_cache_manager.allocate_slots = lambda *given, **named: (
            allocate(*given, **named) if victim.num_preemptions else None
        )
        assert (rig.answer("victim") == rig.right) == safe


@pytest.mark.parametrize("safe", [True, False])
def test_a_full_cuda_graph_waits_for_all_layers_first(model, own_node, monkeypatch, safe):
    """As in a replay, the connector gets no forward context, and no layer calls it."""
    from terrace.engines.vllm.connector import TerraceConnector
    from vllm.forward_context import override_forward_context

    assert not TerraceConnector.requires_piecewise_for_cudagraph({"layerwise": True})
    with rig_on(own_node, model, {"test_device": "test:300"}) as rig:
        worker = worker_side()
        begin = worker.begin_step

        def begin_a_replay(work):
            with override_forward_context(None) if safe else contextlib.nullcontext():
                begin(work)

        worker.begin_step = begin_a_replay
        monkeypatch.setattr(TerraceConnector, "wait_for_layer_load", lambda *_: None)
        answer = rig.engine.answer([ONE], TOKENS)
        assert [load.by_layer for load in rig.loads] == [True]
        # Without the wait the connector notices, and has vLLM repeat the step.
        assert answer.tokens == [rig.right]
        assert (rig.engine.counters()["blocks_load_failed"] == 0) == safe


def test_a_request_that_would_run_in_a_decode_graph_loads_before_its_step(model, own_node):
    with rig_on(own_node, model) as rig:
        last = prompt(0, FULL + 1)
        right = rig.engine.answer([last | {"cache_salt": "oracle"}], TOKENS).tokens
        rig.spoil()
        answer = rig.engine.answer([last], TOKENS)
        assert (answer.cached, answer.tokens) == ([FULL], right)
        assert [load.by_layer for load in rig.loads] == [False]
