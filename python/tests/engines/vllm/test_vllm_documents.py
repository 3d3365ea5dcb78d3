"""Documents at any position, in a real vLLM over a real node. The oracle is repair_reference.py on
the same random model, in float32. Every test asserts what was loaded."""

import json

import pytest
import repair_reference
import terrace
import torch
from retrieval_rig import tiers_of
from support.waiting import until
from terrace.local_node import LocalNode
from terrace.rag import aligned_request, metis
from terrace.retrieval import ChunkEmbeddings, DocumentIndex, StoredDocuments
from transformers import AutoModelForCausalLM
from vllm_checks import engine_on, scheduler_of, settle, worker_side
from vllm_models import write_model_with_tokenizer
from vllm_reuse import ask, forget, ingest, joined, random_tokens, sampling

ROUNDING = 1e-3
LEAD, QUESTION = random_tokens("lead", 45), random_tokens("question", 12)
LENGTHS = (70, 33, 96, 51)
ALL = sum(LENGTHS)
STEP_TOKENS = 128


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    dated = "w310 w311 w{{ strftime_now('%-d') }} "
    return write_model_with_tokenizer(tmp_path_factory.mktemp("model"), chat_lead=dated)


@pytest.fixture(scope="module")
def oracle(folder):
    model = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    return lambda tokens, ranges, method: repair_reference.next_token(model, tokens, ranges, method)


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    data = ("--data-directory", str(tmp_path_factory.mktemp("data")), "--nvme-bytes", "256MiB")
    with LocalNode("--dram-bytes", "256MiB", *data) as node:
        yield node


@pytest.fixture(scope="module")
def engine(folder, store):
    options = {
        "auxiliary_model": folder, "document_variants": 1, "document_mib": 1,
        "document_separator": "w300 w301",
    }  # fmt: skip
    with engine_on(
        store, folder, options,
        skip_tokenizer_init=False, max_logprobs=-1, max_num_batched_tokens=STEP_TOKENS,
    ) as engine:  # fmt: skip
        ingest(engine, [5], [[6, 7]])  # sets up the side passes
        yield engine


@pytest.fixture
def documents(request):
    """No other test has stored them."""
    return [random_tokens((request.node.name, i), length) for i, length in enumerate(LENGTHS)]


def reuse(engine, documents, keep_cache=False, **params):
    tokens, ranges = joined(LEAD, documents, QUESTION)
    reply = ask(engine, tokens, {"documents": ranges, **params}, keep_cache=keep_cache)
    return reply, tokens, ranges


@pytest.mark.parametrize("method", repair_reference.METHODS)
def test_each_method_equals_its_reference(engine, oracle, documents, method):
    if method == "cachecraft":
        reuse(engine, documents[::-1], repair=method)
        forget(engine)
        until(lambda: scheduler_of(engine).connector._scheduler._tasks._in_flight == 0, "notes")
    else:
        ingest(engine, [] if method == "kvlink" else LEAD, documents[::-1])
    reply, tokens, ranges = reuse(engine, documents, repair=method)
    expected, repaired = oracle(tokens, ranges, method)
    assert (reply.reuse["tokens_loaded"], reply.reuse["tokens_repaired"]) == (ALL, len(repaired))
    assert reply.differs_from(expected) < ROUNDING
    assert reply.differs_from(oracle(tokens, ranges, "full")[0]) > 100 * ROUNDING
    assert not reply.reuse["exact"]


def test_aligned_documents_differ_between_requests_only_in_their_first_block(
    engine, oracle, documents, monkeypatch
):
    source, tables = scheduler_of(engine).connector._scheduler.documents, []
    work = source.work
    monkeypatch.setattr(source, "work", lambda *given: tables.append(given[1]) or work(*given))

    def values_of(order, loaded):
        """By document: V in the engine's blocks, [block, layer, token, head, channel]."""
        request = aligned_request(
            LEAD, [documents[i] for i in order], QUESTION, block_tokens=32, pad_token=0
        )
        tokens, params = request["prompt"], request["extra_body"]["kv_transfer_params"]
        ranges = params["documents"]
        if loaded:  # exact variants get this order, and must not be used
            exact = ask(engine, tokens, {"documents": ranges, "repair": "cachecraft"})
            assert exact.reuse["exact"]
        reply = ask(engine, tokens, params)
        expected, repaired = oracle(tokens, ranges, "mpic")  # the first 32 tokens
        assert repaired == [at for begin, _ in ranges[1:] for at in range(begin, begin + 32)]
        assert (reply.reuse["tokens_loaded"], reply.reuse["tokens_repaired"]) == (loaded, 3 * 32)
        assert reply.differs_from(expected) < ROUNDING
        assert reply.differs_from(oracle(tokens, ranges, "full")[0]) > 100 * ROUNDING
        writers = worker_side()._extra_passes._documents.placer._writers
        return {
            i: torch.stack([w.v_cache[tables[-1][begin // 32 : end // 32]] for w in writers], 1)
            for i, (begin, end) in zip(order, ranges, strict=True)
        }

    first, second = values_of((0, 1, 2, 3), 0), values_of((3, 2, 0, 1), 96 + 64 + 96 + 64)
    for i, blocks in enumerate((3, 2, 3, 2)):
        same = [torch.equal(*pair) for pair in zip(first[i], second[i], strict=True)]
        assert same == [False] + [True] * (blocks - 1)


def test_ingests_of_one_document_at_once_compute_it_once(engine, documents):
    prompts = [joined(LEAD, some, []) for some in (documents[:2], documents[1:], documents[:2])]
    outputs = engine.llm.generate(
        [{"prompt_token_ids": tokens} for tokens, _ in prompts],
        [sampling({"documents": ranges, "ingest": "memory"}) for _, ranges in prompts],
        use_tqdm=False,
    )
    said = [output.kv_transfer_params["reuse"] for output in outputs]
    assert [(each["tokens_computed"], each["error"]) for each in said] == [
        (70 + 33, ""),
        (96 + 51, ""),
        (0, ""),
    ]


def test_metis_takes_more_documents_when_a_node_has_them(engine, store, documents):
    tokens, ranges = joined(LEAD, documents, [])
    how = sampling({"documents": ranges, "ingest": "memory"})
    (output,) = engine.llm.generate([{"prompt_token_ids": tokens}], how, use_tqdm=False)
    with terrace.Client(store.endpoint) as client:
        stored = StoredDocuments.of(client, output.kv_transfer_params)
        namespace, profile = stored.namespace, metis.Profile(pieces=2, joint=True)

        def choice():
            candidates = metis.estimate_documents(namespace, stored.ids, deadline=30)
            return candidates, metis.choose(profile, candidates, 1000, 60, seconds_max=1.3)

        with pytest.raises(ValueError, match="report_compute"):
            choice()
        client.report_compute(100, 1.0)
        assert choice()[1] == metis.Configuration("stuff", 4, 60 + ALL)
        for id_ in stored.ids[2:]:
            namespace.erase(namespace.keys(id_)).wait().check()
        candidates, chosen = choice()
        seconds = [each.seconds for each in candidates]
        assert seconds == pytest.approx([0, 0, 0.96, 0.64], abs=0.05)  # whole chunks of 32
        assert chosen == metis.Configuration("stuff", 3, 60 + ALL - 51)


@pytest.mark.parametrize(("stored", "lead_is_cached"), [(4, False), (2, False), (4, True)])
def test_a_whole_repair_is_exact(engine, oracle, documents, stored, lead_is_cached):
    ingest(engine, LEAD, documents[-stored:])
    ask(engine, [*LEAD, 5])
    reply, tokens, ranges = reuse(engine, documents, lead_is_cached, amount=100)
    assert reply.reuse["tokens_loaded"] == sum(LENGTHS[-stored:])
    assert reply.reuse["exact"]
    assert reply.differs_from(oracle(tokens, ranges, "full")[0]) < ROUNDING


def test_scattered_rows_over_exact_kv_are_exact(engine, oracle, documents):
    """With all rows repaired they are one run, which would hide a wrong mask."""
    (document,) = documents = documents[2:3]
    ingest(engine, LEAD, documents)
    source = scheduler_of(engine).connector._scheduler.documents
    work = source.work

    def as_if_moved(*arguments):
        made = work(*arguments)
        made.fill.sources[0].in_path = made.fill.sources[0].in_moved_path
        return made

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(source, "work", as_if_moved)
        reply, tokens, ranges = reuse(engine, documents)
    assert (reply.reuse["tokens_loaded"], reply.reuse["tokens_repaired"]) == (len(document), 27)
    assert reply.differs_from(oracle(tokens, ranges, "full")[0]) < ROUNDING


def test_a_moved_k_equals_a_fresh_one(engine):
    ask(engine, [5])
    placer = worker_side()._extra_passes._documents.placer
    assert placer.fused
    side, seen = placer._side, []
    tokens, rows = torch.tensor(random_tokens(1, 64)), torch.arange(64)
    with side.guarded():
        side.run(tokens[32:], torch.tensor([1]), rows[:32], seen.append)
        side.run(tokens, torch.tensor([2, 3]), rows)
        slots = side.slots(torch.tensor([0, 4]), rows[32:])
        placer.place(0, [seen[0].plain_k, seen[0].v.contiguous()], rows[32:], slots)
    fresh, moved = side.cache(0)[3], side.cache(0)[4]  # layer 0 depends on no earlier token
    assert (moved - fresh).abs().max() <= 1e-6
    assert not torch.allclose(side.cache(0)[1], fresh, atol=0.1)


def test_an_exact_request_never_gets_approximate_kv(engine, oracle, documents):
    ingest(engine, LEAD, documents)
    moved, tokens, ranges = reuse(engine, documents, repair="none")
    assert moved.reuse["tokens_loaded"] == ALL
    again, _, _ = reuse(engine, documents, keep_cache=True, repair="none")
    assert again.cached > ranges[-1][0]
    assert again.differs_from(moved.log_probabilities) < ROUNDING
    full = oracle(tokens, ranges, "full")[0]
    assert moved.differs_from(full) > 100 * ROUNDING
    for keep_cache in (True, False):  # from vLLM's cache, then from the node
        assert ask(engine, tokens, keep_cache=keep_cache).differs_from(full) < ROUNDING


def test_the_first_block_of_a_short_prompt_is_not_exact_either(engine, documents):
    documents = [each[:10] for each in documents[:2]]
    ingest(engine, [5], documents)
    tokens, ranges = joined([5], documents, [6])
    how = sampling({"documents": ranges, "repair": "none"}, max_tokens=20)
    (output,) = engine.llm.generate([{"prompt_token_ids": tokens}], how, use_tqdm=False)
    assert output.kv_transfer_params["reuse"]["tokens_loaded"] == 20
    assert ask(engine, [*tokens, *output.outputs[0].token_ids], keep_cache=True).cached == 0


@pytest.mark.parametrize("method", ["query", "cacheblend", "cacheclip", "epic"])
@pytest.mark.parametrize("keep_cache", [True, False])
def test_a_repeated_request_hits_its_own_blocks(engine, documents, method, keep_cache):
    ingest(engine, LEAD, documents)
    tokens, ranges = joined(LEAD, documents, 3 * QUESTION)
    assert len(tokens) // 32 * 32 > ranges[-1][1]
    params = {"documents": ranges, "repair": method}
    first = ask(engine, tokens, params)
    assert first.reuse["tokens_repaired"]
    settle(engine)
    again = ask(engine, tokens, params, keep_cache=keep_cache)
    assert again.differs_from(first.log_probabilities) < ROUNDING
    assert again.cached == len(tokens) // 32 * 32
    assert (again.reuse["tokens_loaded"], again.reuse["exact"]) == (0, False)


def test_documents_outlive_the_date_of_the_chat_template(engine, oracle, documents):
    ingest(engine, [310, 311, 30, *LEAD], documents)
    tokens, ranges = joined([310, 311, 31, *LEAD], documents, QUESTION)
    reply = ask(engine, tokens, {"documents": ranges, "amount": 100})
    assert (reply.reuse["tokens_loaded"], reply.reuse["tokens_repaired"]) == (ALL, ALL)
    assert reply.differs_from(oracle(tokens, ranges, "full")[0]) < ROUNDING


def test_another_question_gets_its_own_repair_if_it_asks(engine, oracle, documents):
    ingest(engine, LEAD, documents)
    reuse(engine, documents)
    tokens, ranges = joined(LEAD, documents, QUESTION[::-1])
    settle(engine)
    saved = engine.counters()["blocks_saved"]
    reply = ask(engine, tokens, {"documents": ranges, "repair_anew": True}, keep_cache=True)
    assert reply.differs_from(oracle(tokens, ranges, "query")[0]) < ROUNDING
    settle(engine)
    assert engine.counters()["blocks_saved"] == saved


def test_documents_that_no_one_has_ingested_are_a_prefix(engine, oracle, documents):
    saved = engine.counters()["documents_saved"]
    first, _, _ = reuse(engine, documents)
    assert (first.reuse["tokens_loaded"], first.reuse["tokens_computed"]) == (0, ALL)
    settle(engine)
    reply, tokens, ranges = reuse(engine, [*documents, documents[3][::-1]])
    assert (reply.cached, reply.reuse["exact"]) == (ranges[4][0] // 32 * 32, True)
    assert reply.differs_from(oracle(tokens, ranges, "full")[0]) < ROUNDING
    assert engine.counters()["documents_saved"] == saved


def test_another_system_prompt_finds_them_but_no_other_salt(engine, documents):
    documents = [*documents, [9, 10, 11]]  # too short for an anchor
    ingest(engine, LEAD, documents)
    for lead, salt, loaded in ((LEAD[1:], None, ALL + 3), (LEAD, "another user", 0)):
        tokens, ranges = joined(lead, documents, QUESTION)
        reply = ask(engine, tokens, {"documents": ranges}, salt=salt)
        assert reply.reuse["tokens_loaded"] == loaded


def test_documents_with_a_shared_prefix_are_only_for_requests_with_it(engine, documents):
    tokens, ranges = joined(LEAD, documents, [])
    params = {"documents": ranges, "shared_prefix": 5}
    assert not ask(engine, tokens, params | {"ingest": "memory"}).reuse["error"]
    assert reuse(engine, documents[::-1])[0].reuse["documents_found"] == 0
    assert reuse(engine, documents, shared_prefix=5)[0].reuse["tokens_loaded"] == ALL


def test_the_separator_of_the_options_finds_documents(engine, oracle, documents):
    ingest(engine, [*LEAD, 300, 301], documents[::-1])
    tokens, ranges = joined([*LEAD, 300, 301], documents, QUESTION, gap=(300, 301))
    reply = ask(engine, tokens)
    assert reply.reuse["tokens_loaded"] == ALL
    assert reply.differs_from(oracle(tokens, ranges, "query")[0]) < ROUNDING
    assert ask(engine, tokens, {"documents": []}).reuse is None


def restart(engine, store):
    """Only a load shows that both the scheduler and the worker have reconnected."""
    probe = random_tokens("probe", 40)
    ingest(engine, LEAD, [probe], "nvme")
    store.restart()

    def loads():
        reply, *_ = reuse(engine, [probe], max_offload_tokens=0)
        return reply.reuse["tokens_loaded"] == len(probe)

    until(loads, "the node is back")


def test_a_waiting_request_brings_its_documents_to_dram(engine, store, documents):
    ingest(engine, LEAD, documents, "nvme")
    store.restart()
    no_saves = {"max_offload_tokens": 0}
    until(
        lambda: reuse(engine, documents, **no_saves)[0].reuse["tokens_loaded"] == ALL, "it is back"
    )
    restart(engine, store)
    tokens, ranges = joined(LEAD, documents, QUESTION)
    name = "waits"
    engine.llm.llm_engine.add_request(
        name, {"prompt_token_ids": tokens}, sampling({"documents": ranges})
    )
    side = scheduler_of(engine).connector._scheduler
    ((known,), ((namespace, _),)) = (
        side._states.values(),
        side.documents._searcher.finders[0]._shards,
    )
    until(lambda: known.documents.search.done, "the search ends")
    sources = known.documents.search.sources
    assert all(source.on_disk for source in sources)
    keys = b"".join(namespace.keys(source.found) for source in sources)

    def in_dram():
        return all("dram" in each.tiers for each in namespace.lookup(keys).wait().infos)

    until(in_dram, "the documents are in DRAM, without a step of the engine")
    engine.llm.llm_engine.abort_request([name])


def test_a_search_brings_ingested_documents_to_dram(engine, store, documents):
    """The application knows the documents only from the response to their ingest."""
    tokens, ranges = joined(LEAD, documents, [])
    how = sampling({"documents": ranges, "ingest": "nvme"})
    response = {}

    def is_ingested():
        (output,) = engine.llm.generate([{"prompt_token_ids": tokens}], how, use_tqdm=False)
        response.update(json.loads(json.dumps(output.kv_transfer_params)))
        return not response["reuse"]["error"]

    until(is_ingested, "the worker has reconnected after the restarts of earlier tests")
    restart(engine, store)
    with terrace.Client(store.endpoint) as client:
        stored = StoredDocuments.of(client, response)
        index = DocumentIndex(client.index(), stored.namespace, "all", shards=stored.shards)
        index.add(stored.ids, torch.eye(4))
        found = index.search([0, 1, 0, 2], 2, deadline=30)
        assert [(each.id.tokens, each.stored) for each in found.documents] == [
            (51, True),
            (33, True),
        ]
        assert all(prefetch.wait().ok for prefetch in found.prefetches)
        tiers = [set(tiers_of(stored.namespace, stored.namespace.keys(id_))) for id_ in stored.ids]
        assert tiers == [{"nvme"}, {"dram"}] * 2
        assert reuse(engine, documents[::-2])[0].reuse["tokens_loaded"] == 51 + 33
        chunks = ChunkEmbeddings(stored.namespace, "first", 1)
        embedded = chunks.put(stored.ids[0], lambda chunks: [chunk[:1] for chunk in chunks])
        assert embedded.expand(range(5)) == documents[0]
        with pytest.raises(ValueError, match="needs the field ingest"):
            StoredDocuments.of(client, {"reuse": response["reuse"]})


@pytest.mark.parametrize(
    ("params", "message"),
    [
        ({"documents": [[50, 40]]}, "document 1 is [50, 40]"),
        ({"documents": [[10, 60], [50, 90]]}, "document 2 is [50, 90]; it must be one or more"),
        ({"documents": [[10, 10**18]]}, "before the last of the prompt's 311 tokens"),
        ({"documents": [[-1, 10]]}, "tokens from 0 on"),
        ({"documents": "all"}, "documents is 'all'; it must be a list"),
        ({"documents": [[1.5, None]]}, "a document is [1.5, None]"),
        ({"documents": [[i, i + 1] for i in range(300)]}, "300 documents; at most 256"),
        (
            {"documents": [[i, i + 1] for i in range(99)], "store": True},
            "more memory than document_mib, 1",
        ),
        ({"documents": [[10, 60]], "repair_anew": 1}, "repair_anew is 1; it must be true or false"),
        (
            {"documents": [[10, 60]], "repair": "magic"},
            "repair is 'magic'; it must be one of query",
        ),
        ({"documents": [[10, 60]], "repair": ["query"]}, "repair is ['query']"),
        ({"documents": [[10, 60]], "amount": float("nan")}, "amount is nan; it must be 0 to 100"),
        ({"documents": [[10, 60]], "amount": 0.15}, "amount is 0.15; it must be 0, or at least 1"),
        ({"documents": [[10, 60]], "repair": "epic", "amount": 0.5}, "counts percent or tokens"),
        ({"documents": [[32, 67]], "repair": "mepic-aligned"}, "must be whole blocks of 32 tokens"),
        ({"documents": [[35, 64]], "repair": "mepic-aligned"}, "aligned_request"),
        ({"documents": [[10, 60]], "shared_prefix": 11}, "shared_prefix is 11; it must be 0 to 10"),
        ({"documents": [[10, 60]], "ingest": True}, "one of memory, nvme, shared"),
        ({"separator": "w319"}, "no document stands between two separators"),
        ({"separator": " "}, "separator is ' '"),
    ],
)
def test_a_wrong_request_gets_a_message_and_an_exact_answer(
    engine, oracle, documents, params, message
):
    tokens, ranges = joined(LEAD, documents, QUESTION)
    reply = ask(engine, tokens, params)
    assert message in reply.reuse["error"]
    assert reply.differs_from(oracle(tokens, ranges, "full")[0]) < ROUNDING


def test_a_side_pass_that_raises_gives_an_exact_answer(engine, oracle, documents, monkeypatch):
    ingest(engine, LEAD, documents)
    monkeypatch.setattr(worker_side()._extra_passes._parts.side, "run", lambda *_: 1 / 0)
    engine.errors_expected += 1
    reply, tokens, ranges = reuse(engine, documents)
    assert "division by zero" in reply.reuse["error"]
    assert reply.differs_from(oracle(tokens, ranges, "full")[0]) < ROUNDING


def test_an_ingest_that_new_weights_end_does_not_claim_success(engine, documents, monkeypatch):
    jobs = worker_side()._extra_passes.jobs
    advance = jobs.advance
    monkeypatch.setattr(jobs, "advance", lambda ended, outdated: advance(ended, outdated=True))
    with pytest.raises(AssertionError, match="weights have changed"):
        ingest(engine, LEAD, documents)


def test_side_passes_keep_to_the_budget_beside_decoding(engine, oracle, documents, monkeypatch):
    """Three requests compete for it, and one of them is cancelled on its way."""
    ingest(engine, LEAD, documents)
    forget(engine)
    side, core, rows = worker_side()._extra_passes._parts.side, engine.llm.llm_engine, []
    run = side.run
    monkeypatch.setattr(side, "run", lambda *given: (rows.append(len(given[2])), run(*given)))
    core.add_request("decodes", {"prompt_token_ids": LEAD}, sampling(max_tokens=900))
    while not core.step():
        pass
    prompts = {str(i): joined(LEAD, documents[i:] + documents[:i], QUESTION) for i in range(3)}
    for name, (tokens, ranges) in prompts.items():
        how = sampling({"documents": ranges, "amount": 100}, logprobs=1)
        core.add_request(name, {"prompt_token_ids": tokens}, how)
    answers, busy_steps = {}, 0
    while len(answers) < 2:
        rows.clear()
        outputs = {output.request_id: output for output in core.step()}
        assert sum(rows) <= STEP_TOKENS
        assert not rows or outputs.pop("decodes")
        busy_steps += bool(rows)
        if rows and busy_steps == 1:
            core.abort_request(["0"])
        answers |= {name: each for name, each in outputs.items() if name != "decodes"}
    core.abort_request(["decodes"])
    assert busy_steps >= 4
    for name in ("1", "2"):
        assert answers[name].kv_transfer_params["reuse"]["tokens_loaded"] == ALL
        token = int(oracle(*prompts[name], "full")[0].argmax())
        assert list(answers[name].outputs[0].token_ids) == [token]
    forget(engine)
