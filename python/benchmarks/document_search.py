#!/usr/bin/env python3
"""Measures the option document_reuse in a real vLLM over a real node.

shapes:  the tokens that a tiny model computes for each kind of prompt, with and without reuse
scale:   the scheduler's time for a context of 32,000 tokens, by the size of the index
quality: right answers of a trained model, in the manual's prompt and in a chat

$(tools/engine-environment vllm) python/benchmarks/document_search.py [shapes] [scale] [quality]

quality prints a line of JSON for each answer on stderr, so an interrupted run keeps its results.

Exit codes: 0 done; 1 a target was missed, or the run failed."""

from __future__ import annotations

import argparse
import collections
import contextlib
import itertools
import json
import pathlib
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from vllm_rig import MODEL, LocalNode, Targets, ask, engine_on, forget, ingest, joined, scheduler_of

REUSE = {"document_reuse": True}
WITHOUT_REUSE: dict[str, Any] = {"documents": []}
TURNS = 6
BURST_REQUESTS = 12
WORK_WITH_NEW_DOCUMENTS_MAX = 0.5
WORK_MAX = 1.03
FOUND_MIN = 0.95
QUALITY_MIN = 0.95
SEARCH_MS_MAX = 2
CONTEXT_DOCUMENTS = 160
INDEX_SIZES = (10_000, 100_000)
INDEXED_TOKENS = 64  # of a document that only fills the index
INDEXED_AT_ONCE = 200
RESAMPLES = 2000
FULL = "full prefill"
SMALL_TALK = (
    {"role": "user", "content": "Hello! I have some questions about a few people and companies."},
    {"role": "assistant", "content": "Of course. Send me the documents, and ask your questions."},
    {"role": "user", "content": "Please keep the answers short."},
    {"role": "assistant", "content": "I will answer in one sentence."},
)


@contextlib.contextmanager
def tiny_engine(tokens_max: int, dram: str) -> Iterator[tuple[Any, LocalNode]]:
    from vllm_engine import write_model

    sizes = {
        "block_size": 16,
        "max_model_len": tokens_max,
        "max_num_seqs": 128,
        "max_num_batched_tokens": 1024,
        "kv_cache_memory_bytes": 96 << 20,
        "hf_overrides": {"max_position_embeddings": tokens_max},
    }
    with (
        tempfile.TemporaryDirectory() as folder,
        LocalNode("--dram-bytes", dram) as node,
        engine_on(node, write_model(folder, layers=2), REUSE, **sizes) as engine,
    ):
        ingest(engine, [5], [[6, 7]])  # waits for the probation
        yield engine, node


def ingest_all(engine: Any, documents: Sequence[list[int]], salt: str | None = None) -> None:
    from document_shapes import INGEST_LEAD

    for first in range(0, len(documents), 12):
        ingest(engine, INGEST_LEAD, documents[first : first + 12], salt=salt)


def shapes(targets: Targets, _: argparse.Namespace) -> None:
    import document_shapes as kinds

    with tiny_engine(8192, "2GiB") as (engine, node):
        meter = kinds.Meter(engine)
        documents = kinds.corpus("shapes")

        def compare(name: str, send: Callable[..., Any], most: float) -> list[dict[str, Any]]:
            plain, _ = send(WITHOUT_REUSE, f"plain {name}")
            computed, outputs = send(None, name)
            targets.check(f"{name}: {computed} of {plain} tokens", computed / plain, most=most)
            return [output.kv_transfer_params["reuse"] for output in outputs]

        def converse(shape: Any, *, several: bool) -> Callable[..., Any]:
            prompts = [shape(documents, turn) for turn in range(TURNS)]
            return lambda *given: meter.converse(prompts, *given, changes_replica=several)

        for shape in (*kinds.WITH_NEW_DOCUMENTS, *kinds.WITHOUT_NEW_DOCUMENTS):
            is_new = shape in kinds.WITH_NEW_DOCUMENTS
            for several in (False, True):
                name = f"{shape.__name__}, {'several replicas' if several else 'one replica'}"
                ingest_all(engine, documents, name)
                most = WORK_WITH_NEW_DOCUMENTS_MAX if is_new else WORK_MAX
                said = compare(name, converse(shape, several=several), most)
                if is_new:
                    prompts = (shape(documents, turn) for turn in range(1, TURNS))
                    sent = sum(tokens.count(kinds.BLANK_LINE) for tokens in prompts)
                    found = sum(each["documents_found"] for each in said)
                    targets.check(f"{name}: {found} of {sent} found", found / sent, least=FOUND_MIN)
        for shape in (kinds.manual, kinds.other_questions):
            ingest_all(engine, documents, name := f"a burst of {shape.__name__}")
            burst = [shape(documents, turn) for turn in range(BURST_REQUESTS)]
            compare(name, lambda *given, burst=burst: meter.send(burst, *given), WORK_MAX)
        compare("no document is stored", converse(kinds.chat, several=True), WORK_MAX)
        ingest_all(engine, documents, name := "the node is dead")
        node.kill()
        compare(name, converse(kinds.chat, several=False), WORK_MAX)
        node.start()


def fill_index(engine: Any, node: LocalNode, numbers: range) -> None:
    """With the records of documents, but without their KV, which no search reads."""
    import terrace
    from terrace.engines.core.documents.content_index import ContentIndex

    spec = scheduler_of(engine).connector._scheduler.documents._groups[0]
    extra = repr((b"", None)).encode()
    how: dict[str, Any] = {"retention": terrace.Retention(), "durability": "memory", "deadline": 60}
    with terrace.Client(node.endpoint) as client:
        index = ContentIndex(client, [client.documents(spec.namespace, spec.fingerprint)], 0)

        def adding(number: int) -> Any:
            tokens = random.Random(number).choices(range(3, 250), k=INDEXED_TOKENS)
            return index.add(terrace.DocumentId.root([]).then(tokens), tokens, extra, **how)

        for first in range(0, len(numbers), INDEXED_AT_ONCE):
            running = list(map(adding, numbers[first : first + INDEXED_AT_ONCE]))
            while running:
                asked = [(steps, next(steps, None)) for steps in running]
                running = [steps for steps, operations in asked if operations is not None]
                for _, operations in asked:
                    for operation in operations or ():
                        operation.wait()


def time_calls(owner: Any, name: str, seconds: collections.Counter[str], part: str) -> None:
    """Adds the CPU time of the calling thread."""
    usual = getattr(owner, name)

    def timed(*given: Any, **named: Any) -> Any:
        began = time.thread_time()
        try:
            return usual(*given, **named)
        finally:
            seconds[part] += time.thread_time() - began  # type: ignore[assignment]

    setattr(owner, name, timed)


def scale(targets: Targets, options: argparse.Namespace) -> None:
    import document_shapes as kinds

    with tiny_engine(32_768, "3GiB") as (engine, node):
        documents = kinds.corpus("scale", CONTEXT_DOCUMENTS)
        ingest_all(engine, documents)
        meter = kinds.Meter(engine)
        side = scheduler_of(engine).connector._scheduler
        seconds: collections.Counter[str] = collections.Counter()
        for name in ("read", "find", "has_answer"):
            time_calls(side.documents, name, seconds, "search")
        for name in ("add_request", "matched_tokens", "allocated"):
            time_calls(side, name, seconds, "all")
        time_calls(side._tasks, "_resume", seconds, "lookup thread")
        indexed = len(documents)
        for size in INDEX_SIZES:
            fill_index(engine, node, range(indexed, size))
            indexed = size
            rounds = []
            for number in range(options.rounds):
                order = random.Random(size + number).sample(documents, len(documents))
                tokens, _ = joined(kinds.SYSTEM, order, kinds.question(0), (kinds.BLANK_LINE,))
                forget(engine)
                seconds.clear()
                # Only the first round pays for a repair, which takes a minute on a CPU.
                is_first = size == INDEX_SIZES[0] and number == 0
                params = {"max_offload_tokens": 0} | ({} if is_first else {"repair": "none"})
                computed, (output,) = meter.send([tokens], params)
                rounds.append(dict(seconds))
                reuse = output.kv_transfer_params["reuse"]
                assert reuse["documents_found"] == len(documents), reuse
                if is_first:
                    what = f"work for {len(tokens)} tokens, {reuse['tokens_loaded']} loaded"
                    targets.check(what, computed / len(tokens), most=WORK_WITH_NEW_DOCUMENTS_MAX)
            ms = {part: 1000 * statistics.median(each[part] for each in rounds) for part in seconds}
            what = f"{size} documents: ms of the scheduler's thread for the search"
            targets.check(what, ms["search"], most=SEARCH_MS_MAX)
            print(f"       for the whole admission: {ms['all']:.2f} ms", end="; ")
            print(f"of the lookup thread: {ms['lookup thread']:.1f} ms")


def quality_interval(worlds: Sequence[tuple[int, int]]) -> tuple[float, float]:
    """The 95 % interval of the kept share, by a bootstrap. `worlds`: the right answers of each,
    with reuse and without. The questions of one world are not independent."""
    draw = random.Random(1)
    shares = []
    for _ in range(RESAMPLES):
        reused, full = map(sum, zip(*draw.choices(worlds, k=len(worlds)), strict=True))
        shares.append(reused / max(1, full))
    cuts = statistics.quantiles(shares, n=40)
    return cuts[0], cuts[-1]


def ways_of(options: argparse.Namespace) -> dict[str, dict[str, Any]]:
    """The parameters of the requests with reuse."""
    anew = {"repair_anew": True}
    ways = {"each question has its own repair": anew, "three questions share one repair": {}}
    return ways | {f"own repair of {n} %": anew | {"amount": n} for n in options.amounts}


class Quiz:
    """Its prompts are plain text, as an application without Terrace's helper sends them."""

    def __init__(self, engine: Any, options: argparse.Namespace) -> None:
        from terrace.evaluation.rag_questions import filler
        from transformers import AutoTokenizer

        self._engine = engine
        self._tokenizer = AutoTokenizer.from_pretrained(options.model)
        self._ways = ways_of(options)
        self._passages = [filler(i, 100) for i in range(500)]
        if options.passages:
            cases = json.loads(options.passages.read_text())
            self._passages = [passage["text"] for case in cases for passage in case["ctxs"]]

    def _encode(self, messages: Sequence[dict[str, str]], beginning: str = "") -> list[int]:
        how = {"tokenize": False, "add_generation_prompt": True}
        text = self._tokenizer.apply_chat_template(list(messages), **how)
        return list(self._tokenizer.encode(text + beginning, add_special_tokens=False))

    def answers(self, seed: int) -> Iterator[dict[str, Any]]:
        """To the questions of one world that need one document. The ingest has no system prompt."""
        from terrace.evaluation.rag_questions import SYSTEM, world
        from terrace.rag import chat_request

        made = world(seed, self._passages)
        request = chat_request("", made.documents, "", ingest="memory")
        params = request["extra_body"]["kv_transfer_params"]
        stored = ask(self._engine, self._encode(request["messages"]), params, only=[])
        assert not stored.reuse["error"], stored.reuse
        for shape, history in (("manual", ()), ("chat", SMALL_TALK)):
            for way, params in (self._ways | {FULL: WITHOUT_REUSE}).items():
                forget(self._engine)
                for question in (each for each in made.questions if not each.two_hop):
                    asked = {
                        "role": "user",
                        "content": "\n\n".join([*made.documents, question.text]),
                    }
                    messages = [{"role": "system", "content": SYSTEM}, *history, asked]
                    tokens = self._encode(messages, question.beginning)
                    label = self._tokenizer.encode(question.label, add_special_tokens=False)[0]
                    yield {"seed": seed, "shape": shape, "way": way} | self._ask(
                        tokens, params, label
                    )

    def _ask(self, tokens: list[int], params: dict[str, Any], label: int) -> dict[str, Any]:
        from vllm_reuse import sampling

        how = sampling(params | {"max_offload_tokens": 0})
        (output,) = self._engine.llm.generate([{"prompt_token_ids": tokens}], how, use_tqdm=False)
        return {
            "right": output.outputs[0].token_ids[0] == label,
            "tokens": len(tokens),
            "reuse": (output.kv_transfer_params or {}).get("reuse"),
        }


def quality(targets: Targets, options: argparse.Namespace) -> None:
    sizes = {
        "dtype": options.dtype,
        "skip_tokenizer_init": False,
        "block_size": 16,
        "max_model_len": 1536,
        "max_num_batched_tokens": 1536,
        "max_num_seqs": 256,
        "kv_cache_memory_bytes": 256 << 20,
    }
    right: collections.Counter[tuple[str, str, int]] = collections.Counter()
    questions: collections.Counter[tuple[str, str]] = collections.Counter()
    seeds = range(options.seed, options.seed + options.worlds)
    with (
        LocalNode("--dram-bytes", "512MiB") as node,
        engine_on(node, options.model, REUSE, **sizes) as engine,
    ):
        quiz = Quiz(engine, options)
        for seed in seeds:
            for answer in quiz.answers(seed):
                print(json.dumps(answer), file=sys.stderr, flush=True)
                assert answer["way"] == FULL or answer["reuse"]["documents_found"] >= 6, answer
                right[answer["shape"], answer["way"], seed] += answer["right"]
                questions[answer["shape"], answer["way"]] += 1
    for shape, way in itertools.product(("manual", "chat"), ways_of(options)):
        worlds = [(right[shape, way, seed], right[shape, FULL, seed]) for seed in seeds]
        reused, full = map(sum, zip(*worlds, strict=True))
        low, high = quality_interval(worlds)
        what = f"{shape}, {way}: {reused} against {full} right of {questions[shape, FULL]}"
        targets.check(f"{what} ({low:.2f} to {high:.2f})", reused / full, least=QUALITY_MIN)


def main() -> int:
    parts = {"shapes": shapes, "scale": scale, "quality": quality}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("parts", nargs="*", default=list(parts))
    parser.add_argument("--model", default=MODEL)
    parser.add_argument("--dtype", default="bfloat16", choices=("bfloat16", "float32"))
    parser.add_argument(
        "--amounts", type=int, nargs="+", default=[], help="of further repairs, in percent"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--worlds", type=int, default=67, help="each has three questions")
    parser.add_argument("--seed", type=int, default=2000)
    parser.add_argument(
        "--passages",
        type=pathlib.Path,
        help="MuSiQue as CacheBlend has it (default: generated text)",
    )
    options = parser.parse_args()
    if unknown := set(options.parts) - parts.keys():
        parser.error(f"there is no part {min(unknown)}; choose from {', '.join(parts)}")
    targets = Targets()
    for part in options.parts:
        parts[part](targets, options)
    return int(targets.missed > 0)


if __name__ == "__main__":
    sys.exit(main())
