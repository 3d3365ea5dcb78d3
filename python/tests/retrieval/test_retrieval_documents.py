"""Search and load in one call, on real nodes and their index services. The oracles are numpy's
exhaustive search, and the tiers from which a load gets its bytes."""

import contextlib
import time

import manual_examples
import numpy as np
import pytest
import terrace
from retrieval_rig import embed, model_of, store_document, tiers_of
from several_nodes import each_key, keys_on, options_for
from support.waiting import until
from terrace import Status
from terrace.local_node import LocalNode
from terrace.retrieval import DocumentIndex

MODEL = model_of()
SHARDS = (0, 1)
TEXTS = [
    "Zenith has its headquarters in Oslo.", "Anna plays the cello in an orchestra.",
    "The glacier retreats ten meters a year.", "Bread needs flour, water, salt and yeast.",
    "The night train leaves at eleven.", "Saturn has more than a hundred moons.",
    "The warranty ends after two years.", "Wolves hunt deer in packs.",
    "The striker scored twice in the final.", "Aspirin thins the blood.",
    "The central bank has raised its rate.", "Tulips bloom in April.",
]  # fmt: skip
PAGE = "docs/semantic/retrieval.md"


def vectors_of(count):
    return np.random.default_rng(count).normal(size=(count, 16)).astype(np.float32)


def search(index, vector, count=5):
    """A busy machine must not hide an answer."""
    return index.search(vector, count, deadline=30)


@pytest.fixture
def durable_nodes(tmp_path):
    with contextlib.ExitStack() as stack:
        sizes = ("--dram-bytes", "32MiB", "--nvme-bytes", "80MiB")
        nodes = [LocalNode("--data-directory", str(tmp_path / str(i)), *sizes) for i in range(3)]
        for node in nodes:
            stack.callback(node.kill)
        yield nodes


def test_a_search_brings_the_nearest_documents_to_dram_on_all_nodes(durable_nodes):
    vectors, (question,) = embed(TEXTS), embed(["Who is a musician?"])
    with terrace.Client(**options_for(durable_nodes)) as client:
        documents = client.documents("handbook", MODEL)
        for shard in SHARDS:
            ids = [
                store_document(documents, list(text.encode()), shard=shard, durability="nvme")[0]
                for text in TEXTS
            ]
        index = DocumentIndex(client.index(), documents, "all", shards=SHARDS)
        index.add(ids, vectors, [text.encode() for text in TEXTS])
    for node in durable_nodes:
        node.restart()
    with terrace.Client(**options_for(durable_nodes)) as client:
        documents = client.documents("handbook", MODEL)
        keys = [b"".join(documents.keys(id_, shard) for shard in SHARDS) for id_ in ids]
        assert set(tiers_of(documents, b"".join(keys))) == {"nvme"}
        index = DocumentIndex(client.index(), documents, "all", shards=SHARDS)
        found, nearest = search(index, question, 8).documents, (-vectors @ question).argsort()
        assert found[0].data.decode() == TEXTS[1]
        assert [(each.id, each.keys) for each in found] == [(ids[i], keys[i]) for i in nearest[:8]]
        assert all(each.stored for each in found)
        wanted = b"".join(each.keys for each in found)
        until(lambda: set(tiers_of(documents, wanted)) == {"dram"}, "the KV is in DRAM")
        assert set(tiers_of(documents, b"".join(keys[i] for i in nearest[8:]))) == {"nvme"}
        held = [keys_on(node, documents) & set(each_key(wanted)) for node in durable_nodes]
        assert sum(map(bool, held)) > 1


def test_a_document_without_all_its_kv_is_reported(client):
    documents, vectors = client.documents("retrieval-gaps", MODEL), vectors_of(3)
    lengths = (16_500, 70, 71)  # the first has more chunks than one prefetch takes
    for shard in SHARDS:
        ids = [store_document(documents, [7] * length, shard=shard)[0] for length in lengths]
    index = DocumentIndex(client.index(), documents, "all", shards=SHARDS)
    for _ in range(2):
        index.add(ids, vectors)
    documents.erase(documents.keys(ids[1], 1)[-32:]).wait().check()
    for shard in SHARDS:
        documents.erase(documents.keys(ids[2], shard)).wait().check()
    result = search(index, vectors[0])
    statuses = {each.id: each.status for each in result.documents}
    assert statuses == {ids[0]: Status.OK, ids[1]: Status.NOT_FOUND, ids[2]: Status.NOT_FOUND}
    codes = [code for prefetch in result.prefetches for code in prefetch.wait().codes]
    assert codes.count(Status.OK) == 2 * 516 + 5
    assert index.remove(ids[:2]) == 2
    assert [each.id for each in search(index, vectors[0]).documents] == ids[2:]
    assert not search(DocumentIndex(client.index(), documents, "other"), vectors[0]).documents


def test_searches_leave_no_operations_behind_and_take_none_of_the_caller(node):
    with terrace.Client(node.endpoint, operations_max=64) as client:
        documents, vectors = client.documents("retrieval-many", MODEL), vectors_of(4)
        index = DocumentIndex(client.index(), documents, "all")
        index.add([store_document(documents, [i] * 5)[0] for i in range(4)], vectors)
        own = documents.lookup(bytes(32))
        for _ in range(100):
            result = search(index, vectors[0])
            assert len(result.prefetches) == sum(each.stored for each in result.documents) == 4
        assert own in client.poll()


@pytest.mark.parametrize("fault", ["freeze", "kill"])
@pytest.mark.timed
def test_a_node_or_an_index_service_that_is_down_is_a_miss(node, own_node, fault):
    vectors = vectors_of(2)
    with terrace.Client(own_node.endpoint) as failing, terrace.Client(node.endpoint) as healthy:
        indexes = []
        for vectors_at, kv_at in ((healthy, failing), (failing, healthy)):
            documents = kv_at.documents(f"retrieval-{fault}", MODEL)
            indexes.append(DocumentIndex(vectors_at.index(), documents, "all"))
            indexes[-1].add([store_document(documents, [i] * 5)[0] for i in range(2)], vectors)
            assert [each.stored for each in search(indexes[-1], vectors[0]).documents] == [True] * 2
        getattr(own_node, fault)()
        began = time.monotonic()
        without_kv, without_index = (index.search(vectors[0], deadline=0.5) for index in indexes)
        assert time.monotonic() - began < 5  # a prefetch has 10 s, and no search waits for it
        assert [each.stored for each in without_kv.documents] == [False] * 2
        assert not without_index.documents
        assert without_index.error


def test_wrong_arguments_get_a_message(client):
    documents, root = client.documents("retrieval-wrong", MODEL), terrace.DocumentId.root([1])
    index = DocumentIndex(client.index(), documents, "all")
    index.add([root.then([2])], vectors_of(1))
    for call, message in (
        (lambda: DocumentIndex(client.index(), documents, "all", shards=()), "at least one rank"),
        (lambda: index.add([root], vectors_of(1)), "no tokens"),
        (lambda: index.add([root.then([2])], vectors_of(2)), "1 documents, 2 vectors"),
        (lambda: index.search([1.0] * 16, deadline=0), "deadline is 0"),
    ):
        with pytest.raises(ValueError, match=message):
            call()
    for vector, count in (([1.0] * 15, 1), ([np.nan] * 16, 1), ([], 1), ([1.0] * 16, 257)):
        with pytest.raises(terrace.Error) as refusal:
            search(index, vector, count)
        assert refusal.value.status in (Status.INVALID_ARGUMENT, Status.FAILED_PRECONDITION)


def test_the_program_on_knowledge_in_the_manual(node, capsys):
    programs = manual_examples.programs(PAGE)
    (program,) = (each for each in programs if "KnowledgeStore" in each)
    exec(programs[0] + program.replace("127.0.0.1:7410", node.endpoint), {})
    assert capsys.readouterr().out == "Oslo\n"
