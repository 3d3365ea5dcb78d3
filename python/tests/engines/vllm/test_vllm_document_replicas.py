"""Three engines with document_reuse take the turns of each user in turn. The oracle is the work of
the same requests without reuse."""

import itertools

import document_shapes as shapes
import pytest
from document_shapes import INGEST_LEAD, Meter, corpus
from matrix.processes import FORK, Child
from terrace.local_node import LocalNode
from vllm_checks import engine_on
from vllm_engine import import_engine, write_model
from vllm_reuse import ingest

REPLICAS = 3
TURNS = 7
SIZES = {
    "block_size": 16,
    "max_model_len": 8192,
    "max_num_batched_tokens": 1024,
    "kv_cache_memory_bytes": 96 << 20,
    "hf_overrides": {"max_position_embeddings": 8192},
}


def serve(folder, node, pipe):
    """Answers each (function, arguments) with function(meter, *arguments), until it gets None."""
    with engine_on(node, folder, {"document_reuse": True}, **SIZES) as engine:
        meter = Meter(engine)
        for function, arguments in iter(pipe.recv, None):
            pipe.send(function(meter, *arguments))


def ingest_on(meter, documents, salt):
    for first in range(0, len(documents), 12):
        ingest(meter.engine, INGEST_LEAD, documents[first : first + 12], salt=salt)


def answer_on(meter, tokens, params, salt):
    computed, (output,) = meter.send([tokens], params, salt)
    return computed, (output.kv_transfer_params or {}).get("reuse")


class Replica:
    def __init__(self, folder, node):
        self._pipe, theirs = FORK.Pipe()
        self._child = Child(serve, folder, node, theirs)
        theirs.close()

    def call(self, function, *arguments):
        self._pipe.send((function, arguments))
        try:
            return self._pipe.recv()
        except (EOFError, ConnectionError):
            return self._child.result()  # raises the child's error

    def close(self):
        try:
            self._pipe.send(None)
        finally:
            self._child.result()


@pytest.fixture(scope="module")
def replicas(tmp_path_factory):
    import_engine()
    folder = write_model(tmp_path_factory.mktemp("model"), layers=2)
    with LocalNode("--dram-bytes", "1GiB") as node:
        started = [Replica(folder, node) for _ in range(REPLICAS)]
        for replica in started:
            replica.call(ingest_on, [[6, 7]], None)  # waits for the probation
        yield started
        for replica in started:
            replica.close()


def converse(replicas, prompts, params, salt):
    """The computed tokens and the reports on reuse, without those of the first turn."""
    turns = zip(itertools.cycle(replicas), prompts)
    answers = [replica.call(answer_on, tokens, params, salt) for replica, tokens in turns][1:]
    return sum(computed for computed, _ in answers), [reuse for _, reuse in answers]


@pytest.mark.parametrize("shape", shapes.WITH_NEW_DOCUMENTS + shapes.WITHOUT_NEW_DOCUMENTS)
def test_all_replicas_reuse_what_one_has_ingested_or_assembled(replicas, shape):
    salt = shape.__name__
    documents = corpus(salt)
    replicas[-1].call(ingest_on, documents, salt)
    prompts = [shape(documents, turn) for turn in range(TURNS)]
    plain, _ = converse(replicas, prompts, {"documents": []}, f"plain {salt}")
    computed, reports = converse(replicas, prompts, None, salt)
    print(f"{salt}: {computed} of {plain} tokens, {computed / plain:.2f}")
    if shape in shapes.WITH_NEW_DOCUMENTS:
        assert all(each["documents_found"] >= shapes.DOCUMENTS_IN_A_PROMPT for each in reports)
        assert computed <= 0.5 * plain
    else:
        assert all(each["documents_found"] and not each["tokens_loaded"] for each in reports)
        assert computed <= 1.03 * plain
