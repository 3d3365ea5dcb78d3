"""`python -m terrace demo --semantic`: one stream of questions through the default decision and
through fixed thresholds, each with an empty cache on a real node."""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import math
import operator
import pathlib
import random
import statistics
import sys
import time
import uuid
from collections import Counter
from collections.abc import Sequence
from typing import Any

from terrace.client import Client
from terrace.errors import Error
from terrace.evaluation.question_file import read_questions
from terrace.evaluation.shop_questions import shop_questions
from terrace.local_node import LocalNode
from terrace.rag.server import RequestError, Server, ServerError
from terrace.semantic.cache import SemanticCache
from terrace.semantic.decisions import FixedThreshold, LearnedThreshold
from terrace.semantic.embedding import DEFAULT_MODEL, OnnxEmbedding
from terrace.semantic.models import INSTALL

DEFAULTS = {
    "questions": None,
    "requests": 2000,
    "error_rate": LearnedThreshold().error_rate,
    "thresholds": [0.8, 0.9],
    "embedding": DEFAULT_MODEL,
    "model_seconds": 1.0,
    "server": None,
    "model": "",
    "seed": 1,
}
_TIMED_QUESTIONS = 8
_ANSWER_TOKENS = 128
_DEADLINE_SECONDS = 10.0  # a busy machine must not turn hits into misses
_PROGRESS_SECONDS = 3.0
Pairs = Sequence[tuple[str, str]]


def replay(cache: SemanticCache, pairs: Pairs, title: str) -> dict[str, Any]:
    """The table of answers stands for the model, so each hit can be judged."""
    hits, reasons, seconds, told = [], Counter[str](), 0.0, time.monotonic()
    wrong: list[dict[str, str]] = []
    for number, (question, answer) in enumerate(pairs):
        began = time.perf_counter()
        try:
            found = cache.check(question)
            if not found.hit:
                cache.store(question, answer)
        except ValueError as error:
            raise ValueError(f'"{question:.60}": {error}') from None
        seconds += time.perf_counter() - began
        hits.append(found.hit)
        reasons[found.reason] += 1
        if found.reason == "unavailable":
            raise RuntimeError("the nodes or their index service do not answer")
        if found.hit and found.answer != answer:
            wrong.append({"asked": question, "answered_as": found.question})
        if time.monotonic() - told > _PROGRESS_SECONDS:
            told = time.monotonic()
            print(f"{title}: {number + 1} of {len(pairs)} requests", file=sys.stderr)
    return {
        "decision": title,
        "hits": sum(hits),
        "hit_rate_last_third": statistics.fmean(hits[len(hits) * 2 // 3 :]),
        "wrong": len(wrong),
        "cache_seconds": seconds,
        "reasons": dict(reasons),
        "wrong_examples": wrong[:3],
    }


def time_model(options: argparse.Namespace, pairs: Pairs) -> tuple[float, str]:
    """The seconds of one answer, and where that figure is from."""
    if options.server is None:
        return options.model_seconds, "assumed, as no model ran; --server measures one"
    server, times = Server(options.server, options.model), []
    print(f"timing {server.model}", file=sys.stderr)
    for question, _ in [pairs[-1], *pairs[:_TIMED_QUESTIONS]]:  # the first warms up
        request = {"messages": [{"role": "user", "content": question}], "extra_body": {}}
        began = time.perf_counter()
        server.chat(request, max_tokens=_ANSWER_TOKENS, temperature=0)
        times.append(time.perf_counter() - began)
    return statistics.fmean(times[1:]), f"measured: the mean of {len(times) - 1} by {server.model}"


def measure(options: argparse.Namespace) -> dict[str, Any]:
    decisions: dict[str, FixedThreshold | LearnedThreshold] = {
        f"learned, {100 * options.error_rate:g} %": LearnedThreshold(options.error_rate),
        **{f"fixed at {each:g}": FixedThreshold(each) for each in options.thresholds},
    }
    if options.questions is None:
        pairs, source = shop_questions(options.seed), "made from model-labelled templates"
    else:
        pairs, source = read_questions(options.questions), f"from {options.questions}"
        random.Random(options.seed).shuffle(pairs)
    pairs = pairs[: options.requests]
    model_seconds, model_source = time_model(options, pairs)
    embedding, rows = OnnxEmbedding(options.embedding), []
    with contextlib.ExitStack() as stack:
        endpoints = options.endpoints
        if endpoints is None:
            endpoints = stack.enter_context(LocalNode("--dram-bytes", "256MiB")).endpoint
        client = stack.enter_context(Client(endpoints, wait_for_node=True))
        for title, decision in decisions.items():
            cache = SemanticCache(
                client, name=f"demo-{uuid.uuid4().hex}", decision=decision, embedding=embedding,
                same_answer=operator.eq, ttl=3600, deadline=_DEADLINE_SECONDS, seed=options.seed,
            )  # fmt: skip
            row = replay(stack.enter_context(cache), pairs, title)
            right_hits = row["hits"] - row["wrong"]
            rows.append(row | {"seconds_saved": right_hits * model_seconds - row["cache_seconds"]})
    return {
        "requests": len(pairs),
        "answers": len({answer for _, answer in pairs}),
        "source": source,
        "error_rate": options.error_rate,
        "model_seconds": model_seconds,
        "model_seconds_source": model_source,
        "decisions": rows,
        "passed": rows[0]["wrong"] <= options.error_rate * len(pairs),
    }


def show(report: dict[str, Any]) -> None:
    count, rows = report["requests"], report["decisions"]
    print(f"\n{count} questions with {report['answers']} answers, {report['source']}.\n")
    print(f"{'decision':16}    hits  last third   wrong answers  cache per request  time saved")
    for row in rows:
        print(
            f"{row['decision']:16}{100 * row['hits'] / count:6.1f} %"
            f"{100 * row['hit_rate_last_third']:10.1f} %"
            f"{row['wrong']:7} ={100 * row['wrong'] / count:5.1f} %"
            f"{1000 * row['cache_seconds'] / count:16.1f} ms{row['seconds_saved']:10.1f} s"
        )
    print(
        "\nA miss gets its answer from the list of questions, and a hit is compared with that."
        "\nThese answers are fixed. If a model writes free text, similar questions rarely hit."
        f"\nTime saved is the model's time for the right hits, less all measured time in the cache."
        f"\nAn answer of the model takes {report['model_seconds']:.3g} s "
        f"({report['model_seconds_source']})."
    )
    for row in rows:
        for example in row["wrong_examples"][:1]:
            print(f"\nA wrong hit of {row['decision']}:")
            print(f"  asked        {example['asked']!r:.200}")
            print(f"  answered as  {example['answered_as']!r:.200}")
    if not rows[0]["reasons"].get("similar"):
        print("\nThe learned decision has not seen enough yet to serve a question in other words.")
    verdict = "kept" if report["passed"] else "FAILED to keep"
    print(f"\nThe learned decision {verdict} its rate of {100 * report['error_rate']:g} %.")


def run(options: argparse.Namespace) -> int:
    if isinstance(sys.stdout, io.TextIOWrapper):  # a question may not fit the terminal's encoding
        sys.stdout.reconfigure(errors="backslashreplace")
    options = argparse.Namespace(**DEFAULTS | vars(options))
    try:
        if options.requests < 1 or not 0 < options.model_seconds < math.inf:
            raise ValueError("--requests and --model-seconds must be above 0")
        report = measure(options)
    except (
        Error, ImportError, OSError, RequestError, RuntimeError, ServerError, ValueError
    ) as error:  # fmt: skip
        print(f"python -m terrace demo --semantic: {error}", file=sys.stderr)
        return 2
    print(json.dumps(report)) if options.json else show(report)
    return 0 if report["passed"] else 1


def add_options(parser: argparse.ArgumentParser) -> None:
    """An option that is not given stays out of the namespace."""
    group = parser.add_argument_group(
        "the semantic cache", f"needs: {INSTALL}",
        argument_default=argparse.SUPPRESS,
    )  # fmt: skip

    def add(name: str, kind: Any, metavar: str, text: str, **more: Any) -> None:
        default = DEFAULTS[name.replace("-", "_")]
        text += f" ({default})" if default else ""
        group.add_argument(f"--{name}", type=kind, metavar=metavar, help=text, **more)

    group.add_argument(
        "--semantic", action="store_true", default=False,
        help="show the semantic cache's hits, errors and saved time instead",
    )  # fmt: skip
    add("questions", pathlib.Path, "FILE.csv", 'a table with the columns "question" and "answer"')
    add("requests", int, "COUNT", "at most so many questions, in random order")
    add("error-rate", float, "SHARE", "share of wrong answers that the learned decision may give")
    add("thresholds", float, "COSINE", "fixed thresholds to compare it with", nargs="*")
    add("embedding", str, "MODEL", "the embedding model: a folder, or a name on the model hub")
    add("model-seconds", float, "SECONDS", "time that one answer is assumed to take")
    add("server", str, "URL", "an OpenAI server, to measure the time of an answer")
    add("model", str, "NAME", "the server's model; default: its first")
    add("seed", int, "NUMBER", "seed of the order of the questions")
