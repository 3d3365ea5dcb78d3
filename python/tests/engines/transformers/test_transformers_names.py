"""A name of transformers that the adapter does not find must never mean that all is well. The
oracle is generate() without a cache."""

import copy
import types

import pytest
import torch
import transformers
from importance_rig import CONTEXT, NO_NODE, stores, tiny
from terrace.engines.core import callers
from terrace.engines.core.transformers_names import cache_name
from terrace.engines.transformers import (
    KvStore,
    UnsupportedModel,
    conditions,
    continuation,
    layout,
    model_client,
)

PROMPT = torch.tensor([CONTEXT[:200]])
HYBRID = dict(kind="lfm2", layer_types=["conv", "full_attention", "conv"])


@pytest.fixture
def connect(node):
    with stores(None, node.endpoint) as connect:
        yield connect


@pytest.mark.parametrize("method", [(), ("streaming-llm", 1.0)])
def test_the_installed_release_gives_its_own_tokens_or_a_refusal(connect, method, recwarn, caplog):
    model = tiny()
    store, want = connect(model), model.generate(PROMPT, max_new_tokens=8)

    def generate(name, **options):
        options[name] = store.cache(PROMPT, *method)
        return model.generate(PROMPT, max_new_tokens=8, **options)

    assert torch.equal(generate(cache_name(model)), want)
    assert not [each for each in recwarn if each.category is FutureWarning]
    assert "is tested with" not in caplog.text
    assert torch.equal(generate("past_key_values"), want)
    with pytest.raises(ValueError, match="prompt_lookup_num_tokens"):
        generate(cache_name(model), prompt_lookup_num_tokens=3)


@pytest.mark.parametrize(
    ("renamed", "words"),
    [("attention_mask", "finds no forward"), ("generation_config", "not notice another prompt")],
)
def test_a_search_of_the_stack_that_finds_nothing_stops_the_start(monkeypatch, renamed, words):
    def calls_with(*names):
        return iter(()) if renamed in names else callers.calls_with(*names)

    monkeypatch.setattr(continuation, "calls_with", calls_with)
    with pytest.raises(UnsupportedModel, match=f"{words}.*is tested with 5.19 and 5.27"):
        KvStore(tiny(), endpoints=NO_NODE)


def test_a_generate_that_gives_no_positions_stops_the_start():
    model = tiny()
    model.register_forward_pre_hook(
        lambda _, ids, more: (ids, more | {"position_ids": None}), with_kwargs=True
    )
    with pytest.raises(UnsupportedModel, match="does not notice a repeated pass"):
        KvStore(model, endpoints=NO_NODE)


def test_the_check_at_the_start_ignores_and_keeps_the_settings_for_generate(connect):
    model = tiny()
    model.generation_config.update(cache_implementation="static", stop_strings="a", num_beams=2)
    before = model.generation_config.to_dict()
    connect(model)
    assert model.generation_config.to_dict() == before


def test_a_model_with_its_own_generate_is_served(connect):
    class Chat(transformers.LlamaForCausalLM):
        def generate(self, ids, past_key_values=None):
            return super().generate(ids, past_key_values=past_key_values, max_new_tokens=8)

    model = tiny()
    model.__class__ = Chat
    want, cache = model.generate(PROMPT), connect(model).cache(PROMPT)
    assert cache.get_seq_length() > 0
    assert torch.equal(model.generate(PROMPT, past_key_values=cache), want)


def test_a_model_without_a_known_name_for_its_cache_is_not_called():
    with pytest.raises(ValueError, match="takes no cache or past_key_values"):
        cache_name(torch.nn.Linear(1, 1))


def test_a_counter_that_is_not_restored_stops_the_start(monkeypatch):
    kind = transformers.cache_utils.LinearAttentionLayer
    update = kind.update_conv_state

    def count(self, states, *more, **options):
        self.seen = torch.tensor(states.shape[-1])
        return update(self, states, *more, **options)

    monkeypatch.setattr(kind, "update_conv_state", count)
    with pytest.raises(UnsupportedModel, match="does not store seen of layer 0"):
        KvStore(tiny(**HYBRID), endpoints=NO_NODE)


def test_states_and_settings_that_are_not_found_stop_the_start(monkeypatch):
    monkeypatch.setattr(layout, "_states_of", lambda _: ())
    monkeypatch.setattr(conditions, "_rope_limits", lambda _: ())
    adapted = tiny()
    adapted.deltas = torch.nn.ModuleDict({"a": torch.nn.Linear(1, 1)})
    adapted.peft_config = {"a": types.SimpleNamespace(is_prompt_learning=False)}
    half_known = copy.deepcopy(adapted)
    half_known.deltas.disable_adapters = False
    for model, words in (
        (half_known, "which adapters are on"),
        (tiny(**HYBRID), "does not store conv_states"),
        (tiny(rope_parameters=dict(rope_type="dynamic", factor=2.0)), "at an unknown length"),
        (adapted, "which adapters are on"),
    ):
        with pytest.raises(UnsupportedModel, match=words):
            KvStore(model, endpoints=NO_NODE)


def test_an_attention_that_misses_the_selected_tokens_is_refused(connect):
    model = tiny()
    cache = connect(model).cache(PROMPT, "streaming-llm", 0.5)
    update = cache.update
    cache.update = lambda *kv, **more: [each.clone() for each in update(*kv, **more)]
    with pytest.raises(UnsupportedModel, match="does not read a cache with a method"):
        model.generate(PROMPT, past_key_values=cache, max_new_tokens=1)


def test_an_untested_release_is_named_in_the_log(connect, monkeypatch, caplog):
    monkeypatch.setattr(model_client, "TESTED_RELEASES", [(4, 0)])
    connect(tiny())
    assert f"this is transformers {transformers.__version__}; Terrace is tested" in caplog.text
