"""terrace.engines.transformers on real nodes. The oracle is one pass of transformers' own model
over the whole request, with explicit positions and an explicit mask."""

import copy
import functools
import itertools
import os
import random

import manual_examples
import pytest
import terrace
import torch
import transformers
from support.waiting import until
from terrace.engines.transformers import (
    Ape,
    Concatenation,
    DocumentModel,
    FullPrefill,
    GraphKv,
    KvFusion,
    UnsupportedModel,
)
from terrace.engines.transformers.plan import behind
from terrace.engines.transformers.store import Document
from terrace.local_node import LocalNode
from tokenizers import Tokenizer, models, pre_tokenizers

RANDOM = random.Random(1)
PREFIX, QUESTION, MORE, *DOCUMENTS = (
    tuple(RANDOM.choices(range(100), k=length)) for length in (7, 6, 3, 20, 45, 32, 1, 33)
)
STORED = len(PREFIX) + sum(map(len, DOCUMENTS))
GRAPH = {0: [1, 2], 2: [0], 3: [2]}  # has a cycle, and leaves out document 4
PATIENT = dict(find_deadline=60, load_deadline=60, store_deadline=60, node_patience=10)
YARN = dict(rope_type="yarn", rope_theta=1e4, factor=4.0, original_max_position_embeddings=128)
NAMESPACES = map(str, itertools.count())


def tiny(kind="llama", seed=1, **settings):
    torch.manual_seed(seed)
    config = transformers.AutoConfig.for_model(
        kind, vocab_size=100, hidden_size=64, intermediate_size=64, num_hidden_layers=3,
        num_attention_heads=4, num_key_value_heads=2, head_dim=16, initializer_range=0.2,
        max_position_embeddings=512, **settings,
    )  # fmt: skip
    return transformers.AutoModelForCausalLM.from_config(config).eval().requires_grad_(False)


@pytest.fixture(scope="module")
def model():
    return tiny()


@pytest.fixture
def connect(node):
    """Opens models in a namespace that no other test has."""
    opened, namespace = [], next(NAMESPACES)

    def connect(model, tokenizer=None, **options):
        options = {"endpoints": node.endpoint, "namespace": namespace, **PATIENT, **options}
        opened.append(DocumentModel(model, tokenizer, **options))
        return opened[-1]

    yield connect
    for each in opened:
        each.close()


def ask(rag, method, documents=DOCUMENTS, prefix=PREFIX):
    prefill = rag.prefill(prefix, documents, QUESTION, method)
    rag.flush()
    return prefill


def one_pass(model, blocks, **arguments):
    """`blocks` maps a name to tokens, their first position, and the earlier blocks that they see.
    Returns the logits of all tokens."""
    tokens, positions, rows = [], [], {}
    for name, (block, position, _) in blocks.items():
        rows[name] = slice(len(tokens), len(tokens) + len(block))
        tokens += block
        positions += range(position, position + len(block))
    mask = torch.zeros(len(tokens), len(tokens), dtype=torch.bool)
    for name, (_, _, seen) in blocks.items():
        for other in (name, *seen):
            mask[rows[name], rows[other]] = True
    return model(
        torch.tensor([tokens]), position_ids=torch.tensor([positions]),
        attention_mask=mask.tril()[None, None], **arguments,
    ).logits[0]  # fmt: skip


def concatenated(behind_prefix):
    """A document that was computed behind the prefix sees a copy of it, directly before itself."""
    blocks, position = {"prefix": (PREFIX, 0, [])}, len(PREFIX)
    for i, document in enumerate(DOCUMENTS):
        blocks["copy", i] = (PREFIX, position - len(PREFIX), [])
        blocks[i] = (document, position, [("copy", i)] if behind_prefix else [])
        position += len(document)
    return blocks | {"question": (QUESTION + MORE, position, ["prefix", *range(5)])}


def parallel():
    blocks = {"prefix": (PREFIX, 0, [])} | {i: (d, 7, ["prefix"]) for i, d in enumerate(DOCUMENTS)}
    return blocks | {"question": (QUESTION + MORE, 7 + 45, list(blocks))}


def fused():
    blocks = {i: (document, 0, []) for i, document in enumerate(DOCUMENTS)}
    return blocks | {"question": (PREFIX + QUESTION + MORE, 45, list(blocks))}


def graph(span, lead):
    blocks = {"prefix": (PREFIX, 0, [])} | {i: (DOCUMENTS[i], 7, lead) for i in (0, 1, 2, 4)}
    blocks |= {("target", i): (DOCUMENTS[i], 7 + span, lead + GRAPH[i]) for i in GRAPH}
    return blocks | {"question": (QUESTION + MORE, 7 + span + 32, list(blocks))}


def assert_continues_as(prefill, want):
    """The logits after the question, and after each token of MORE."""
    got = [prefill.logits]
    for token in MORE:
        prefill.append([token])
        got.append(prefill.logits)
    torch.testing.assert_close(torch.stack(got), want[-len(got) :], atol=2e-4, rtol=0)


@pytest.mark.parametrize(
    ("method", "blocks", "stored"),
    [
        (FullPrefill(), {0: (sum([PREFIX, *DOCUMENTS, QUESTION, MORE], ()), 0, [])}, 0),
        (Concatenation(), concatenated(False), STORED),
        (Concatenation(behind_prefix=True), concatenated(True), STORED),
        (Ape(1, 1), parallel(), STORED),
        (KvFusion(), fused(), STORED - len(PREFIX)),
        (GraphKv(GRAPH), graph(45, []), STORED + 20 + 32),
        (GraphKv(GRAPH, span=64, behind_prefix=True), graph(64, ["prefix"]), STORED + 20 + 32),
    ],
    ids=lambda value: type(value).__name__,
)
def test_computed_and_loaded_documents_equal_one_pass(model, connect, method, blocks, stored):
    first, second = ask(connect(model), method), ask(connect(model), method)
    assert (first.loaded_tokens, second.loaded_tokens) == (0, stored)
    assert first.computed_tokens - second.computed_tokens == stored
    assert torch.equal(first.logits, second.logits)
    assert_continues_as(second, one_pass(model, blocks))


def test_ape_equals_its_formula(model, connect):
    temperature, scale, inside = 0.7, 0.8, slice(len(PREFIX), STORED)

    def attention(_, q, k, v, mask, scaling, **__):
        """One softmax. The question's logits on documents are shifted to APE's total weight."""
        k, v = k.repeat_interleave(2, 1), v.repeat_interleave(2, 1)
        logits = (q @ k.mT * scaling).masked_fill(~mask, -torch.inf)
        sharp = logits[:, :, STORED:, inside] / temperature
        total = scale * temperature * sharp.logsumexp(-1, keepdim=True)
        logits[:, :, STORED:, inside] = sharp.log_softmax(-1) + total
        return (logits.softmax(-1) @ v).transpose(1, 2), None

    transformers.AttentionInterface.register("ape_formula", attention)
    oracle = copy.deepcopy(model)
    oracle.set_attn_implementation("ape_formula")
    rag = connect(model)
    plain, prefill = ask(rag, Ape(1, 1)), ask(rag, Ape(temperature, scale))
    assert prefill.loaded_tokens == STORED
    assert (prefill.logits - plain.logits).abs().max() > 0.1
    assert_continues_as(prefill, one_pass(oracle, parallel()))


@pytest.mark.parametrize(
    ("kind", "settings"),
    [("mistral", {"sliding_window": None}), ("qwen2", {}), ("qwen3", {"rope_parameters": YARN})],
)
def test_the_other_model_types(connect, kind, settings):
    model, method = tiny(kind, **settings), Concatenation(behind_prefix=True)
    rag = connect(model)
    ask(rag, method, DOCUMENTS[::-1])
    prefill = ask(rag, method)
    assert prefill.loaded_tokens == STORED
    assert_continues_as(prefill, one_pass(model, concatenated(True)))


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_half_precision(model, connect, dtype):
    rag = connect(copy.deepcopy(model).to(dtype))
    first, second = ask(rag, Ape(1, 1)), ask(rag, Ape(1, 1))
    assert second.loaded_tokens == STORED
    assert torch.equal(first.logits, second.logits)
    want = one_pass(model, parallel())[-1 - len(MORE)]
    assert (second.logits - want).norm() < 0.15 * want.norm()


def test_no_prefix_no_document_and_a_cache_that_grows(model, connect):
    rag, long = connect(model), DOCUMENTS[1] * 7
    want = model(torch.tensor([QUESTION + long])).logits[0, -1]
    for method in (Ape(), KvFusion(), Concatenation(), GraphKv({})):
        prefill = ask(rag, method, documents=[], prefix=[])
        prefill.append(long)
        torch.testing.assert_close(prefill.logits, want, atol=2e-4, rtol=0)


def test_shared_positions_give_the_same_bits_in_any_order(model, connect):
    rag = connect(model)
    for method_for in (lambda _: KvFusion(), lambda _: Ape(), GraphKv):
        want = ask(rag, method_for(GRAPH)).logits
        for seed in range(5):
            order = random.Random(seed).sample(range(5), 5)
            edges = {order.index(i): [order.index(j) for j in GRAPH[i]] for i in GRAPH}
            prefill = ask(rag, method_for(edges), [DOCUMENTS[i] for i in order])
            assert prefill.computed_tokens <= len(PREFIX + QUESTION)
            assert torch.equal(prefill.logits, want)


def test_a_target_is_computed_again_only_if_what_it_saw_has_changed(model, connect):
    rag, (a, b, c, _, d) = connect(model), DOCUMENTS

    def computed(documents, span=64):
        return ask(rag, GraphKv({0: [1]}, span), documents).computed_tokens - len(QUESTION)

    assert computed([a, c, d]) == len(PREFIX + a + c + d)
    assert computed([a, c, b]) == len(b)
    assert computed([a, d, b]) == len(a)
    assert computed([a, d, b], span=65) == len(a)
    assert ask(rag, KvFusion(), [a]).loaded_tokens == 0
    plan = GraphKv({0: [1]}).plan(PREFIX, [a, b], QUESTION)
    assert [each.id.quality for each, _ in plan.context] == ["exact", "exact", "approximate"]


def test_more_documents_than_a_client_has_operations(model, connect, monkeypatch):
    few = functools.partialmethod(terrace.Client.__init__, operations_max=16)
    monkeypatch.setattr(terrace.Client, "__init__", few)
    for module in ("store", "model_client"):
        monkeypatch.setattr(f"terrace.engines.transformers.{module}.AT_ONCE", 4)
    rag, documents = connect(model), [(1, i) for i in range(30)]
    first, second = (ask(rag, KvFusion(), [*documents, documents[0]]) for _ in range(2))
    assert (first.loaded_tokens, second.loaded_tokens) == (0, 60)
    rag.close()  # the fixture closes it again


def test_another_model_computes_the_documents(model, connect):
    tuned, document = tiny(seed=2), DOCUMENTS[1]
    ask(connect(model), KvFusion(), [document])
    prefill = ask(connect(tuned, document_model=model), KvFusion(), [document])
    assert prefill.loaded_tokens == len(document)
    past = model(torch.tensor([document])).past_key_values
    want = tuned(torch.tensor([PREFIX + QUESTION + MORE]), past_key_values=past).logits[0]
    assert_continues_as(prefill, want)


def test_other_weights_and_settings_share_nothing(model, connect):
    ask(connect(model), Ape())
    edited = tiny()
    rag = connect(edited)
    assert ask(rag, Ape()).loaded_tokens == STORED
    edited.model.layers[0].mlp.up_proj.weight[3, 5] += 1
    with pytest.raises(RuntimeError, match="weights have changed"):
        ask(rag, Ape())
    for other in (connect(edited), connect(tiny(rms_norm_eps=0.1)), connect(model, namespace="x")):
        assert ask(other, Ape()).loaded_tokens == 0


def test_a_document_with_a_lost_chunk_or_other_tokens_is_stored_again(model, connect, caplog):
    rag = connect(model)
    want, store = ask(rag, Ape()).logits, rag.store
    holed, wrong = behind(PREFIX, DOCUMENTS[1:3])
    lost = store.namespace.keys(holed.id)[32:] + store.namespace.keys(wrong.id)
    store.namespace.erase(lost).wait().check()
    store.save(Document(wrong.id, wrong.tokens[::-1]), torch.Tensor.zero_)
    store.flush()
    for loaded in (STORED - 45 - 32, STORED):
        prefill = ask(rag, Ape())
        assert prefill.loaded_tokens == loaded
        assert torch.equal(prefill.logits, want)
    assert "was stored with other tokens" in caplog.text


@pytest.mark.parametrize("fault", [LocalNode.kill, LocalNode.freeze])
def test_a_node_fails_between_lookup_and_load(model, connect, own_node, monkeypatch, fault):
    want = ask(connect(model, endpoints=own_node.endpoint), Ape()).logits
    rag = connect(model, endpoints=own_node.endpoint, load_deadline=0.2, store_deadline=0.2)
    load_blocks, asked = terrace.Client.load_blocks, []

    def fail_and_load(client, batches, **options):
        fault(own_node)
        if fault is LocalNode.freeze:
            os.waitpid(own_node.process.pid, os.WUNTRACED)
        asked.extend(batches)
        return load_blocks(client, batches, **options)

    monkeypatch.setattr(terrace.Client, "load_blocks", fail_and_load)
    prefill = ask(rag, Ape())
    assert len(asked) == 1 + len(DOCUMENTS)
    assert (prefill.loaded_tokens, prefill.computed_tokens) == (0, STORED + len(QUESTION))
    assert torch.equal(prefill.logits, want)


def test_a_model_starts_before_its_node(model, connect, own_node):
    own_node.kill()
    rag = connect(model, endpoints=own_node.endpoint)
    want = ask(rag, Ape()).logits
    own_node.start()
    until(lambda: ask(rag, Ape()).loaded_tokens == STORED, "the documents are stored")
    assert torch.equal(ask(rag, Ape()).logits, want)


def test_unsupported_models_are_refused(model, connect):
    custom = tiny()
    custom.model.layers[1].register_forward_hook(lambda _, __, hidden: -hidden)
    dynamic = dict(rope_type="dynamic", rope_theta=1e4, factor=2.0)
    for unsupported, message in (
        (tiny("gemma"), "model_type is 'gemma'; use one of llama"),
        ("a name", "model_type is None"),
        (tiny("mistral", sliding_window=16), "sliding window"),
        (tiny(rope_parameters=dynamic), "rope_type is 'dynamic'"),
        (tiny().double(), "dtype is torch.float64"),
        (tiny().to("meta"), "it is on meta"),
        (model.model, "AutoModelForCausalLM"),
        (custom, "logits differ"),
    ):
        with pytest.raises(UnsupportedModel, match=message):
            connect(unsupported)
    with pytest.raises(UnsupportedModel, match="the model needs"):
        connect(model, document_model=tiny().bfloat16())


def test_wrong_requests_are_refused(model, connect):
    rag = connect(model)
    for call, message in (
        (lambda: ask(rag, Ape(), [[1], []]), "document 1 is empty"),
        (lambda: ask(rag, Ape(), [[100]]), "document 0 has the token 100; the model has 0 to 99"),
        (lambda: rag.prefill(PREFIX, DOCUMENTS, []), "the question is empty"),
        (lambda: ask(rag, Concatenation(), [[1] * 250] * 2), "513 positions; the model has 512"),
        (lambda: ask(rag, GraphKv({0: [5]})), "names the document 5"),
        (lambda: Ape(temperature=0), "temperature of Ape is 0"),
        (lambda: rag.generate("", ["text"], "why"), "needs a tokenizer"),
        (lambda: connect(model, endpoint="a"), 'no option "endpoint"'),
    ):
        with pytest.raises(ValueError, match=message):
            call()


@pytest.fixture(scope="module")
def tokenizer():
    words = Tokenizer(models.WordLevel({f"w{i}": i for i in range(100)}, unk_token="w0"))
    words.pre_tokenizer = pre_tokenizers.Split(" ", "removed")
    template = "{% for m in messages %}w3 {{ m.content }} w4 {% endfor %}w5"
    return transformers.PreTrainedTokenizerFast(tokenizer_object=words, chat_template=template)


def test_generate_equals_that_of_transformers(tokenizer, connect):
    model, chat = tiny(), ("w10", ["w11 w12", "w13"], "w14")
    rag, prompt = connect(model, tokenizer), [3, 10, 4, 3, 11, 12, 0, 13, 0, 14, 4, 5]
    want = model.generate(torch.tensor([prompt]), max_new_tokens=8, do_sample=False)[
        0, 12:
    ].tolist()
    answer = rag.generate(*chat, FullPrefill(), max_new_tokens=8)
    assert (answer.tokens, answer.text) == (want, tokenizer.decode(want))
    model.generation_config.eos_token_id = [want[4]]
    assert rag.generate(*chat, FullPrefill()).tokens == want[: want.index(want[4])]
    model.config.max_position_embeddings = 13
    assert rag.generate(*chat, FullPrefill()).tokens == want[:2]


@pytest.mark.parametrize("lead", ["w6", "{{ messages[0].content }} w7"])
def test_documents_outlive_the_date_of_the_chat_template(tokenizer, connect, monkeypatch, lead):
    dated = lead + " w{{ strftime_now('%-d') }} " + tokenizer.chat_template
    monkeypatch.setattr(tokenizer, "chat_template", dated)
    rag, days = connect(tiny(), tokenizer), []
    prefix, documents, question = rag.encode("w10", ["w11 w12 w15", "w13"], "w14")
    at = prefix.index(int(lead[-1])) + 1
    for day in (30, 31, 30):
        days.append(rag.prefill([*prefix[:at], day, *prefix[at + 1 :]], documents, question))
        rag.flush()
    assert [each.loaded_tokens for each in days[:2]] == [0, sum(map(len, documents))]
    assert torch.allclose(days[0].logits, days[2].logits, atol=1e-5)
    assert not torch.allclose(days[0].logits, days[1].logits, atol=1e-5)


def test_the_program_of_the_manual(model, tokenizer, node, tmp_path):
    program = manual_examples.programs("docs/engines/transformers.md")[1]
    model.save_pretrained(tmp_path)
    tokenizer.save_pretrained(tmp_path)
    program = program.replace("HuggingFaceTB/SmolLM2-135M-Instruct", str(tmp_path))
    program = program.replace('"127.0.0.1:7410"', f'"{node.endpoint}", **PATIENT')
    first, second = {"PATIENT": PATIENT}, {"PATIENT": PATIENT}
    exec(program, first)
    exec(program, second)
    assert first["answer"].loaded_tokens == 0 < second["answer"].loaded_tokens
    assert first["answer"].text == second["answer"].text != ""
