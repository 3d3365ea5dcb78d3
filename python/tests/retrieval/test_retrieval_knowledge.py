"""Tables of knowledge on real nodes. The oracle is the attention over all rows."""

import dataclasses

import numpy as np
import pytest
import terrace
from retrieval_rig import FACTS, attention_over_all, embed, fetched
from several_nodes import keys_on, options_for, running
from terrace import Status
from terrace.retrieval import KnowledgeStore

MODEL = terrace.Fingerprint("knowledge")


def store_of(client):
    return KnowledgeStore(client.ranked("knowledge", MODEL))


def rows_of(seed, count, heads=2, dtype=np.float32):
    random = np.random.default_rng(seed)
    return [random.normal(size=(count, heads, size)).astype(dtype) for size in (8, 12)]


def test_a_search_finds_the_rows_of_the_exhaustive_search(client):
    keys = embed(f"the {relation} of the {thing} in {place}" for relation, thing, place in FACTS)
    values = np.random.default_rng(1).normal(size=(len(keys), 64)).astype(np.float32)
    queries = embed(
        f"{place} has a {thing}. Tell me its {what}." for what, thing, place in FACTS[::13]
    )
    store = store_of(client)
    table = store.open(store.put(keys, values))
    weights, outputs = attention_over_all(queries, keys, values, 100)
    recalls, errors = [], []
    for query, its_weights, output in zip(queries, weights, outputs, strict=True):
        rows = table.search(query, 10, beam=8, scale=100)
        assert np.array_equal(rows.keys[:, 0], keys[rows.ids])
        assert np.array_equal(rows.values[:, 0], values[rows.ids])
        recalls.append(np.isin((-its_weights).argsort()[:3], rows.ids).mean())
        errors.append(np.linalg.norm(rows.attend(query, 100)[0] - output) / np.linalg.norm(output))
    assert np.mean(recalls) >= 0.9
    assert np.median(errors) <= 0.01
    assert table.rows_read["keys"] <= 0.15 * len(keys) * len(queries)


@pytest.mark.parametrize("dtype", [np.float32, np.float16])
@pytest.mark.parametrize("count", [1, 2, 300])
def test_with_a_wide_beam_search_and_attention_are_exact(client, count, dtype):
    (keys, values), (queries, _) = rows_of(count, count, dtype=dtype), rows_of(0, 3)
    store = store_of(client)
    table = store.open(store.put(keys, values))
    heads = [attention_over_all(queries[:, h], keys[:, h], values[:, h], 8**-0.5) for h in (0, 1)]
    scores = sum(weights.sum(0) for weights, _ in heads)
    assert list(table.search(queries, 7, beam=count).ids) == list((-scores).argsort()[:7])
    output, total = table.search(queries, count, beam=count).attend(queries)
    np.testing.assert_allclose(output, np.stack([out for _, out in heads], 1), atol=1e-5)
    logits = np.einsum("qhd,rhd->qhr", queries, keys.astype(np.float64)) * 8**-0.5
    np.testing.assert_allclose(total, np.log(np.exp(logits).sum(-1)), atol=1e-5)


def test_a_search_reads_each_level_once_and_only_the_chosen_values(client):
    store, read = store_of(client), []
    for count in (1000, 64_000):
        keys, values = rows_of(2, count)
        table = store.open(store.put(keys, values))
        operations, before = client.statistics()["operations"], fetched(client)
        for query in keys[:20]:
            table.search(query, 5, beam=4)
        read.append(table.rows_read["middle"] + table.rows_read["keys"])
        assert client.statistics()["operations"] - operations == 3 * 20
        assert fetched(client) - before == read[-1] * (8 + keys[0].nbytes) + 100 * values[0].nbytes
    assert 3 <= read[1] / read[0] <= 5  # the cube root of 64 is 4


def test_equal_keys_do_not_make_a_search_read_all(client):
    store = store_of(client)
    for value in (0, 1):
        keys = np.full((8000, 4), value, np.float32)
        table = store.open(store.put(keys, keys))
        assert len(table.search(np.ones(4), 3, beam=1).ids) == 3
        assert sum(table.rows_read.values()) <= 8 * 20


def test_a_gather_returns_rows_by_id_and_tables_of_one_shape_stay_apart(client):
    store, ids = store_of(client), [499, 0, 17, 499]
    contents = [rows_of(seed, 500) for seed in (3, 4)]
    contents.append([contents[0][0], contents[1][1]])
    names = [store.put(*rows) for rows in contents]
    for name, (keys, values) in zip(names, contents, strict=True):
        rows = store.open(name).gather(ids)
        assert list(rows.ids) == ids
        assert np.array_equal(rows.keys, keys[ids])
        assert np.array_equal(rows.values, values[ids])
    assert store.open(names[0]).gather([]).values.shape == (0, 2, 12)
    store.erase(names[0])
    store.erase(names[0])
    with pytest.raises(terrace.Error) as miss:
        store.open(names[0])
    assert miss.value.status is Status.NOT_FOUND


def test_a_table_depends_on_one_node_and_a_put_restores_it():
    with running(3) as nodes, terrace.Client(**options_for(nodes)) as client:
        store, contents = store_of(client), [rows_of(seed, 200) for seed in range(12)]
        namespace = client.namespace("knowledge", dataclasses.replace(MODEL, tokens_per_chunk=1))
        names, holders, held = [], [], [set()] * 3
        for rows in contents:
            names.append(store.put(*rows))
            before, held = held, [keys_on(node, namespace) for node in nodes]
            (holder,) = (node for node, a, b in zip(nodes, before, held, strict=True) if a != b)
            holders.append(holder)
        tables = [store.open(name) for name in names]
        assert len(set(holders)) > 1
        holders[0].kill()
        for table, holder, (_, values) in zip(tables, holders, contents, strict=True):
            if holder is holders[0]:
                with pytest.raises(terrace.Error) as miss:
                    table.search(np.ones((2, 8)))
                assert miss.value.status in (Status.NOT_FOUND, Status.UNAVAILABLE)
            else:
                assert np.array_equal(table.gather([5]).values, values[[5]])
        assert store.put(*contents[0]) == names[0]
        assert np.array_equal(store.open(names[0]).gather([5]).values, contents[0][1][[5]])


def test_wrong_arguments_get_a_message(client):
    store, (keys, values) = store_of(client), rows_of(5, 30)
    table = store.open(store.put(keys, values))
    for call, message in (
        (lambda: store.put(keys, values[1:]), "equal rows and heads"),
        (lambda: store.put(keys[:0], values[:0]), "1 to 100,000,000 rows"),
        (lambda: store.put(keys, values.astype(np.float64)), "both must be float32"),
        (lambda: store.put(keys * np.nan, values), "NaN"),
        (lambda: store.open(b"name"), "not a table's id"),
        (lambda: table.search(np.ones(8)), r"must be \[queries, 2, 8\]"),
        (lambda: table.search(keys[0] * np.nan), "finite"),
        (lambda: table.search(keys[0], scale=0), "above 0"),
        (lambda: table.search(keys[0], 0), "at least 1"),
        (lambda: table.gather([30]), "below 30"),
        (lambda: table.gather([-1]), "below 30"),
        (lambda: table.gather([0.5]), "whole numbers"),
    ):
        with pytest.raises(ValueError, match=message):
            call()
