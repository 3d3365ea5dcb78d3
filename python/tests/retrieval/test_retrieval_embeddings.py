"""Chunk embeddings on real nodes. The oracle is what the test has stored."""

import numpy as np
import pytest
import terrace
from retrieval_rig import FACTS, embed, fetched, model_of, store_document, tiers_of
from several_nodes import each_key, keys_on, options_for, running
from terrace import Status
from terrace.local_node import LocalNode
from terrace.retrieval import ChunkEmbeddings

MODEL = model_of()


def first_tokens(chunks):
    return [[chunk[0], len(chunk)] for chunk in chunks]


def test_the_real_model_chooses_the_chunk_to_expand(client):
    """A token is a byte, and a fact fills one chunk."""
    facts = FACTS[::47]
    text = "".join(
        f"The {what} of the {thing} in {place}.".ljust(48) for what, thing, place in facts
    )
    documents = client.documents("retrieval-facts", MODEL)
    id_, kv = store_document(documents, list(text.encode()))
    store = ChunkEmbeddings(documents, "MiniLM", 384, chunk_tokens=48)
    store.put(id_, lambda chunks: embed(bytes(chunk).decode() for chunk in chunks))
    assert fetched(client) == 4 * len(text)  # the tokens, and no KV
    document = store.get(id_)
    questions = embed(f"{place} has a {thing}. What is its {what}?" for what, thing, place in facts)
    for number, question in enumerate(questions):
        best, before = [(document.embeddings @ question).argmax()], fetched(client)
        at = slice(48 * number, 48 * number + 48)
        assert bytes(document.expand(best)).decode() == text[at]
        assert np.array_equal(document.expand_kv(best), kv[:, :, at])
        assert fetched(client) - before == kv[:, :, at].nbytes


@pytest.mark.parametrize(("length", "chunk_tokens"), [(1, 16), (75, 16), (75, 7), (16_500, 40)])
def test_expanded_kv_equals_the_stored(client, length, chunk_tokens):
    documents, tokens = (
        client.documents("retrieval-expanded", MODEL),
        list(range(chunk_tokens, chunk_tokens + length)),
    )
    kv = [store_document(documents, tokens, shard=shard) for shard in (0, 1)]
    store, id_ = ChunkEmbeddings(documents, "first", 2, chunk_tokens=chunk_tokens), kv[0][0]
    for _ in range(2):
        store.put(id_, first_tokens)
    document = store.get(id_)
    pieces = [range(at, min(length, at + chunk_tokens)) for at in range(0, length, chunk_tokens)]
    expected = np.float16([[tokens[piece[0]], len(piece)] for piece in pieces])
    assert np.array_equal(document.embeddings, expected)
    for chunks in ([], [len(pieces) - 1, 0, 0], range(len(pieces))):
        positions = [at for chunk in chunks for at in pieces[chunk]]
        assert document.expand(chunks) == [tokens[at] for at in positions]
        for shard in (0, 1):
            assert np.array_equal(
                document.expand_kv(chunks, shard=shard), kv[shard][1][:, :, positions]
            )


def test_embeddings_lie_on_the_node_of_their_document():
    with running(3) as nodes, terrace.Client(**options_for(nodes)) as engine:
        ids = [store_document(engine.documents("beside", MODEL), [i] * 70)[0] for i in range(12)]
        with terrace.Client(**options_for(nodes)) as writer:
            store = ChunkEmbeddings(writer.documents("beside", MODEL), "first", 2)
            for id_ in ids:
                store.put(id_, first_tokens)
        store = ChunkEmbeddings(engine.documents("beside", MODEL), "first", 2)
        held = [keys_on(node, store.namespace) for node in nodes]
        for node, embeddings in zip(nodes, held, strict=True):
            chunks = keys_on(node, store.documents)
            its = [id_ for id_ in ids if chunks >= set(each_key(store.documents.keys(id_)))]
            assert embeddings == set(map(store.key, its))
        assert sum(map(len, held)) == 12 > max(map(len, held))
        lost = max(held, key=len)
        nodes[held.index(lost)].kill()
        for number, id_ in enumerate(ids):
            if store.key(id_) in lost:
                with pytest.raises(terrace.Error) as miss:
                    store.get(id_)
                assert miss.value.status in (Status.NOT_FOUND, Status.UNAVAILABLE)
            else:
                assert store.get(id_).expand([4]) == [number] * 6


def test_a_client_that_cannot_ask_all_nodes_finds_embeddings_without_their_kv():
    with running(18) as nodes:
        with terrace.Client(**options_for(nodes)) as writer:
            store = ChunkEmbeddings(writer.documents("far", MODEL), "first", 2)
            ids = [store_document(store.documents, [i] * 70)[0] for i in range(8)]
            for id_ in ids:
                store.put(id_, first_tokens)
            store.documents.erase(b"".join(map(store.documents.keys, ids[:4]))).wait().check()
        with terrace.Client(**options_for(nodes)) as reader:
            store = ChunkEmbeddings(reader.documents("far", MODEL), "first", 2)
            assert [store.get(id_).expand([0])[0] for id_ in ids] == list(range(8))


def test_embeddings_and_tokens_outlive_the_kv():
    with (
        LocalNode("--dram-bytes", "32MiB", "--slab-bytes", "32MiB") as node,
        terrace.Client(node.endpoint) as client,
    ):
        documents = client.documents("evicted", model_of(8, 4, 64))  # 2 MiB for 256 tokens
        store, ids = ChunkEmbeddings(documents, "ones", 384), []
        for number in range(48):
            ids.append(store_document(documents, [number] * 256)[0])
            store.put(ids[-1], lambda chunks: np.ones((len(chunks), 384)))
        gone = [id_ for id_ in ids if not any(tiers_of(documents, documents.keys(id_)))]
        assert gone
        for number, id_ in enumerate(ids):
            assert store.get(id_).expand([3]) == [number] * 16
        with pytest.raises(terrace.Error) as miss:
            store.get(gone[0]).expand_kv([3])
        assert miss.value.status is Status.NOT_FOUND


def test_wrong_arguments_get_a_message(client):
    documents = client.documents("retrieval-wrong", MODEL)
    id_, _ = store_document(documents, list(range(40)))
    store = ChunkEmbeddings(documents, "first", 2)
    document = store.put(id_, first_tokens)
    for call, message in (
        (lambda: ChunkEmbeddings(documents, "first", 2, chunk_tokens=0), "1 to 65,536"),
        (lambda: store.put(id_, lambda _: [[1, 2]]), "3 vectors of 2 values"),
        (lambda: store.put(id_, lambda _: [[1, np.nan]] * 3), "NaN"),
        (lambda: store.put(id_, lambda _: [[1, 1e6]] * 3), "65,504"),
        (lambda: store.get(terrace.DocumentId.root([1])), "no tokens"),
        (lambda: document.expand([3]), "has 3 chunks"),
        (lambda: document.expand_kv([-1]), "has 3 chunks"),
    ):
        with pytest.raises(ValueError, match=message):
            call()
    for call in (
        lambda: store.put(id_.then([1]), first_tokens),
        lambda: ChunkEmbeddings(documents, "another", 2).get(id_),
    ):
        with pytest.raises(terrace.Error) as miss:
            call()
        assert miss.value.status is Status.NOT_FOUND
