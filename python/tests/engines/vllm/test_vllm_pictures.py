"""Prompts with pictures get the answers of vLLM alone, whatever vLLM calls the pictures."""

import contextlib
import time
from unittest import mock

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from support.waiting import until
from terrace.engines.core.features import Refusal
from terrace.engines.vllm import plugin as vllm_plugin
from terrace.engines.vllm.hashes import ContentHashes
from terrace.engines.vllm.internals import media
from vllm_checks import engine_on, scheduler_of, settle
from vllm_engine import BLOCK_TOKENS, FULL, prompt
from vllm_pictures import BEFORE, WHOLE, picture, write_llava
from vllm_reuse import sampling

ARGUMENTS = {"skip_tokenizer_init": False, "limit_mm_per_prompt": {"image": 1}}
BY_COUNTER = {"enable_prefix_caching": False, "mm_processor_cache_gb": 0}
# With options for the processor, vLLM hashes a uuid and calls the result a hash of content.
NAMES = [
    {"uuid": "photo"},
    {"uuid": "ab" * 32},
    {"uuid": "photo", "mm_processor_kwargs": {"do_resize": True}},
]
TOKENS = 4  # they fill a block


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_llava(tmp_path_factory.mktemp("llava"))


@pytest.fixture(scope="module")
def right(model):
    with engine_on(None, model, **ARGUMENTS) as engine:
        answers = {each: engine.answer([picture(each)], TOKENS).tokens for each in ("red", "blue")}
    assert answers["red"] != answers["blue"], "the model does not see the pictures"
    return answers


class Replica:
    def __init__(self, engine, right, kind):
        self.engine, self._right, self._kind = engine, right, kind

    def ask(self, one, **sampling):
        answer = self.engine.answer([one], TOKENS, **sampling)
        if self._kind == "connector":
            settle(self.engine)
            return answer
        manager = scheduler_of(self.engine).connector.connector_scheduler.manager
        (tier,) = manager.secondary_tiers
        steps = 0
        while (steps := steps + 1) < 4 or tier._jobs:  # vLLM passes KV on in later steps
            self.engine.answer([prompt(9, tokens=2)], 1)
            time.sleep(0.01)
        assert not tier._guard.errors
        return answer

    def hit(self, colour, extra_args=None, **name):
        answer = self.ask(picture(colour, **name), extra_args=extra_args)
        assert answer.tokens == self._right[colour], (colour, name, answer.cached)
        return answer.cached[0]


@pytest.fixture
def replica(model, right, own_node):
    @contextlib.contextmanager
    def start(kind, **arguments):
        if kind == "tier":
            vllm_plugin.register()
            tier = {"type": "terrace", "endpoints": own_node.endpoint}
            arguments["kv_transfer_config"] = {
                "kv_connector": "OffloadingConnector",
                "kv_role": "kv_both",
                "kv_connector_extra_config": {
                    "spec_name": "CpuTieringSpec",
                    "spec_module_path": "cpu_tiering",
                    "cpu_bytes_to_use": 32 << 20,
                    "secondary_tiers": [tier | {"find_deadline": 10, "load_deadline": 10}],
                },
            }
        node = own_node if kind == "connector" else None
        with engine_on(node, model, **ARGUMENTS | arguments) as engine:
            yield Replica(engine, right, kind)

    return start


def as_release_0_3():
    return mock.patch.object(ContentHashes, "all", lambda self: self._request.block_hashes)


def without_content():
    return mock.patch.object(media.Item, "digest", side_effect=Refusal("it has no content"))


def test_pictures_that_vllm_names_by_a_counter(replica):
    with replica("connector", **BY_COUNTER) as first:
        assert first.hit("red") == 0
        # vLLM's encoder cache gives both requests the first picture.
        first.hit("red", uuid="twice")
        first.ask(picture("blue", uuid="twice"))
        assert first.engine.counters()["requests_without_content_keys"] == 1
    with replica("connector", **BY_COUNTER) as second:
        assert second.hit("blue") == 0
        handed = {"kv_transfer_params": {"terrace_prefill": {"tokens": WHOLE}}}
        assert second.hit("red", handed) == WHOLE
        counters = second.engine.counters()
        assert (counters["handovers"], counters["handovers_incomplete"]) == (1, 0)


@pytest.mark.parametrize("kind", ["connector", "tier"])
def test_pictures_that_clients_name(replica, kind):
    with replica(kind) as first:
        with without_content():
            assert first.hit("red", uuid="absent") == 0
        for name in ({}, {"uuid": "red"}, *NAMES):
            first.hit("red", **name)
        with as_release_0_3():
            first.hit("red", uuid="old")
            first.ask(prompt(1))
    with replica(kind) as second:
        with without_content():
            assert second.hit("blue", uuid="absent") == BEFORE
        for name in ({}, {"uuid": "old"}, *NAMES):
            assert second.hit("blue", **name) == BEFORE
        assert second.hit("red") == second.hit("red", uuid="red") == WHOLE
        assert second.ask(prompt(1)).cached == [FULL]


def test_decode_loads_a_picture_whose_content_only_prefill_has(replica):
    with replica("connector") as prefill:
        how = sampling({"do_remote_decode": True})
        (output,) = prefill.engine.llm.generate([picture("red", uuid="it")], how, use_tqdm=False)
        settle(prefill.engine)
    handed = {"kv_transfer_params": output.kv_transfer_params}
    with replica("connector") as decode:
        with without_content():
            decode.hit("red", handed, uuid="it")
        decode.ask(prompt(9, tokens=2))
        counters = decode.engine.counters()
        assert (counters["blocks_loaded"], counters["blocks_saved"]) == (WHOLE // BLOCK_TOKENS, 0)
    with replica("connector") as decode:
        decode.hit("blue", handed, uuid="it")  # the content wins


def test_a_handover_behind_a_separate_encoder_serves_only_its_own_request(replica):
    """Neither prefill nor decode has the content. The second prefill hits in vLLM's own cache."""
    how, handed = sampling({"do_remote_decode": True}), []
    with without_content():
        with replica("connector") as prefill:
            for _ in range(2):
                one = picture("red", uuid="it")
                (output,) = prefill.engine.llm.generate([one], how, use_tqdm=False)
                settle(prefill.engine)
                handed.append({"kv_transfer_params": output.kv_transfer_params})
        assert handed[0] != handed[1]
        with replica("connector") as decode:
            for each in handed:
                decode.hit("red", each, uuid="it")
            assert decode.hit("red", uuid="it") == 0
            counters = decode.engine.counters()
            assert counters["blocks_loaded"] * BLOCK_TOKENS == 2 * WHOLE
            assert (counters["handovers"], counters["handovers_incomplete"]) == (2, 0)


def test_routers_hear_of_a_picture_by_vllms_own_hashes(replica):
    from vllm.config import KVEventsConfig

    heard = {"GPU": set(), "CPU": set()}

    def hear(batch):
        for event in batch.events:
            if type(event).__name__ == "BlockStored":
                heard[event.medium].update(event.block_hashes)

    events = KVEventsConfig(enable_kv_cache_events=True, publisher="null")
    with replica("connector", kv_events_config=events) as one:
        scheduler_of(one.engine).kv_event_publisher.publish = hear
        one.hit("red")
        assert len(heard["GPU"]) == WHOLE // BLOCK_TOKENS + 1
        step = one.engine.llm.llm_engine.step
        until(lambda: not step() and heard["CPU"] == heard["GPU"], "all blocks are announced", 20)
