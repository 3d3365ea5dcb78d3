"""Ranked tables and profiles on real nodes. The oracle is numpy's sort."""

import concurrent.futures
import time

import numpy as np
import pytest
import terrace
from several_nodes import keys_on, options_for, running
from support.metrics import scrape
from terrace import Status, TableShape
from terrace.local_node import LocalNode

MODEL = terrace.Fingerprint(model_id="ranked")
SHAPE = TableShape(heads=12, tokens=2048, row_bytes=256)


def table_of(seed, shape=SHAPE):
    """Rows and scores. The heads differ in importance."""
    random = np.random.default_rng(seed)
    scores = random.random(shape[:2], np.float32) + random.random((shape.heads, 1), np.float32)
    return random.integers(0, 256, shape, np.uint8), scores


def fetch_and_compare(table, budget, rows, scores, **options):
    got = np.zeros((sum(budget), table.shape.row_bytes), np.uint8)
    tokens = table.fetch(budget, got, **options)
    order = np.argsort(-scores, kind="stable")
    assert list(tokens) == [t for head, count in enumerate(budget) for t in order[head, :count]]
    assert np.array_equal(got, rows[np.repeat(range(len(budget)), budget), tokens])


def device_bytes(node):
    return scrape(node.metrics_port).total("terrace_storage_device_read_bytes_total")


@pytest.mark.parametrize("path", ["shm", "tcp"])
def test_any_budget_and_any_rows_come_back(node, path):
    shape = TableShape(40, 2048, 16)  # more rows than one request names
    rows, scores = table_of(1, shape)
    with terrace.Client(node.endpoint, data_path=path) as client:
        store = client.ranked("any", MODEL)
        store.put(path.encode(), shape, rows, scores)
        table, random = store.find(path.encode()), np.random.default_rng(2)
        assert table.shape == shape
        for budget in (table.budget(0.3), [0] * 40, [2048] * 40, random.integers(0, 2048, 40)):
            fetch_and_compare(table, budget, rows, scores)
        ids = random.permutation(np.indices(shape[:2], np.int32).reshape(2, -1).T)[:70_000]
        got = np.zeros((len(ids), 16), np.uint8)
        table.fetch_rows(np.ascontiguousarray(ids), got)
        assert np.array_equal(got, rows[ids[:, 0], ids[:, 1]])
        assert client.poll() == []
        table.erase()
        with pytest.raises(terrace.Error, match="NOT_FOUND"):
            store.find(path.encode())


def test_a_quarter_reads_a_quarter_of_the_device(tmp_path):
    rows, scores = table_of(3, shape := TableShape(24, 4096, 256))
    sizes = ("--dram-bytes", "128MiB", "--nvme-bytes", "256MiB", "--scrub-period-s", "0")
    with LocalNode("--data-directory", str(tmp_path), *sizes) as node:
        with terrace.Client(node.endpoint) as client:
            client.ranked("cold", MODEL).put(b"t", shape, rows, scores, durability="nvme")
        node.restart()
        with terrace.Client(node.endpoint) as client:
            store, before = client.ranked("cold", MODEL), device_bytes(node)
            table = store.find(b"t")
            fetch_and_compare(table, table.budget(0.25), rows, scores)
            assert 0.25 <= (device_bytes(node) - before) / shape.bytes <= 0.28
            assert store.tier_bytes["dram"] == 0


@pytest.mark.timed
def test_the_first_bands_stay_in_dram_and_the_others_sink(tmp_path):
    """The first reads after the puts: the nodes have learned nothing, so importance decides."""
    tables = [table_of(seed) for seed in range(16)]
    sizes = ("--dram-bytes", "32MiB", "--nvme-bytes", "256MiB")  # a third of the tables
    with (
        LocalNode("--data-directory", str(tmp_path), *sizes) as node,
        terrace.Client(node.endpoint) as client,
    ):
        store = client.ranked("bands", MODEL)
        for i, (rows, scores) in enumerate(tables):
            store.put(b"%d" % i, SHAPE, rows, scores, durability="nvme", deadline=60)
        for i, (rows, scores) in enumerate(tables):
            table = store.find(b"%d" % i)
            fetch_and_compare(table, table.budget(0.125), rows, scores)
        assert store.tier_bytes["nvme"] == 0
        fetch_and_compare(store.find(b"0"), [SHAPE.tokens] * SHAPE.heads, *tables[0])
        assert store.tier_bytes["nvme"] > SHAPE.bytes / 2


def test_a_table_is_on_one_node_and_a_lost_node_costs_only_its_tables():
    shape = TableShape(4, 256, 64)
    tables = [table_of(seed, shape) for seed in range(72)]  # so that each node gets some
    with running(3) as nodes, terrace.Client(**options_for(nodes)) as writer:
        store = writer.ranked("spread", MODEL)
        for i, (rows, scores) in enumerate(tables):
            store.put(b"%d" % i, shape, rows, scores, beside=b"%d" % (i - i % 2))
        objects = writer.namespace("spread", terrace.Fingerprint("ranked", tokens_per_chunk=1))
        held = [keys_on(node, objects) for node in nodes]
        for count in map(len, held):
            assert count > 0
            assert count % 66 == 0  # pairs, of an index and 32 bands
        with terrace.Client(**options_for(nodes)) as reader:
            store = reader.ranked("spread", MODEL)
            found = [store.find(b"%d" % i) for i in range(72)]
            nodes[0].kill()
            for i, table in enumerate(found):
                if objects.raw_keys([b"%d" % i]) in held[0]:
                    with pytest.raises(terrace.Error):
                        fetch_and_compare(table, table.budget(1), *tables[i], deadline=2)
                else:
                    fetch_and_compare(table, table.budget(1), *tables[i])
            for _ in range(4200):  # a client has 4,096 regions, and each call takes one
                table = found[
                    next(i for i in range(72) if objects.raw_keys([b"%d" % i]) in held[1])
                ]
                table.fetch([1, 0, 0, 0], bytearray(64))


@pytest.mark.timed
def test_a_frozen_node_costs_the_deadline(own_node):
    with terrace.Client(own_node.endpoint) as client:
        store = client.ranked("frozen", MODEL)
        store.put(b"t", SHAPE, *table_of(1))
        table = store.find(b"t")
        own_node.freeze()
        began = time.monotonic()
        with pytest.raises(terrace.Error, match=r"DEADLINE_EXCEEDED|UNAVAILABLE"):
            table.fetch(table.budget(1), bytearray(SHAPE.bytes), deadline=0.2)
        assert time.monotonic() - began < 5


def test_a_second_order_replaces_the_first_and_a_put_restores_lost_bands(client):
    store, (rows, first), (_, second) = client.ranked("again", MODEL), table_of(1), table_of(2)
    store.put(b"t", SHAPE, rows, first)
    old = store.find(b"t")
    store.put(b"t", SHAPE, rows, second)
    new, budget = store.find(b"t"), [500] * SHAPE.heads
    with pytest.raises(terrace.Error, match="NOT_FOUND"):
        fetch_and_compare(old, budget, rows, first)
    fetch_and_compare(new, budget, rows, second)
    new.erase()
    with pytest.raises(terrace.Error, match="NOT_FOUND"):
        fetch_and_compare(new, budget, rows, second)
    store.put(b"t", SHAPE, rows, second)
    fetch_and_compare(new, budget, rows, second)


def test_an_erase_after_a_replacement_leaves_no_pinned_band(client):
    store, (rows, first), (_, second) = client.ranked("left", MODEL), table_of(1), table_of(2)
    objects = client.namespace("left", terrace.Fingerprint(model_id="ranked", tokens_per_chunk=1))
    for scores in (first, second, second):
        store.put(b"t", SHAPE, rows, scores, retention=terrace.Retention(pin=True))
        assert len(objects.list().wait().entries) == 1 + 32
    store.find(b"t").erase()
    assert not objects.list().wait().entries


def test_a_profile_has_each_report_of_many_reporters_once():
    reports = np.random.default_rng(1).integers(0, 1000, (48, 3, 50)).astype(np.float32)

    def report(reporter):
        with terrace.Client(**options_for(nodes)) as client:
            store = client.ranked("profiles", MODEL)
            for id_ in range(6 * reporter, min(48, 6 * reporter + 12)):  # most come twice
                store.report(b"context", id_, 3, reports[id_], deadline=60)

    with running(3) as nodes, terrace.Client(**options_for(nodes)) as client:
        with concurrent.futures.ThreadPoolExecutor(8) as threads:
            list(threads.map(report, range(8)))
        profile = client.ranked("profiles", MODEL).profile(b"context")
        assert (profile.heads, profile.tokens, profile.reports) == (3, 50, 48)
        assert list(profile.sum) == list(reports.sum(0).flat)
        assert list(profile.max) == list(reports.max(0).flat)
        versions = client.namespace("profiles-profiles", MODEL)
        assert sum(len(keys_on(node, versions)) for node in nodes) == 2


def test_wrong_arguments_are_named(client):
    store, one = client.ranked("wrong", MODEL), np.ones(2, np.float32)
    store.put(b"t", TableShape(1, 2, 4), one)
    table = store.find(b"t")
    for id_ in range(512):
        store.report(b"full", id_, 1, one)
    for call, words in (
        (lambda: store.put(b"t", TableShape(1, 3, 4), one), "rows: 8 bytes; the call needs 12"),
        (lambda: store.put(b"t", TableShape(1, 2, 4), one, one * np.nan), "not a number"),
        (lambda: store.put(b"t", TableShape(-1, 2, 4), one), "each number must be 1 to"),
        (lambda: store.put(bytes(1025), TableShape(1, 2, 4), one), "1024"),
        (lambda: table.fetch([3], bytearray(12)), "for each head"),
        (lambda: table.fetch_rows(np.zeros(2, np.int64), bytearray(8)), "values of 4 bytes"),
        (lambda: table.fetch_rows(np.zeros(4, np.int32), bytearray(8)), "appears twice"),
        (lambda: store.report(b"p", 1, 1, one * np.inf), "must be finite"),
        (lambda: store.report(b"full", 512, 2, one), "has 1 heads and 2 tokens"),
        (lambda: store.report(b"full", 512, 1, one), "all of its 512 reports"),
    ):
        with pytest.raises((ValueError, terrace.Error), match=words):
            call()
    with pytest.raises(terrace.Error) as missing:
        store.profile(b"p")
    assert missing.value.status is Status.NOT_FOUND


def test_page_bounds_of_16_bit_keys():
    keys = np.random.default_rng(1).normal(size=(3, 32, 8)).astype(np.float16)
    bounds = np.zeros((3, 2, 2, 8), np.float16)
    terrace.page_bounds(TableShape(3, 32, 16), "f16", keys, 16, bounds)
    pages = keys.reshape(3, 2, 16, 8)
    assert np.array_equal(bounds, np.stack([pages.min(2), pages.max(2)], 2))
