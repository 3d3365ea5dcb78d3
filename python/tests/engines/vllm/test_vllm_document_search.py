"""An engine with document_reuse finds ingested documents in any prompt. The oracles are the same
model in transformers, repair_reference.py, and the work of the same requests without reuse."""

import subprocess

import document_shapes as shapes
import pytest
import repair_reference
import terrace
import torch
from document_shapes import INGEST_LEAD, SYSTEM, Meter, corpus
from support.waiting import until
from terrace import programs
from terrace.local_node import LocalNode
from transformers import AutoModelForCausalLM
from vllm_checks import before_next_load, engine_on, scheduler_of, settle
from vllm_engine import write_model
from vllm_reuse import ask, forget, ingest, joined, random_tokens

ROUNDING = 1e-3
BLOCK_TOKENS = 16
POSITIONS = 4096
TURNS = 4
WITHOUT_REUSE = {"documents": []}
NO_SAVES = {"max_offload_tokens": 0}
WORK_MAX = 1.03
replicas = pytest.mark.parametrize("changes_replica", [False, True], ids=["one", "several"])


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"), layers=2)


@pytest.fixture(scope="module")
def model(folder):
    return AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)


@pytest.fixture(scope="module")
def store():
    with LocalNode("--dram-bytes", "512MiB") as node:
        yield node


@pytest.fixture(scope="module")
def meter(folder, store):
    sizes = {"block_size": BLOCK_TOKENS, "max_model_len": POSITIONS, "max_num_seqs": 64}
    sizes |= {"max_num_batched_tokens": 512, "max_logprobs": -1}
    with engine_on(store, folder, {"document_reuse": True}, **sizes) as engine:
        ingest(engine, [5], [[6, 7]])
        yield Meter(engine)


@pytest.fixture
def engine(meter):
    return meter.engine


@pytest.fixture
def salt(request):
    return request.node.name


@pytest.fixture
def documents(engine, salt):
    made = corpus(salt, 8)
    ingest(engine, INGEST_LEAD, made, salt=salt)
    return made


def exact_answer(model, tokens):
    with torch.inference_mode():
        return model(torch.tensor([tokens])).logits[0, -1].log_softmax(-1)


def reuse_of(output):
    return output.kv_transfer_params["reuse"]


def work_of(meter, prompts, salt, changes_replica):
    """As a share of the work without reuse. Also returns the outputs."""
    plain, _ = meter.converse(
        prompts, WITHOUT_REUSE, f"plain {salt}", changes_replica=changes_replica
    )
    computed, outputs = meter.converse(prompts, None, salt, changes_replica=changes_replica)
    return computed / plain, outputs


@replicas
@pytest.mark.parametrize("shape", shapes.WITH_NEW_DOCUMENTS)
def test_new_documents_halve_the_work(meter, salt, shape, changes_replica):
    documents = corpus(salt)
    for some in (documents[:12], documents[12:]):
        ingest(meter.engine, INGEST_LEAD, some, salt=salt)
    prompts = [shape(documents, turn) for turn in range(TURNS - 1)]
    work, outputs = work_of(meter, prompts, salt, changes_replica)
    assert all(reuse_of(each)["documents_found"] >= 4 for each in outputs)
    assert not any(reuse_of(each)["exact"] for each in outputs)
    assert work <= 0.5


@replicas
@pytest.mark.parametrize("shape", shapes.WITHOUT_NEW_DOCUMENTS)
def test_no_shape_computes_more(meter, documents, salt, shape, changes_replica):
    prompts = [shape(documents, turn) for turn in range(TURNS)]
    work, outputs = work_of(meter, prompts, salt, changes_replica)
    assert work <= WORK_MAX
    for reuse in map(reuse_of, outputs):
        assert reuse["documents_found"]
        assert reuse["tokens_loaded"] == 0
        assert reuse["exact"] == (shape is shapes.a_short_quotation)


@replicas
def test_a_follow_up_finds_the_blocks_of_the_answer(meter, documents, salt, changes_replica):
    forget(meter.engine)
    tokens = shapes.manual(documents, 0)
    _, (first,) = meter.send([tokens], None, salt, max_tokens=5 * BLOCK_TOKENS)
    assert reuse_of(first)["tokens_loaded"]
    if changes_replica:
        forget(meter.engine)
    tokens += first.outputs[0].token_ids
    _, (second,) = meter.send([[*tokens, *shapes.question(1)]], None, salt)
    assert second.num_cached_tokens == (len(tokens) - 1) // BLOCK_TOKENS * BLOCK_TOKENS
    assert not reuse_of(second)["exact"]


@pytest.mark.parametrize("shape", [shapes.other_questions, lambda made, _: shapes.manual(made, 0)])
def test_a_burst_assembles_shared_documents_once(meter, documents, salt, shape):
    prompts = [shape(documents, turn) for turn in range(12)]
    plain, _ = meter.send(prompts, WITHOUT_REUSE, f"plain {salt}")
    computed, outputs = meter.send(prompts, None, salt)
    assert sum(reuse_of(each)["tokens_loaded"] > 0 for each in outputs) == 1
    assert computed < plain


LONG = random_tokens("a long text", 2600)
FIRST, SECOND = shapes.question(0), shapes.question(1)
BURSTS = {
    "the second has no documents": lambda made: [LONG + made + FIRST, LONG + SECOND],
    "its document does not pay": lambda made: [LONG + made + FIRST, LONG + made[-200:] + SECOND],
    "the prefix is a tenth of it": lambda made: [LONG[:300] + made[:200] + FIRST, LONG + SECOND],
    "it has a longer history": lambda made: [made + LONG[:1200] + FIRST, made + LONG],
    "it has a long question": lambda made: [made + FIRST, made + LONG],
}


@pytest.mark.parametrize("is_reversed", [False, True])
@pytest.mark.parametrize("burst", BURSTS)
def test_a_burst_computes_a_shared_prefix_once(meter, documents, salt, burst, is_reversed):
    prompts = BURSTS[burst]([token for each in documents[:4] for token in each])
    prompts = prompts[::-1] if is_reversed else prompts
    plain, _ = meter.send(prompts, WITHOUT_REUSE, f"plain {salt}")
    computed, outputs = meter.send(prompts, None, salt)
    assert is_reversed or reuse_of(outputs[0])["tokens_loaded"]
    assert computed <= WORK_MAX * plain


def test_a_few_approximate_blocks_leave_a_long_prompt_exact(meter, documents, salt):
    first = shapes.manual(documents, 0)
    meter.send([first], None, salt)
    for rest, is_exact in (LONG[:100], False), (LONG, True):
        tokens = first[:96] + rest[::-1]
        reply = ask(meter.engine, tokens, NO_SAVES, keep_cache=True, salt=salt)
        assert reply.reuse["exact"] == is_exact


def test_labels_between_documents_are_computed_once(meter, documents, salt):
    tokens, _ = joined(SYSTEM, documents[:4], FIRST, gap=random_tokens("label", 30))
    meter.send([[*SYSTEM, 5]], None, salt)
    computed, _ = meter.send([tokens], None, salt)
    assert computed < 0.5 * (len(tokens) - len(SYSTEM))


def test_an_exact_prefix_hit_comes_before_documents(meter, model, documents, salt):
    tokens = shapes.manual(documents, 0)
    meter.send([tokens], WITHOUT_REUSE, salt)
    for keep_cache in (True, False):
        reply = ask(meter.engine, tokens, keep_cache=keep_cache, salt=salt)
        assert reply.cached == (len(tokens) - 1) // BLOCK_TOKENS * BLOCK_TOKENS
        assert (reply.reuse["exact"], reply.reuse["tokens_loaded"]) == (True, 0)
        assert reply.differs_from(exact_answer(model, tokens)) < ROUNDING


@pytest.mark.parametrize("prefix_is_stored", [False, True])
def test_found_documents_equal_the_reference(engine, model, salt, prefix_is_stored):
    lead = random_tokens("lead", 5 * BLOCK_TOKENS + 3)
    documents = [random_tokens((salt, i), length) for i, length in enumerate((70, 39, 600, 51))]
    ingest(engine, lead, documents[::-1], salt=salt)
    if prefix_is_stored:
        ask(engine, [*lead, 5], salt=salt)
    tokens, ranges = joined(lead, documents, shapes.question(0), gap=(shapes.BLANK_LINE,))
    hits = engine_hits(engine)
    reply = ask(engine, tokens, salt=salt)
    expected, repaired = repair_reference.next_token(model, tokens, ranges, "query")
    assert reply.differs_from(expected) < ROUNDING
    assert reply.differs_from(exact_answer(model, tokens)) > 100 * ROUNDING
    assert (reply.reuse["tokens_loaded"], reply.reuse["tokens_repaired"]) == (760, len(repaired))
    loaded = 760 - len(repaired) + 5 * BLOCK_TOKENS * prefix_is_stored
    assert reply.cached == engine_hits(engine) - hits == loaded


def engine_hits(engine):
    metrics = engine.llm.get_metrics()
    return sum(each.value for each in metrics if each.name == "vllm:external_prefix_cache_hits")


def test_a_passage_from_the_middle_of_a_document_is_found(engine, model, salt):
    """The KV of the first layer depends on no other token. With a repair of all tokens but one, a
    token at a wrong place would still show."""
    document = random_tokens(salt, 900)
    ingest(engine, INGEST_LEAD, [document], salt=salt)
    passages = [document[501:777], document[45:150]]
    tokens, ranges = joined(SYSTEM, passages, [5, 6], gap=(shapes.BLANK_LINE,))
    reply = ask(engine, tokens, {"repair": "none"}, salt=salt)
    assert (reply.reuse["documents_found"], reply.reuse["tokens_loaded"]) == (2, 276 + 105)
    with torch.inference_mode():
        stored = repair_reference.Context(model, [*INGEST_LEAD, *document], [(0, 930)]).full
        context = repair_reference.Context(model, tokens[: ranges[-1][1]], ranges)
        context.behind_lead = context.full.clone()
        for (begin, end), offset in zip(ranges, (501, 45), strict=True):
            context.behind_lead[:, :, begin:end] = stored[:, :, 30 + offset :][:, :, : end - begin]
    assert reply.differs_from(context.answer(tokens[ranges[-1][1] :], "none")[0]) < ROUNDING


def test_a_prompt_of_the_full_length_loads_in_several_turns(engine, model, salt):
    """Each document is padded to two chunks, and vLLM has no further block for the request."""
    documents = [random_tokens((salt, i), 40) for i in range(99)]
    ingest(engine, [5], documents, salt=salt)
    tokens, ranges = joined([5], documents[::-1], [5, 6], gap=(shapes.BLANK_LINE,))
    assert len(tokens) > POSITIONS - 2 * 32
    reply = ask(engine, tokens, {"repair": "none"}, salt=salt)
    assert (reply.reuse["documents_found"], reply.reuse["tokens_loaded"]) == (99, 99 * 40)
    expected, _ = repair_reference.next_token(model, tokens, ranges, "none")
    assert reply.differs_from(expected) < ROUNDING


def test_requests_without_reuse_stay_exact_beside_others(meter, model, documents, salt):
    tokens = shapes.manual(documents, 0)
    unknown = shapes.manual(corpus("not ingested"), 0)
    _, outputs = meter.send([tokens, unknown, shapes.follow_ups(documents, 1)], None, salt)
    assert [reuse_of(each)["exact"] for each in outputs] == [False, True, False]
    for keep_cache in (True, False):
        for prompt, params in ((tokens, WITHOUT_REUSE), (unknown, None)):
            reply = ask(meter.engine, prompt, params, keep_cache=keep_cache, salt=salt)
            assert reply.differs_from(exact_answer(model, prompt)) < ROUNDING


def test_another_salt_finds_nothing(engine, model, documents):
    tokens = shapes.manual(documents, 0)
    for other in (None, "another user"):
        reply = ask(engine, tokens, salt=other)
        assert (reply.reuse["documents_found"], reply.reuse["exact"]) == (0, True)
        assert reply.differs_from(exact_answer(model, tokens)) < ROUNDING


@pytest.mark.parametrize("is_first", [True, False])
def test_a_lasting_ingest_serves_beside_that_of_a_session(engine, model, store, salt, is_first):
    """The session's documents have attended to its private lead, and end with its purge."""
    documents = corpus(salt, 4)
    ingests = [(SYSTEM, {}), (random_tokens("private", 200), {"terrace": {"session": salt}})]
    for lead, params in ingests if is_first else ingests[::-1]:
        ingest(engine, lead, documents, salt=salt, **params)
    tokens, ranges = joined(SYSTEM, documents[::-1], FIRST, gap=(shapes.BLANK_LINE,))
    expected, _ = repair_reference.next_token(model, tokens, ranges, "none")
    params = {"repair": "none", "repair_anew": True}
    assert ask(engine, tokens, params, salt=salt).differs_from(expected) < ROUNDING
    purge = [programs.path_of("terrace"), "--node", store.endpoint, "purge", "--session", salt]
    subprocess.run([*purge, "--yes"], check=True)
    assert ask(engine, tokens, params, salt=salt).differs_from(expected) < ROUNDING


def test_a_new_ingest_replaces_the_anchors_of_a_lost_document(engine, store, salt):
    documents = corpus(salt, 4)
    ingest(engine, INGEST_LEAD, documents, salt=salt)
    searcher = scheduler_of(engine).connector._scheduler.documents._searcher
    ((theirs, _),) = searcher.finders[0]._shards
    root = terrace.DocumentId.root(INGEST_LEAD, repr((b"", salt)).encode())
    with terrace.Client(store.endpoint) as client:
        namespace = client.documents(theirs.name, theirs.fingerprint)
        for document in documents:
            namespace.erase(namespace.keys(root.then(document))).wait().check()
    assert ask(engine, shapes.manual(documents, 0), salt=salt).reuse["documents_found"] == 0
    ingest(engine, [5, 6], documents, salt=salt, terrace={"ttl": 600})
    assert ask(engine, shapes.numbered(documents, 0), salt=salt).reuse["tokens_loaded"] == 4 * 198


def is_back(engine):
    tokens, ranges = joined([5], [[6, 7]], [])
    return not ask(engine, tokens, {"documents": ranges, "ingest": "memory"}).reuse["error"]


@pytest.mark.parametrize("prefix_is_stored", [False, True])
def test_a_node_that_dies_before_the_load_costs_no_work(  # noqa: PLR0917
    meter, model, store, documents, salt, prefix_is_stored
):
    if prefix_is_stored:
        meter.send([[*SYSTEM, 5]], None, salt)
    tokens = shapes.manual(documents, 0)
    forget(meter.engine)
    before_next_load(meter.engine, store.kill)
    computed = meter.tokens
    reply = ask(meter.engine, tokens, salt=salt)
    computed = meter.tokens - computed
    settle(meter.engine)
    store.start()
    until(lambda: is_back(meter.engine), "the node is back")
    assert (reply.reuse["documents_found"], reply.reuse["exact"], reply.cached) == (4, True, 0)
    assert reply.differs_from(exact_answer(model, tokens)) < ROUNDING
    assert computed == len(tokens)


def test_a_frozen_node_delays_only_the_first_request(meter, store, documents, salt):
    side = scheduler_of(meter.engine).connector._scheduler
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(vars(side._options.common), "find_deadline", 0.2)
        store.freeze()
        replies = [
            ask(meter.engine, shapes.manual(documents, i), NO_SAVES, salt=salt) for i in (0, 1)
        ]
        store.thaw()
    until(lambda: is_back(meter.engine), "the node is back")
    until(lambda: ask(meter.engine, SYSTEM) and not side._service.is_silent, "lookups go on")
    for reply in replies:  # their searches still had the long deadline
        assert (reply.reuse["error"], reply.reuse["exact"]) == ("the node does not answer", True)


def test_a_dead_or_empty_node_costs_no_work(meter, store, documents, salt):
    """A conversation that has reused documents goes on from vLLM's own cache."""
    forget(meter.engine)
    meter.send([shapes.follow_ups(documents, 0)], None, salt)
    store.kill()
    computed, _ = meter.send([shapes.follow_ups(documents, 1)], None, salt)
    assert computed < len(shapes.exchanges(0, 1)) + BLOCK_TOKENS
    for turn in (1, 2):
        forget(meter.engine)
        tokens = shapes.question_first(documents, turn)
        computed, (output,) = meter.send([tokens], None, salt)
        assert (computed, output.num_cached_tokens) == (len(tokens), 0)
        assert reuse_of(output)["exact"]
        assert bool(reuse_of(output)["error"]) == (turn == 1)
        if turn == 1:
            store.start()
            until(lambda: is_back(meter.engine), "the node is back")
