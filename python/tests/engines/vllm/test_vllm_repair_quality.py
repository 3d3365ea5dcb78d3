"""Each repair method on a trained model, against the results of repair_reference.py. Accuracy would
hardly show a forgotten rotation or a wrong choice of tokens; the log-probability does."""

import json
import os
import statistics

import pytest
import repair_reference
from support.waiting import until
from terrace.evaluation.rag_questions import layout, world
from terrace.local_node import LocalNode
from transformers import AutoTokenizer
from vllm_checks import engine_on, scheduler_of
from vllm_reuse import ask, forget, ingest, joined

DIFFERENCE_MAX = 0.2
ROWS = json.loads(repair_reference.RESULTS.read_text())
# Each takes 40 s. test_vllm_documents.py has them all on a random model.
METHODS = repair_reference.METHODS if os.environ.get("TERRACE_LONG_RUN") else ("none", "query")


@pytest.fixture(scope="module")
def engine():
    model = repair_reference.MODEL
    options = {"auxiliary_model": model, "document_variants": 1}
    sizes = {"max_num_seqs": 64, "kv_cache_memory_bytes": 256 << 20}
    with LocalNode("--dram-bytes", "1GiB") as node, engine_on(node, model, options, **sizes) as one:
        yield one


@pytest.fixture(scope="module")
def prompts():
    tokenizer = AutoTokenizer.from_pretrained(repair_reference.MODEL)
    worlds = [(world(row["seed"]), row["question"]) for row in ROWS]
    return [layout(tokenizer, made.documents, made.questions[number]) for made, number in worlds]


def store(engine, tokens, ranges, method, salt):
    lead, documents = tokens[: ranges[0][0]], [tokens[begin:end] for begin, end in ranges]
    if method != "cachecraft":
        ingest(engine, [] if method == "kvlink" else lead, documents, salt=salt)
        return
    tokens, ranges = joined(lead, documents[::-1], [], gap=tokens[ranges[0][1] : ranges[1][0]])
    ask(engine, [*tokens, 5], {"documents": ranges, "repair": method}, salt=salt, only=[])
    forget(engine)
    until(lambda: scheduler_of(engine).connector._scheduler._tasks._in_flight == 0, "notes")


@pytest.mark.parametrize("method", METHODS)
def test_a_method_agrees_with_its_reference(engine, prompts, method):
    # These must not find the exact KV that others store, or store it for them.
    salt, differences = method if method in ("mpic", "kvlink", "cachecraft") else None, []
    # MPIC's 32 tokens would repair these short documents whole. With 16 its reference is EPIC's.
    reference, amount = ("epic", {"amount": 16}) if method == "mpic" else (method, {})
    if method == "query":
        amount = {"amount": repair_reference.RESULTS_QUERY_PERCENT}
    values = [row["log_probability"] for row in ROWS]
    assert statistics.fmean(abs(each[reference] - each["full"]) for each in values) > DIFFERENCE_MAX
    for row, (tokens, ranges) in zip(ROWS, prompts, strict=True):
        first = row["question"] == 0  # the others may find its blocks in vLLM's cache
        if first:
            forget(engine)
            store(engine, tokens, ranges, method, salt)
        params = {"documents": ranges, "repair": method, "repair_anew": True, **amount}
        reply = ask(engine, tokens, params, keep_cache=True, salt=salt, only=[row["token"]])
        if first:
            assert reply.reuse["tokens_loaded"] == sum(end - begin for begin, end in ranges)
            assert reply.reuse["tokens_repaired"] == row["repaired"][reference]
        got = float(reply.log_probabilities[row["token"]])
        differences.append(abs(got - row["log_probability"][reference]))
    print(f"{method}: mean difference {statistics.fmean(differences):.4f}")
    assert statistics.fmean(differences) <= DIFFERENCE_MAX
