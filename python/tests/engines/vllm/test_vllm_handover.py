"""Prefill and decode through a real node. One engine takes both parts in turn, and empties its own
cache between them. The oracle is that engine before anything is stored."""

import time
from unittest import mock

import pytest
from locate_service import locate
from support.waiting import until
from vllm_checks import PATIENT, engine_on, scheduler_of, settle, store, vllm_log
from vllm_engine import BLOCK_TOKENS, prompt, write_model  # sets the environment
from vllm_reuse import random_tokens, sampling

pytest.importorskip("vllm", reason="run it with tools/check-engines")

FOR_DECODE = {"do_remote_decode": True, "do_remote_prefill": False, "remote_engine_id": None}
# The connector must load although it thinks that computing is faster.
OPTIONS = {"always_load": False, "prefill_deadline": 30, "staging_mib": 16}


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"))


def ask(engine, one, parameters, tokens):
    """vLLM's whole output."""
    assert engine.llm.reset_prefix_cache()
    return engine.llm.generate([one], sampling(parameters, max_tokens=tokens), use_tqdm=False)[0]


def prefill(engine, one):
    """A server takes its next step by itself, and that one saves."""
    said = ask(engine, one, dict(FOR_DECODE), 1).kv_transfer_params
    engine.llm.llm_engine.step()
    return said


def decode(engine, one, parameters):
    """The answer, and the tokens of the prompt that the engine has computed."""
    before = computed_tokens(engine)
    tokens = list(ask(engine, one, parameters, 8).outputs[0].token_ids)
    return tokens, computed_tokens(engine) - before


def computed_tokens(engine):
    by_source = (m for m in engine.llm.get_metrics() if m.name == "vllm:prompt_tokens_by_source")
    return sum(each.value for each in by_source if each.labels["source"] == "local_compute")


def alone(engine, one):
    """Under a cache salt, so that the same prompt without it finds nothing."""
    return engine.answer([one | {"cache_salt": "oracle"}], 8).tokens[0]


def test_decode_computes_one_token_of_any_prompt_and_all_that_does_not_come(model, own_node):
    from terrace.engines.vllm.internals.scheduler import Request

    with engine_on(own_node, model, OPTIONS, max_num_batched_tokens=64) as engine:
        side = scheduler_of(engine).connector._scheduler
        for length in (2, 32, 33, 34, 64, 65, 66, 127, 256, 257, 258, 300):
            one = prompt(length, length)
            right, said = alone(engine, one), prefill(engine, one)
            assert (said or {}).get("do_remote_prefill", False) == (length >= BLOCK_TOKENS)
            computed = 1 if length > BLOCK_TOKENS else length
            assert decode(engine, one, said) == (right, computed), length
        assert engine.counters()["handovers"] == 11
        assert engine.counters()["tokens_loaded"] == 0  # the prefill engine has computed them
        assert engine.counters()["handovers_incomplete"] == 0

        # The same full blocks with another end must not get the stored partial block.
        other = {"prompt_token_ids": [*one["prompt_token_ids"][:-2], 7, 7]}
        object.__setattr__(side._options, "prefill_deadline", 0.2)
        began = time.monotonic()
        assert decode(engine, other, said) == (alone(engine, other), 300 % BLOCK_TOKENS)
        assert time.monotonic() - began > 0.2
        assert engine.counters()["handovers_incomplete"] == 1

        # The partial block is lost between the lookup and the load.
        allocated, namespace = side.allocated, side._service.groups[0].namespace

        def erase_first(request, tokens):
            if tokens:
                name = side.handover.partial_block(Request(request)).hash + b"\0\0"
                namespace.erase(namespace.raw_keys([name])).wait().check()
            allocated(request, tokens)

        side.allocated, failed = erase_first, engine.counters()["blocks_load_failed"]
        assert decode(engine, one, said)[0] == right
        assert engine.counters()["blocks_load_failed"] == failed + 1
        side.allocated = allocated
        for nonsense in (-5, 10**15, "9", None):
            assert decode(engine, one, {"terrace_prefill": {"tokens": nonsense}})[0] == right


def beside_decodes(engine, one, how, after_chunk=lambda: None):
    """Runs a request while two others decode. Returns its output, and the tokens of each step that
    computed some of its prompt. Both others must get a token in each step. Calls after_chunk() for
    each chunk but the last, after the first step that vLLM has planned since its output."""
    core, scheduler = engine.llm.llm_engine, scheduler_of(engine)
    length = len(one["prompt_token_ids"])
    for name in "ab":
        core.add_request(name, {"prompt_token_ids": [5]}, sampling(max_tokens=2000))
    while len(core.step()) < 2:
        pass
    core.add_request("it", one, how)
    chunks, schedule = [], scheduler.schedule

    def noting(*given, **named):
        planned = schedule(*given, **named)
        tokens = {name.split("-")[0]: n for name, n in planned.num_scheduled_tokens.items()}
        assert (tokens["a"], tokens["b"]) == (1, 1)
        request = next((r for r in scheduler.running if r.request_id.startswith("it")), None)
        if "it" in tokens and request.num_computed_tokens <= length:
            chunks.append(tokens["it"])
        return planned

    with mock.patch.object(scheduler, "schedule", noting):
        called = 0
        while True:
            accepted = sum(
                each.num_computed_tokens - each.num_in_flight_tokens
                for each in scheduler.running
                if each.request_id.startswith("it")
            )
            outputs = core.step()
            if called < accepted < length:
                called = accepted
                after_chunk()
            if done := [each for each in outputs if each.finished]:
                core.abort_request(["a", "b"])
                return done[0], chunks


def test_chunked_prefill_hands_over_chunk_by_chunk(model, own_node):
    """Sarathi-Serve with its strict budget: each step has all decodes, and the prompt gets the rest
    of 512 tokens. The second prompt's last chunk is one token, behind its partial block."""
    sizes = {"max_num_batched_tokens": 512, "max_model_len": 2048}
    chunks_of = {1900: [510, 510, 510, 370], 1021: [510, 510, 1]}
    prompts = [{"prompt_token_ids": random_tokens(length, length)} for length in chunks_of]
    with engine_on(None, model, **sizes) as engine:
        right = engine.answer(prompts, 8).tokens
    # After each chunk: whole runs of 256 tokens, and whole blocks behind the prompt's last run.
    said, loadable = [], [256, 768, 1280, 256, 992]
    with engine_on(own_node, model, OPTIONS, **sizes) as engine, locate(own_node.endpoint) as query:
        for one, expected in zip(prompts, chunks_of.values(), strict=True):

            def until_loadable(tokens=one["prompt_token_ids"]):
                def found():
                    return [node["tokens"] for node in query(token_ids=tokens)["nodes"]]

                wanted = loadable.pop(0)
                until(lambda: found() == [wanted], f"{wanted} tokens are stored without a step", 20)

            output, chunks = beside_decodes(engine, one, sampling(dict(FOR_DECODE)), until_loadable)
            assert chunks == expected
            said.append(output.kv_transfer_params)
            settle(engine)
    assert not loadable
    with engine_on(own_node, model, OPTIONS, **sizes) as engine:
        for one, parameters, tokens in zip(prompts, said, right, strict=True):
            output, chunks = beside_decodes(engine, one, sampling(parameters, max_tokens=8))
            assert (list(output.outputs[0].token_ids), chunks) == (tokens, [1])
        counters = engine.counters()
        assert (counters["handovers"], counters["handovers_incomplete"]) == (2, 0)
        assert counters["blocks_loaded"] == 60 + 32


def test_roles_need_no_parameters(model, own_node):
    from vllm import SamplingParams

    one = prompt(1)
    with engine_on(own_node, model, {"role": "prefill"}) as engine:
        right = store(engine, [one], tokens=8).tokens[0]
    with engine_on(own_node, model, {"role": "decode", "prefill_deadline": 0.3}) as engine:
        assert decode(engine, one, None) == (right, 1)
        assert decode(engine, prompt(2), None)[1] == 300  # no engine has prefilled it
        counters = engine.counters()
        assert (counters["handovers"], counters["handovers_incomplete"]) == (2, 1)

        # A request that has queued beyond the deadline must not go by the lookup of its arrival.
        client = scheduler_of(engine).connector._scheduler._client
        with mock.patch.object(client, "lookup_named", wraps=client.lookup_named) as lookups:
            core = engine.llm.llm_engine
            core.add_request("queued", prompt(3), SamplingParams(max_tokens=1, detokenize=False))
            until(lambda: lookups.call_count == 1, "the request is looked up")
            time.sleep(0.4)
            while core.has_unfinished_requests():
                core.step()
        assert lookups.call_count == 2


def test_decode_shares_with_another_length_and_names_a_real_difference(model, own_node):
    one, other = prompt(1), {"additional_config": {"plug_in": 1}}
    with engine_on(own_node, model, OPTIONS | {"role": "prefill"}) as engine:
        right, said = alone(engine, one), prefill(engine, one)
        settle(engine)
    with engine_on(own_node, model, OPTIONS, max_model_len=2048) as engine:
        assert decode(engine, one, said) == (right, 1)
    for role, parameters in (("", said), ("decode", None)):
        options = OPTIONS | {"role": role, "prefill_deadline": 3600}
        with vllm_log() as log, engine_on(own_node, model, options, **other) as engine:
            assert decode(engine, prompt(2 + len(role)), parameters)[1] == 300
            assert engine.counters()["handovers_of_other_identity"] == 1
            named = "a prefill engine, because these fields differ: additional_config"
            until(lambda named=named: any(named in line for line in log), named)


def test_a_sliding_window_hands_over_its_full_blocks(tmp_path, own_node):
    with engine_on(own_node, write_model(tmp_path, window=64), OPTIONS) as engine:
        for length, computed in ((300, 300 % BLOCK_TOKENS), (320, BLOCK_TOKENS)):
            one = prompt(length, length)
            right = alone(engine, one)
            assert decode(engine, one, prefill(engine, one)) == (right, computed)
        assert engine.counters()["handovers_incomplete"] == 0


def test_inside_a_multi_connector(model, own_node, tmp_path):
    ours = {"endpoints": own_node.endpoint, **PATIENT, **OPTIONS}
    connectors = [
        {
            "kv_connector": "TerraceConnector",
            "kv_connector_module_path": "terrace.engines.vllm_connector",
            "kv_connector_extra_config": ours,
        },
        {
            "kv_connector": "ExampleConnector",
            "kv_connector_extra_config": {"shared_storage_path": str(tmp_path)},
        },
    ]
    outer = {
        "kv_connector": "MultiConnector",
        "kv_role": "kv_both",
        "kv_load_failure_policy": "recompute",
        "kv_connector_extra_config": {
            "connectors": [each | {"kv_role": "kv_both"} for each in connectors]
        },
    }
    with engine_on(None, model, kv_transfer_config=outer) as engine:
        one = prompt(1)
        right, said = alone(engine, one), prefill(engine, one)
        # No field of another connector.
        assert said == {"terrace_prefill": {"tokens": 299, "identity": mock.ANY}}
        while scheduler_of(engine).has_requests():  # the saves wait for the other connector's load
            engine.llm.llm_engine.step()
        assert decode(engine, one, said) == (right, 1)
        # Another connector brings the KV, so this one must not wait for 30 s.
        decode(engine, prompt(2), said | {"remote_engine_id": "other"})
        assert engine.counters()["handovers"] == 1


def test_a_wrong_option_names_its_values():
    from terrace.engines.vllm.connector.options import Options

    for name, value, wanted in (
        ("role", "both", '"decode"'),
        ("prefill_deadline", "1s", "seconds"),
    ):
        with pytest.raises(ValueError, match=f"{name} is .*{wanted}"):
            Options.read({name: value})
