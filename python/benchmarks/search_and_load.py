#!/usr/bin/env python3
"""Measures terrace.retrieval on a real node.

search     a search and the load of its five documents from NVMe, beside each of them alone
knowledge  recall, rows read and time of a search in tables, beside the exhaustive search
expand     the read of chunk embeddings, and of the KV of a tenth of the chunks, beside all KV

A document has the KV of SmolLM2-135M: 22.5 KiB a token. `knowledge` needs the extra `semantic`."""

from __future__ import annotations

import argparse
import contextlib
import csv
import functools
import io
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
from bench_report import LocalNode, Report, Unmeasurable, positive, ready_node, run

# isort: split
import terrace  # bench_report has put it on the path
from retrieval_rig import attention_over_all, embed, model_of, store_document, tiers_of
from terrace.retrieval import ChunkEmbeddings, DocumentIndex, KnowledgeStore

MODEL = model_of(30, 3, 64)
CHUNK_BYTES = 32 * (30 * 2 * 3 * 64 * 2 + 4)
COUNT = 5  # documents of a search
DEADLINE = 120.0  # seconds
SCALE = 50.0  # of the cosines, in place of trained adapters


def timed(call: Callable[..., Any], *arguments: Any) -> tuple[float, Any]:
    """Milliseconds, and the result."""
    began = time.perf_counter()
    result = call(*arguments)
    return 1000 * (time.perf_counter() - began), result


@contextlib.contextmanager
def client_of(*options: str) -> Iterator[tuple[LocalNode, terrace.Client]]:
    with ready_node(*options) as node, terrace.Client(node.endpoint, deadline=DEADLINE) as client:
        yield node, client


def wait_until_idle(node: LocalNode) -> None:
    """The index service builds its graph in the background."""
    stat, ticks = pathlib.Path(f"/proc/{node.process.pid}/stat"), [-100]
    while len(ticks) < 2 or ticks[-1] - ticks[-2] > 5:
        time.sleep(1)
        ticks.append(sum(map(int, stat.read_text().rpartition(")")[2].split()[11:13])))


class Loads:
    """Groups of documents on NVMe only. Each measurement takes a group that was never read."""

    def __init__(self, client: terrace.Client, groups: list[list[terrace.DocumentId]]) -> None:
        self.documents, self.groups = client.documents("search", MODEL), groups
        self.index = client.index()
        self.finder = DocumentIndex(self.index, self.documents, str(groups[0][0].tokens))
        self.into = np.ones((COUNT, self.documents.chunks(groups[0][0]), CHUNK_BYTES), np.uint8)

    def fill(self, entries: int) -> None:
        random, root = np.random.default_rng(1), terrace.DocumentId.root([])
        self.vectors = random.standard_normal((len(self.groups), 384), np.float32)
        others = [root.then([i]) for i in range(entries)]
        vectors = random.standard_normal((entries, 384), np.float32)
        self.finder.add(others, vectors, deadline=DEADLINE)
        for group, vector in zip(self.groups, self.vectors, strict=True):
            self.finder.add(group, vector + 0.1 * random.standard_normal((COUNT, 384), np.float32))

    def cold(self, group: int) -> int:
        keys = b"".join(map(self.documents.keys, self.groups[group]))
        if set(tiers_of(self.documents, keys)) != {"nvme"}:
            raise Unmeasurable("the documents are not on NVMe only")
        return group

    def search(self, group: int) -> None:
        self.index.search(self.finder.scope, self.vectors[group], COUNT, deadline=DEADLINE)

    def load(self, group: int) -> None:
        fetches = [
            self.documents.fetch(self.documents.keys(id_), list(into), by_object=True)
            for id_, into in zip(self.groups[group], self.into, strict=True)
        ]
        if not all(fetch.wait().ok for fetch in fetches):
            raise Unmeasurable("a load has failed")

    def find(self, group: int) -> terrace.retrieval.Retrieval:
        result = self.finder.search(self.vectors[group], COUNT, deadline=DEADLINE)
        if {each.id for each in result.documents if each.stored} != set(self.groups[group]):
            raise Unmeasurable("a search has missed its documents")
        return result

    def together(self, group: int) -> float:
        """Returns when the search was back."""
        back, _ = timed(self.find, group)
        self.load(group)
        return back

    def prefetch(self, group: int) -> None:
        keys = map(self.documents.keys, self.groups[group])
        wait_for([self.documents.prefetch(each) for each in keys])

    def find_and_prefetch(self, group: int) -> None:
        wait_for(self.find(group).prefetches)


def wait_for(prefetches: Sequence[terrace.Operation]) -> None:
    if not prefetches or not all(prefetch.wait().ok for prefetch in prefetches):
        raise Unmeasurable("a prefetch has failed")


def search_and_load(options: argparse.Namespace, report: Report) -> None:
    for tokens in (32, 128, 512, 2048):
        rounds = options.rounds * (3 if tokens <= 128 else 1)
        count = 4 * (rounds + 1)  # the first round warms up
        mib = count * COUNT * (tokens // 32) * CHUNK_BYTES >> 20
        with tempfile.TemporaryDirectory() as folder:
            sizes = ("--data-directory", folder, "--nvme-bytes", f"{mib * 3 // 2 + 256}MiB")
            sizes += ("--scrub-period-s", "0", "--dram-bytes", f"{(mib // 1024 + 1)}GiB")
            with LocalNode(*sizes) as node, terrace.Client(node.endpoint) as client:
                store = functools.partial(store_document, client.documents("search", MODEL))
                ids = [store([i] * tokens, durability="nvme")[0] for i in range(count * COUNT)]
                node.kill()  # so that DRAM starts empty
            with client_of(*sizes) as (node, client):
                loads = Loads(client, [ids[i::count] for i in range(count)])
                loads.fill(options.entries)
                wait_until_idle(node)
                times = [one_round(loads, 4 * i) for i in range(rounds + 1)][1:]
        size = f"{COUNT} x {tokens} tokens"
        for name in times[0]:
            report.figures[f"{size}: {name}, ms"] = statistics.median(each[name] for each in times)
        for way in ("load", "prefetch"):
            longer = [max(each["search alone"], each[f"{way} alone"]) for each in times]
            ratio = report.ratio([each[f"search and {way}"] for each in times], longer)
            report.at_most(f"{size}: search and {way} / the longer of both", ratio, 1.15)


def one_round(loads: Loads, first: int) -> dict[str, float]:
    alone, together, prefetched, later = (loads.cold(first + i) for i in range(4))
    times = {
        "search alone": timed(loads.search, alone)[0],
        "load alone": timed(loads.load, alone)[0],
    }
    times["search and load"], times["answer of that search"] = timed(loads.together, together)
    times["prefetch alone"] = timed(loads.prefetch, prefetched)[0]
    times["search and prefetch"] = timed(loads.find_and_prefetch, later)[0]
    return times | {"load after the prefetch": timed(loads.load, later)[0]}


def questions_of(path: pathlib.Path) -> list[str]:
    text = subprocess.run(["zstd", "-dcf", str(path)], check=True, capture_output=True).stdout
    return [row["text"] for row in csv.DictReader(io.StringIO(text.decode()))]


def search_table(store: KnowledgeStore, keys: Any, queries: Any, name: str, report: Report) -> None:
    values = np.random.default_rng(1).standard_normal((len(keys), 64), np.float32)
    milliseconds, id_ = timed(store.put, keys, values)
    report.figures[f"{name}: put, s"] = milliseconds / 1000
    exact = []
    for query in queries:
        milliseconds, logits = timed(np.matmul, keys, query)
        near = np.argpartition(-logits, min(20_000, len(keys) - 1))[:20_000]  # others weigh nothing
        weights, output = attention_over_all(query, keys[near], values[near], SCALE)
        exact.append((milliseconds, near[(-weights).argsort()[:16]], output))
    report.figures[f"{name}: exhaustive search, ms"] = statistics.median(e[0] for e in exact)
    for beam in (4, 16):
        table, rounds = store.open(id_), []
        search = functools.partial(table.search, beam=beam, scale=SCALE)
        for query, (_, best, output) in zip(queries, exact, strict=True):
            milliseconds, rows = timed(search, query)
            if not np.array_equal(rows.values[:, 0], values[rows.ids]):
                raise Unmeasurable("a search has returned wrong rows")
            error = np.linalg.norm(rows.attend(query, SCALE)[0] - output) / np.linalg.norm(output)
            rounds.append(
                (milliseconds, np.isin(best, rows.ids).mean(), best[0] in rows.ids, error)
            )
        times, recalls, firsts, errors = np.array(rounds).T
        read = (table.rows_read["middle"] + table.rows_read["keys"]) / len(queries)
        figures = {"keys read": read, "keys read / cube root": read / len(keys) ** (1 / 3)}
        figures |= {"recall of 16": recalls.mean(), "search, ms": np.median(times)}
        figures["median error of the attention"] = np.median(errors)
        figures["recall of the best"] = firsts.mean()
        report.figures |= {f"{name}, beam {beam}: {k}": float(v) for k, v in figures.items()}
    report.at_least(f"{name}: recall of the best with the default beam", firsts.mean(), 0.95)
    store.erase(id_)


def knowledge(options: argparse.Namespace, report: Report) -> None:
    with client_of("--dram-bytes", "3GiB") as (_, client):
        store = KnowledgeStore(client.ranked("knowledge", terrace.Fingerprint("benchmark")))
        if options.banking77:
            keys = embed(questions_of(options.banking77 / "banking77_train.csv.zst"))
            queries = embed(questions_of(options.banking77 / "banking77_test.csv.zst")[::6])
            for some in (keys[::10], keys):
                search_table(store, some, queries, f"Banking77, {len(some)} rows", report)
        for rows in (100_000, 1_000_000):
            keys = generated(rows + 200)
            search_table(store, keys[200:], keys[:200], f"generated, {rows} rows", report)


def generated(rows: int) -> Any:
    """Keys of length 1 around topics of 50 rows, which lie around themes of 50 topics."""
    random = np.random.default_rng(2)
    keys = random.standard_normal((rows // 2500, 128), np.float32)
    for count in (rows // 50, rows):
        keys = keys[random.integers(len(keys), size=count)]
        keys += random.standard_normal(keys.shape, np.float32)
    return keys / np.linalg.norm(keys, axis=1, keepdims=True)


def expand(options: argparse.Namespace, report: Report) -> None:
    with client_of("--dram-bytes", "512MiB") as (_, client):
        documents, random = client.documents("expand", MODEL), np.random.default_rng(1)
        id_, kv = store_document(documents, list(range(4096)))
        store, times = ChunkEmbeddings(documents, "random", 384), []
        store.put(id_, lambda chunks: random.normal(size=(len(chunks), 384)))
        keys, into = documents.keys(id_), list(np.ones((128, CHUNK_BYTES), np.uint8))
        for _ in range(10 * options.rounds):
            chunks = random.permutation(256)[:26]
            read, document = timed(store.get, id_)
            expanded, got = timed(document.expand_kv, chunks)
            if not np.array_equal(got, kv[:, :, document.positions(chunks)]):
                raise Unmeasurable("the expanded KV is wrong")
            times.append(
                (read, expanded, timed(lambda: documents.fetch(keys, into).wait().check())[0])
            )
    names = ("embeddings and tokens", "KV of a tenth of the chunks", "all KV")
    for name, median in zip(names, np.median(times, 0), strict=True):
        report.figures[f"4096 tokens: {name}, ms"] = float(median)


PARTS = {"search": search_and_load, "knowledge": knowledge, "expand": expand}


def add_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--part", action="append", choices=PARTS, help="may be repeated; default: all")
    add("--entries", type=positive, default=10_000, help="other documents in the index")
    add("--banking77", type=pathlib.Path, metavar="DIR", help="has banking77_{train,test}.csv.zst")


def measure(options: argparse.Namespace) -> Report:
    report = Report()
    for part in options.part or PARTS:
        print(f"measuring {part}", file=sys.stderr)
        PARTS[part](options, report)
    return report


if __name__ == "__main__":
    sys.exit(run(__doc__, add_options, measure))
