"""KvStore's exact cache on real nodes. The oracle is generate() without a cache."""

import copy

import pytest
import terrace
import torch
from importance_rig import CONTEXT, NO_NODE, QUESTION, assert_close, stores, tiny
from several_nodes import each_key, keys_on, options_for, running
from terrace.engines.transformers import KvStore, model_client
from terrace.engines.transformers.checks import checked_decoder

PROMPT = torch.tensor([CONTEXT + QUESTION])  # ten chunks, and some tokens


@pytest.fixture(scope="module")
def model():
    return tiny()


@pytest.fixture
def connect(model, node):
    with stores(model, node.endpoint) as connect:
        yield connect


def check(model, store, ids, loaded, **options):
    """Also counts the tokens that the model computes."""
    options |= dict(max_new_tokens=5, output_logits=True, return_dict_in_generate=True)
    want, computed = model.generate(ids, **options), []
    with model.model.embed_tokens.register_forward_hook(lambda *x: computed.append(x[2].shape[1])):
        cache = store.cache(ids)
        got = model.generate(ids, past_key_values=cache, **options)
    store.flush()
    assert (cache.loaded_tokens, sum(computed)) == (loaded, ids.shape[1] - loaded + 4)
    assert torch.equal(got.sequences, want.sequences)
    assert_close(torch.stack(got.logits), torch.stack(want.logits))


@pytest.mark.parametrize("kind", ["llama", "qwen2", "qwen3"])
def test_another_engine_loads_the_longest_prefix(kind, connect):
    model = tiny(kind)
    check(model, connect(model), PROMPT[:, :100], 0)
    check(model, connect(model), PROMPT, 96)
    store = connect(model)
    check(model, store, PROMPT, 320)
    check(model, store, PROMPT[:, :320], 288)  # generate() needs a token
    check(model, store, torch.cat([PROMPT[:, :70], PROMPT], 1), 64)
    check(model, store, PROMPT[:, :1], 0)
    check(model, store, PROMPT, 320, num_beams=3)


@pytest.mark.parametrize("ring_chunks", [1, 3, 8])
def test_a_prompt_longer_than_the_save_ring_is_stored_whole(
    model, connect, monkeypatch, ring_chunks
):
    shorten_ring(monkeypatch, model, ring_chunks)
    check(model, connect(), PROMPT, 0)
    check(model, connect(), PROMPT, 320)


def test_a_node_that_freezes_ends_a_long_save(model, own_node, monkeypatch):
    shorten_ring(monkeypatch, model, 2)
    saves, clients, save_blocks = [], [], terrace.Client.save_blocks

    def freeze_and_save(*arguments, **options):
        if not saves:
            own_node.freeze()
        clients.append(arguments[0])
        saves.append(save_blocks(*arguments, **options))
        return saves[-1]

    monkeypatch.setattr(terrace.Client, "save_blocks", freeze_and_save)
    with KvStore(model, endpoints=own_node.endpoint, store_deadline=1) as store:
        check(model, store, PROMPT, 0)
        store.flush()
        assert clients[0].statistics()["gathers"] == 1
    assert not saves[0].result.ok


def shorten_ring(monkeypatch, model, chunks):
    with_token_ids = checked_decoder(model).shape.chunk_bytes + 4 * 32
    monkeypatch.setattr(model_client, "_SAVE_RING_BYTES", chunks * with_token_ids)


def test_what_generate_gets_is_never_stored(model, connect):
    store = connect()
    model(PROMPT.flip(1), past_key_values=store.cache(PROMPT))
    store.flush()
    check(model, store, PROMPT, 320)


PADDED = torch.cat([torch.zeros(1, 10, dtype=int), PROMPT], 1)
OTHER_START = torch.cat([PROMPT[:, :50].flip(1), PROMPT[:, 50:]], 1)


@pytest.mark.parametrize(
    ("ids", "options", "words"),
    [
        (PROMPT, {"use_cache": False}, "use_cache=True"),
        (PROMPT, {"prompt_lookup_num_tokens": 4}, "prompt_lookup_num_tokens"),
        (PROMPT, {"assistant_model": tiny("llama", num_hidden_layers=1)}, "assistant_model"),
        (torch.cat([PROMPT, OTHER_START]), {}, "row 1 of the prompt differs"),
        (PADDED, {"attention_mask": (torch.arange(PADDED.shape[1]) >= 10)[None]}, "padding"),
    ],
)
def test_a_pass_that_does_not_continue_the_cache_is_refused(model, connect, ids, options, words):
    cache = connect().cache(ids[0])
    with pytest.raises(ValueError, match=words):
        model.generate(ids, past_key_values=cache, max_new_tokens=5, **options)


@pytest.mark.parametrize("method", [(), ("streaming-llm", 0.5)])
def test_a_cache_serves_neither_its_prompt_twice_nor_another_one(model, connect, method):
    store = connect()
    with pytest.raises(ValueError, match="differs from the cached tokens at token 0"):
        model.generate(OTHER_START, past_key_values=store.cache(PROMPT, *method), max_new_tokens=5)
    cache = store.cache(PROMPT, *method)
    model.generate(PROMPT, past_key_values=cache, max_new_tokens=5)
    with pytest.raises(ValueError, match="each cache once"):
        model.generate(PROMPT, past_key_values=cache, max_new_tokens=5)


def test_next_turns_and_batches_behind_one_context_continue_the_cache(model, connect):
    store, options = connect(), {"max_new_tokens": 5}
    cache = store.cache(PROMPT)
    turn = torch.cat([model.generate(PROMPT, past_key_values=cache, **options), PROMPT[:, :9]], 1)
    got = model.generate(turn, past_key_values=cache, **options)
    assert torch.equal(got, model.generate(turn, **options))
    batch = torch.tensor([CONTEXT + QUESTION, CONTEXT + QUESTION[::-1]])
    options["attention_mask"] = torch.ones_like(batch)
    options["attention_mask"][1, len(CONTEXT) : -3] = 0
    got = model.generate(batch, past_key_values=store.cache(CONTEXT), **options)
    assert torch.equal(got, model.generate(batch, **options))


def test_autocast_does_not_reach_the_stored_kv(model, connect):
    store = connect()
    with torch.autocast("cpu"):
        store.cache(PROMPT)
    store.flush()
    check(model, store, PROMPT, 320)


def test_other_weights_miss(model, connect):
    check(model, connect(), PROMPT, 0)
    other = copy.deepcopy(model)
    store = connect(other)
    other.model.layers[1].self_attn.v_proj.weight[0, 0] += 1
    with pytest.raises(RuntimeError, match="make a new KvStore"):
        store.cache(PROMPT)
    check(other, connect(other), PROMPT, 0)


def take_a_fused_step(model):
    """Trainer's default optimizer, with a small rate."""
    optimizer = torch.optim.AdamW(model.requires_grad_().parameters(), lr=1e-6, fused=True)
    model(PROMPT, labels=PROMPT).loss.backward()
    optimizer.step()


def merge_an_adapter(model):
    """As PEFT does."""
    model.model.layers[1].self_attn.v_proj.weight.data += 0.05 * torch.randn(48, 48)


@pytest.mark.parametrize("change", [take_a_fused_step, merge_an_adapter])
def test_writes_that_torch_does_not_count_are_refused_and_store_nothing(model, connect, change):
    other = copy.deepcopy(model)
    store = connect(other)
    change(other)
    with pytest.raises(RuntimeError, match="make a new KvStore"):
        store.cache(PROMPT)
    check(model, connect(), PROMPT, 0)


def test_a_chunk_that_goes_after_the_lookup_ends_the_prefix(model, connect, monkeypatch):
    store = connect()
    check(model, store, PROMPT, 0)
    chunks, load = store.prefixes.namespace, store.prefixes.client.load_blocks

    def erase_and_load(*arguments, **options):
        chunks.erase(each_key(chunks.prefix_keys(CONTEXT))[3]).wait().check()
        return load(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(store.prefixes.client, "load_blocks", erase_and_load)
        check(model, store, PROMPT, 96)
    check(model, store, PROMPT, 320)


@pytest.mark.parametrize("fault", ["kill", "freeze"])
def test_a_node_that_fails_after_the_lookup_is_a_miss(model, fault, monkeypatch):
    with running(3) as nodes, stores(model, None) as connect:
        store = connect(**options_for(nodes), data_path="tcp", load_deadline=0.5, store_deadline=1)
        check(model, store, PROMPT, 0)
        (home,) = (node for node in nodes if keys_on(node, store.prefixes.namespace))
        load = store.prefixes.client.load_blocks

        def fail_and_load(*arguments, **options):
            getattr(home, fault)()
            return load(*arguments, **options)

        monkeypatch.setattr(store.prefixes.client, "load_blocks", fail_and_load)
        check(model, store, PROMPT, 0)


def test_an_engine_runs_without_a_node(model):
    with KvStore(model, endpoints=NO_NODE) as store:
        check(model, store, PROMPT, 0)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("a text",), "token ids of one sequence"),
        ((PROMPT.expand(2, -1), "kvzip", 0.5), "token ids of one sequence"),
        (([[1, 2], [3]],), "equally long"),
        (([],), "is empty"),
        (([1, 256],), "has the token 256"),
        (([1] * 20_000,), "needs 20000 positions"),
        ((PROMPT, None, 0.5), "a budget needs a Method"),
        ((PROMPT, 0.5), "must be a Method, a name or a press"),
        ((PROMPT, "kvzip"), "budget is None"),
        ((PROMPT, "kvzip", 25), "at most 1, such as 0.25"),
        ((PROMPT, "kv-zip", 0.5), "join some of streaming-llm, h2o"),
        ((PROMPT, "lexico", 0.5), "python -m terrace train"),
        ((PROMPT, "kvzip+impress", 0.5), "needs the uniform budget"),
    ],
)
def test_wrong_arguments_are_named(connect, arguments, words):
    with pytest.raises(ValueError, match=words):
        connect().cache(*arguments)
