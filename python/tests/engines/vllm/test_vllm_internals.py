"""A change in vLLM costs a feature or a hit, and never the engine. The oracle is an engine without
a connector."""

import pytest
from hidden_names import chosen, hide, probed_names
from matrix.processes import in_own_process
from vllm_checks import engine_on, scheduler_of, settle, store, vllm_log, worker_side
from vllm_engine import FULL, import_engine, prompt, write_model
from vllm_reuse import forget, random_tokens

ONE, TOKENS = [prompt(0)], 2
DOCUMENTS = {
    "kv_transfer_params": {
        "documents": [[10, 190]],
        "repair": "none",
        "store": True,
        "repair_anew": True,
    }
}


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    """With heads enough for layer inputs."""
    return write_model(tmp_path_factory.mktemp("model"), kv_heads=4)


def plain_answer(model):
    with engine_on(None, model) as engine:
        return engine.answer(ONE, TOKENS).tokens


def use_all_features(node, model, right, hidden=None):
    """Returns the connector's lines in the log, and what it has probed."""
    from vllm.config import KVEventsConfig

    if hidden is not None:
        hide(*hidden)
    events = KVEventsConfig(enable_kv_cache_events=True, publisher="null")
    options = {"layerwise": True, "layer_inputs": True, "namespace": str(hidden)}
    with (
        vllm_log() as log,
        probed_names() as probed,
        engine_on(node, model, options, kv_events_config=events) as engine,
    ):
        for extra in (DOCUMENTS, DOCUMENTS, None, None):
            answer = engine.answer(ONE, TOKENS, extra_args=extra)
            assert (answer.tokens, answer.reasons) == (right, {"length"})
            forget(engine)
            for save in worker_side()._saves:
                save.wait()
        lines = [line for line in log if line.startswith(("Terrace features", "Terrace caches"))]
        assert bool(engine.counters().get("blocks_loaded")) == ("the cache, loads" in lines[0])
    return lines, probed


def test_each_missing_name_costs_one_feature_and_one_line(model, node):
    """Comes first, because a process that has run an engine cannot fork one."""
    import_engine()
    right = in_own_process(plain_answer, model)
    (line,), probed = in_own_process(use_all_features, node, model, right)
    assert "On: the cache, loads, documents, loading by layer, KV events" in line
    assert len(probed) > 90
    for name in chosen(probed, 6):
        lines, _ = in_own_process(use_all_features, node, model, right, name)
        assert len(lines) == 1, (name, lines)
        assert "this release of vLLM has no" in lines[0], (name, lines)
        assert name[2] in lines[0], (name, lines)


def test_the_log_says_at_the_start_which_features_are_off_and_why(tmp_path, node):
    with vllm_log() as log, engine_on(node, write_model(tmp_path, window=64)) as engine:
        settle(engine)  # as vLLM's own process does, before any request
        settle(engine)
        (line,) = [each for each in log if each.startswith("Terrace")]
    assert line == (
        "Terrace features. On: the cache, loads, KV of LoRA adapters, runs of blocks, "
        "sharing between tensor-parallel sizes. "
        "Off: overlapped loading, loading by layer: always_load is true. "
        "Off: extra passes beside loads, layer inputs: side_pass is not set. "
        "Off: documents: the model has sliding windows, state layers or several KV "
        "cache groups. Off: hot and cold parts: kv_form is plain. "
        "Off: KV events: vLLM has no --kv-events-config."
    )


def fail(*_, **__):
    raise TypeError("as if vLLM had changed a signature")


@pytest.mark.parametrize("layerwise", [False, True])
def test_an_unexpected_error_is_a_counted_miss(model, own_node, layerwise):
    right = plain_answer(model)
    with engine_on(own_node, model, {"layerwise": layerwise}) as engine:
        store(engine, ONE, tokens=TOKENS)
        side, worker = scheduler_of(engine).connector._scheduler, worker_side()
        for number, (owner, method) in enumerate(
            (
                (side.handover, "may_concern"),  # on_new_request
                (side._planner, "offer"),  # get_num_new_matched_tokens
                (side, "_load_of"),  # update_state_after_alloc
                (side._saves, "plan"),  # build_connector_meta
                (side._client, "add_rates"),  # update_connector_output
                (side.handover, "response"),  # request_finished
                (worker._extra_passes, "keep_inputs"),  # bind_connector_metadata
                (worker.loads, "_start"),  # start_load_kv
                (worker._saves, "_start"),  # wait_for_save
            )
        ):
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(owner, method, fail)
                worker._rates_at = 0
                new = {"prompt_token_ids": random_tokens(number, 70)}
                assert store(engine, [*ONE, new], tokens=TOKENS).tokens[:1] == right, method
            answer = store(engine, ONE, tokens=TOKENS)
            assert (answer.tokens, answer.cached) == (right, [FULL]), method
            errors = engine.counters()["unexpected_errors"]
            assert errors > engine.errors_expected, method
            engine.errors_expected = errors

        with vllm_log() as log:
            worker._weights.look = fail
            for cached in (FULL, 0):
                answer = store(engine, ONE, tokens=TOKENS)
                assert answer.tokens == right
                assert answer.cached <= [cached]
            engine.errors_expected = engine.counters()["unexpected_errors"]
        assert any("caches nothing: the connector cannot read" in line for line in log)
