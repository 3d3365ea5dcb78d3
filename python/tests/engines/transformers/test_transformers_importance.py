"""All importance methods through KvStore and real nodes. The oracles are plain transformers, the
same method without a node, and kvpress."""

import copy
import dataclasses
import threading

import manual_examples
import pytest
import terrace
import torch
import transformers
from importance_rig import (
    ANSWER,
    CONTEXT,
    NO_NODE,
    PATIENT,
    QUESTION,
    TOKENS,
    assert_close,
    byte_tokenizer,
    cache_of,
    decode,
    plain_logits,
    saved,
    stores,
    tiny,
)
from several_nodes import keys_on, options_for, running
from terrace.engines.transformers import KvStore
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.importance import (
    Method,
    budgets,
    method_of,
    presses,
    scores,
    tables,
)
from terrace.engines.transformers.importance.catalog import NAMES
from terrace.engines.transformers.importance.fetch.kvpr import Kvpr
from terrace.engines.transformers.importance.fetch.racc import Racc
from terrace.engines.transformers.importance.training import train
from terrace.evaluation.quality.memory import heap_bytes

# isort: split
import kvpress  # importance_rig has put it on the path

FETCHING = (
    "impress", "rocketkv", "shadowkv", "specache", "refreshkv", "racc", "attention-predictor",
    "kvpr",
)  # fmt: skip
OF_FIXED_SIZE = ("h2o-greedy", "refreshkv-topk")  # they evict after the question with any budget


@pytest.fixture(scope="module", autouse=True)
def one_thread():
    before = torch.get_num_threads()
    torch.set_num_threads(1)
    yield
    torch.set_num_threads(before)


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return saved(tiny(), tmp_path_factory.mktemp("model"))


@pytest.fixture(scope="module")
def trained(model, tmp_path_factory):
    path = tmp_path_factory.mktemp("trained") / "tiny.safetensors"
    train(Decoder(model), [CONTEXT[::-1]], atoms=64).save(path)
    return path


@pytest.fixture
def connect(model, node):
    with stores(model, node.endpoint) as connect:
        yield connect


@pytest.fixture(scope="module")
def in_memory(model):
    with KvStore(model, byte_tokenizer(), endpoints=NO_NODE) as store:
        yield store


def objects_of(store):
    """The namespace of its tables."""
    prefixes = store.prefixes
    model = dataclasses.replace(prefixes._model, tokens_per_chunk=1)
    return prefixes.client.namespace(f"{prefixes._name}-ranked", model)


def loaded(store, *arguments):
    """A cache for which the model has computed nothing."""
    passes = []
    embedding = store._decoder.model.model.embed_tokens
    with embedding.register_forward_hook(lambda *_: passes.append(1)):
        cache = cache_of(store, *arguments)
    assert (cache.loaded_tokens, passes) == (TOKENS, [])
    return cache


@pytest.mark.parametrize(
    "name", [*NAMES, "kvzip+zsmerge", "ada-kv+mustafar", "h2o+rocketkv", "cake+zipcache"]
)
def test_scored_once_for_all_budgets(name, model, connect, in_memory, trained):
    method, plain = method_of(name, trained), plain_logits(model)
    assert cache_of(connect(), method, 0.4).loaded_tokens == 0
    store = connect()
    exact = slice(len(QUESTION) if name in OF_FIXED_SIZE else None)
    assert_close(decode(model, loaded(store, method, 1))[exact], plain[exact])
    for budget in (0.25, 0.6, 0.003):
        got = decode(model, loaded(store, method, budget))
        assert torch.equal(got, decode(model, cache_of(in_memory, method, budget)))
        assert got.isfinite().all()
        assert ((got - plain).abs().max() < 2e-4) == (name == "kvpr")


def by_kvpress(model, press):
    """As kvpress's own pipeline runs a press."""
    model, cache = copy.deepcopy(model), transformers.DynamicCache()
    for layer in model.model.layers:
        layer.self_attn.register_forward_pre_hook(presses.rename_cache, with_kwargs=True)
    if isinstance(press, kvpress.ObservedAttentionPress):
        model.set_attn_implementation("eager")
    with torch.no_grad():
        with press(model):
            ids, positions = torch.tensor([CONTEXT]), torch.arange(TOKENS)
            model.model(input_ids=ids, past_key_values=cache, cache_position=positions)
        first = cache.get_seq_length() if isinstance(press, kvpress.KeyRerotationPress) else TOKENS
        model.set_attn_implementation("sdpa")
        # One token at a time, because one mask does not fit layers of different lengths.
        logits = [
            model(torch.tensor([[token]]), past_key_values=cache, position_ids=torch.tensor([[i]]))
            for i, token in enumerate(QUESTION + ANSWER, first)
        ]
    return torch.cat([each.logits[0] for each in logits])


SCORED_ONCE = {
    "streaming-llm": kvpress.StreamingLLMPress,
    "h2o": kvpress.ObservedAttentionPress,
    "snapkv": kvpress.SnapKVPress,
    "kvzip": kvpress.KVzipPress,
    "chunkkv": lambda ratio: kvpress.ChunkKVPress(kvpress.SnapKVPress(ratio)),
    "pyramidkv": kvpress.PyramidKVPress,
    "ada-kv": lambda ratio: kvpress.AdaKVPress(kvpress.SnapKVPress(ratio)),
    "expected": kvpress.ExpectedAttentionPress,
}


@pytest.mark.parametrize("name", SCORED_ONCE)
def test_any_budget_equals_kvpress(name, model, connect):
    method = name if name in NAMES else Method(presses.Press(SCORED_ONCE[name]()))
    store = connect()
    cache_of(store, method, 0.9)
    for budget in (0.25, 0.3, 0.62):
        got = decode(model, loaded(store, method, budget))
        assert_close(got, by_kvpress(model, SCORED_ONCE[name](1 - budget)))


def other_presses():
    snap, norm = lambda: kvpress.SnapKVPress(0.6), lambda: kvpress.KnormPress(0.6)
    scorers = (
        "KeyDiff", "TOVA", "LagKV", "CUR", "LeverageScore", "Compactor", "NonCausalAttn", "KVzip",
        "ObservedAttention", "PyramidKV", "KVCompose",
    )  # fmt: skip
    return [
        *(getattr(kvpress, f"{name}Press")(compression_ratio=0.6) for name in scorers),
        kvpress.AdaKVPress(snap()),
        kvpress.CriticalKVPress(snap()),
        kvpress.CriticalAdaKVPress(snap()),
        kvpress.ChunkPress(norm(), 64),
        kvpress.BlockPress(kvpress.KeyDiffPress(0.6), 64),
        kvpress.KeyRerotationPress(snap()),
        kvpress.MergingPress(snap()),
        kvpress.PerLayerCompressionPress(norm(), [0.2, 0.5, 0.8]),
        kvpress.ComposedPress([snap(), kvpress.ThinKPress(0.5)]),
        kvpress.DMSPress(norm(), threshold=-5.0),
    ]


@pytest.mark.parametrize("press", other_presses(), ids=lambda press: type(press).__name__)
def test_any_press_equals_kvpress(press, model, connect):
    store, fresh = connect(), copy.deepcopy(press)
    torch.manual_seed(2)
    cache_of(store, press)
    torch.manual_seed(2)
    want = by_kvpress(model, fresh)
    assert_close(decode(model, loaded(store, press)), want)
    assert (want - plain_logits(model)).abs().max() > 0.01
    exact = store.cache(CONTEXT[:321])  # the press has left no mask in the model
    assert_close(
        model(torch.tensor([CONTEXT[320:]]), past_key_values=exact).logits,
        model(torch.tensor([CONTEXT])).logits[:, 320:],
    )


@pytest.mark.parametrize(
    ("kind", "dtype"), [("llama", torch.bfloat16), ("qwen3", torch.float32), ("qwen2", torch.half)]
)
def test_generate_takes_the_caches(kind, dtype, connect):
    model, ids = tiny(kind).to(dtype), torch.tensor([CONTEXT + QUESTION])
    model.set_attn_implementation("eager")
    store, options = connect(model), dict(max_new_tokens=4, output_logits=True)
    want = model.generate(ids, **options, return_dict_in_generate=True).logits[0].float()
    names = ("ada-kv", "razor", "mustafar", "shadowkv", "rocketkv", "racc", "kvpr", "zipcache")
    for name in (*names, *OF_FIXED_SIZE, "specache-speculative"):
        cache = store.cache(ids, name, 1, context=TOKENS)
        got = model.generate(ids, past_key_values=cache, **options, return_dict_in_generate=True)
        error = (got.logits[0] - want).norm() / want.norm()
        assert error < {torch.float32: 1e-4, torch.half: 0.02, torch.bfloat16: 0.15}[dtype], name
        assert model.config._attn_implementation == "eager"


def test_budgets_that_keep_the_order_share_the_rows(connect):
    store = connect()
    cache_of(store, "snapkv", 0.5)
    for name in ("pyramidkv", "ada-kv", "global"):
        loaded(store, name, 0.25)


def test_a_budget_reads_only_its_share(connect):
    store, whole = connect(), 3 * 3 * TOKENS * 2 * 16 * 4
    cache_of(store, "snapkv", 0.5)
    before = sum(store.ranked.tier_bytes.values())
    loaded(store, "snapkv", 0.25)
    assert 0.24 < (sum(store.ranked.tier_bytes.values()) - before) / whole < 0.28


@pytest.mark.parametrize(
    ("name", "fault"),
    [
        *((name, "kill") for name in (*FETCHING, "refreshkv-topk", "specache-speculative")),
        ("specache", "freeze"),
    ],
)
def test_a_node_that_fails_while_decoding_changes_no_logit(name, fault, model, in_memory, trained):
    method, answer = method_of(name, trained), ANSWER * 3
    with running(2) as nodes, stores(model, None) as connect:
        store = connect(**options_for(nodes), data_path="tcp", load_deadline=1, store_deadline=1)
        cache_of(store, method, 0.25)
        cache, passes = loaded(store, method, 0.25), []
        objects = objects_of(store)
        (home,) = (node for node in nodes if keys_on(node, objects))
        embedding = model.model.embed_tokens
        with embedding.register_forward_hook(lambda *x: passes.append(x[2].shape[-2])):
            got = decode(model, cache, lambda at: at == 3 and getattr(home, fault)(), answer)
        assert TOKENS in passes  # the engine has computed the context again
        home.kill()
    assert torch.equal(got, decode(model, cache_of(in_memory, method, 0.25), answer=answer))


@pytest.mark.parametrize("name", ["specache", "specache-speculative", "attention-predictor"])
def test_rows_for_the_next_token_do_not_delay_this_one(name, model, connect, trained):
    store, go_on = connect(), threading.Event()
    cache = cache_of(store, method_of(name, trained), 0.25)
    model(torch.tensor([QUESTION]), past_key_values=cache)
    blocked = store._tables.fetcher.submit(go_on.wait, 30)
    model(torch.tensor([ANSWER[:1]]), past_key_values=cache)
    assert not blocked.done()
    go_on.set()


def test_a_lost_band_is_computed_and_stored_again(model, connect, node):
    store = connect()
    want = decode(model, cache_of(store, "kvzip", 0.5))
    objects = objects_of(store)
    entries = objects.list().wait().entries
    bands = [each.key for each in entries if not each.name and each.bytes != 4 * 9 * TOKENS]
    objects.erase(b"".join(bands)).wait().check()
    passes = []
    with model.model.embed_tokens.register_forward_hook(lambda *_: passes.append(1)):
        cache = cache_of(store, "kvzip", 0.5)
    assert (cache.loaded_tokens, passes) == (0, [1])  # a prefill, and no scoring
    assert torch.equal(decode(model, cache), want)
    assert torch.equal(decode(model, loaded(store, "kvzip", 0.5)), want)


def test_saves_that_wait_are_bounded(connect, monkeypatch):
    monkeypatch.setattr(tables, "_WAITING_BYTES_MAX", 100_000)
    store, go_on = connect(), threading.Event()
    store._tables.saver.submit(go_on.wait, 30)
    for context in (CONTEXT, CONTEXT[1:]):
        store.cache([*context, 0], "hae", 0.5)
    go_on.set()
    store.flush()
    assert [cache_of(store, "hae", 0.5, x).loaded_tokens for x in (CONTEXT, CONTEXT[1:])] == [
        TOKENS,
        0,
    ]


def test_the_programs_of_the_manual(model, node, tmp_path):
    model.save_pretrained(tmp_path)
    (tmp_path / "handbook.txt").write_text("The code of the gate is 4711. " * 8)
    byte_tokenizer().save_pretrained(tmp_path)
    for page in ("transformers", "token-selection"):
        program = manual_examples.programs(f"docs/engines/{page}.md")[0]
        program = program.replace("HuggingFaceTB/SmolLM2-135M-Instruct", str(tmp_path))
        program = program.replace('"127.0.0.1:7410"', f'"{node.endpoint}", **PATIENT')
        runs = [{"PATIENT": PATIENT}, {"PATIENT": PATIENT}]
        for names in runs:
            exec(program.replace("README.md", str(tmp_path / "handbook.txt")), names)
        assert runs[1]["cache"].loaded_tokens > 200
        assert torch.equal(runs[0]["output"], runs[1]["output"])


def test_approximate_kv_never_reaches_an_exact_cache(model, connect):
    store, ids = connect(), torch.tensor([CONTEXT + QUESTION])
    model.generate(ids, past_key_values=store.cache(ids, "snapkv", 0.25), max_new_tokens=40)
    store.flush()
    assert store.cache(ids).loaded_tokens == 0


def test_the_reports_of_all_engines_give_an_order(model, connect):
    engines, questions = [connect(), connect()], [QUESTION, ANSWER]
    with pytest.raises(terrace.Error, match="NOT_FOUND"):
        engines[0].reported(CONTEXT)
    eager, want = copy.deepcopy(model), []
    eager.set_attn_implementation("eager")
    for engine, question in zip(engines, questions, strict=True):
        engine.report(CONTEXT, question)
        attention = eager(torch.tensor([CONTEXT + question]), output_attentions=True).attentions
        want.append(torch.cat(attention)[..., TOKENS:, :TOKENS].unflatten(1, (3, 2)).amax((2, 3)))
    assert_close(engines[0].reported(CONTEXT, "sum").values, sum(want))
    assert_close(engines[1].reported(CONTEXT).values, torch.maximum(*want))
    cache_of(engines[0], Method(engines[0].reported(CONTEXT), budgets.Global()), 0.25)
    errors = [
        (decode(model, cache) - plain_logits(model))[: len(QUESTION)].norm()
        for cache in (
            loaded(engines[1], Method(engines[1].reported(CONTEXT), budgets.Global()), 0.25),
            cache_of(engines[1], Method(scores.Given(torch.rand(3, 3, TOKENS))), 0.25),
        )
    ]
    assert errors[0] < 0.75 * errors[1]


@pytest.fixture
def long_context(own_node):
    """A model with the layers and the rows of SmolLM2-135M, whose prefill is replaced by noise.

    Its node is empty. A full one would evict the last bands, and the engine would compute them."""
    model = tiny(num_hidden_layers=30, num_attention_heads=2, num_key_value_heads=1, head_dim=64)
    model, kv = model.bfloat16(), torch.randn(30, 1, 8000, 2, 64).bfloat16()
    with pytest.MonkeyPatch.context() as patch, stores(model, own_node.endpoint) as connect:
        context = "terrace.engines.transformers.importance.context.Context"
        patch.setattr(f"{context}.kv", property(lambda _: kv.clone()))
        patch.setattr(f"{context}.kv_before_rope", lambda _: kv.clone())
        yield model, connect(), kv.nbytes


@pytest.mark.parametrize("name", FETCHING)
def test_decoding_over_8000_tokens_holds_at_most_a_quarter(name, long_context, trained):
    """The heap of the whole process, after each layer of each token."""
    model, store, whole = long_context
    few_clusters = Method(fetch=Racc(cluster_tokens=64))  # they take less time to find
    method = {"kvpr": Method(fetch=Kvpr(0)), "racc": few_clusters}.get(name) or method_of(
        name, trained
    )
    context, heap = (CONTEXT * 25)[:8000], []
    decode(model, cache_of(store, method, 0.05, context), answer=ANSWER[:1])
    before = heap_bytes()
    cache = cache_of(store, method, 0.05, context)
    assert cache.loaded_tokens == 8000
    hooks = [
        layer.self_attn.o_proj.register_forward_hook(lambda *_: heap.append(heap_bytes(False)))
        for layer in model.model.layers
    ]
    decode(model, cache, answer=ANSWER[:2])
    for hook in hooks:
        hook.remove()
    assert 0.02 < (max(heap) - before) / whole <= 0.25


def test_misuse_of_a_cache_is_refused(model, connect):
    store, ids = connect(), torch.tensor([CONTEXT + QUESTION])
    padded = torch.ones_like(ids).index_fill(1, torch.tensor([0]), 0)
    for options, words in (
        (dict(num_beams=2), "one sequence"),
        ({"attention_mask": padded}, "pad"),
    ):
        with pytest.raises(ValueError, match=words):
            model.generate(
                ids, past_key_values=store.cache(ids, "hae", 0.5), max_new_tokens=2, **options
            )
        assert model.config._attn_implementation == "sdpa"
    cache = store.cache(ids, "hae", 0.5)
    with pytest.raises(ValueError, match="call cache"):
        copy.deepcopy(cache)
    with pytest.raises(RuntimeError, match="its own model"):
        tiny()(ids[:, -1:], past_key_values=cache)
    with pytest.raises(ValueError, match="use it with an exact cache"):
        store.cache(ids, kvpress.DecodingPress(kvpress.KnormPress()))
    with pytest.raises(ValueError, match="shape"):
        store.cache(ids, Method(scores.Given(torch.ones(3))), 0.5)
    with kvpress.ThinKPress(0.5)(model), pytest.raises(RuntimeError, match="kvpress is active"):
        store.cache(ids)
    for fields, words in (
        ({"budget": scores.Hae()}, "has no counts"),
        ({"score": scores.Hae}, "an object of a dataclass"),
        ({"score": presses.SnapKv(pool=4)}, "pool .* must be odd"),
        ({"fetch": Racc(0)}, "a whole number from 1"),
        ({"budget": budgets.AdaKv(-1)}, "a number from 0"),
        ({"score": scores.Hae(), "decoding": method_of("h2o-greedy").decoding}, "a whole method"),
    ):
        with pytest.raises(ValueError, match=words):
            Method(**fields)
    assert isinstance(store.cache(ids[:, :100], "snapkv", 0.5), transformers.DynamicCache)
