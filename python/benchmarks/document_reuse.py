#!/usr/bin/env python3
"""Measures the reuse of documents in a real vLLM over a real node.

speed:   the first token after six documents of 512 tokens from NVMe, beside a full prefill
pause:   the longest pause of another request's decoding meanwhile
quality: right answers, and the KL divergence from a full prefill, where facts have look-alikes

$(tools/engine-environment) python/benchmarks/document_reuse.py [speed] [pause] [quality]

quality prints a line of JSON for each answer on stderr, so an interrupted run keeps its results.

Exit codes: 0 done; 1 a target was missed, or the run failed."""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import pathlib
import random
import statistics
import sys
import tempfile
import time
from typing import Any

from vllm_rig import MODEL, LocalNode, Targets, ask, engine_on, forget, ingest, joined, sampling

DOCUMENTS, DOCUMENT_TOKENS, STEP_TOKENS = 6, 512, 512
METHODS = ("none", "epic", "cacheblend", "query")
METHODS_PERCENT = 15


def params_of(ranges: list[Any], method: str) -> dict[str, Any]:
    """`query` repairs as much as `cacheblend`, and no request hits the blocks of another."""
    amount = {"amount": METHODS_PERCENT} if method == "query" else {}
    return {"documents": ranges, "repair": method, "repair_anew": True, **amount}


class Bench:
    def __init__(self, engine: Any, node: LocalNode, options: argparse.Namespace) -> None:
        from terrace.evaluation.rag_questions import filler
        from transformers import AutoTokenizer

        self.engine, self.node, self.options = engine, node, options
        self.tokenizer = AutoTokenizer.from_pretrained(options.model)
        self.targets, self.methods = Targets(), options.methods or METHODS
        self.passages = [filler(i, 100) for i in range(500)]
        if options.passages:
            cases = json.loads(options.passages.read_text())
            self.passages = [passage["text"] for case in cases for passage in case["ctxs"]]
        self._draw = random.Random(options.seed)
        text = self.encode(" ".join(self._draw.sample(self.passages, 100))[:25_000])
        self._lead = self.encode("<|im_start|>user\nAnswer the question from the documents.\n")
        self._documents = [text[i * DOCUMENT_TOKENS :][:DOCUMENT_TOKENS] for i in range(DOCUMENTS)]

    def encode(self, text: str) -> list[int]:
        return list(self.tokenizer.encode(text, add_special_tokens=False))

    def long_prompt(self) -> tuple[list[int], list[list[int]]]:
        """Its documents are in a new order, and only on NVMe."""
        ingest(self.engine, self._lead, self._documents, "nvme")
        forget(self.engine)
        self.node.restart()
        while ask(self.engine, [5] * 9, {"documents": [[1, 5]]}, only=[]).reuse["error"]:
            time.sleep(0.2)
        time.sleep(2)  # the worker's client connects again, too
        self._draw.shuffle(self._documents)
        question = self.encode("Which of these places is the oldest, and who built it?<|im_end|>\n")
        tokens, ranges = joined(self._lead, self._documents, question, self.encode("\n\n"))
        return list(tokens), list(ranges)

    def speed(self) -> None:
        times: dict[str, list[float]] = {}
        for _, method in itertools.product(range(self.options.rounds), ("full", *self.methods)):
            tokens, ranges = self.long_prompt()
            if method == "full":
                reply = ask(self.engine, tokens, salt=str(time.time_ns()), only=[])
            else:
                reply = ask(self.engine, tokens, params_of(ranges, method), only=[])
                # While NVMe is slow, the engine computes a part of the first document.
                assert reply.reuse["tokens_computed"] < DOCUMENT_TOKENS, reply.reuse
            times.setdefault(method, []).append(reply.seconds)
        full = statistics.median(times["full"])
        for method, seconds in times.items():
            share = statistics.median(seconds) / full
            print(f"{method:11}", *(f"{each:6.2f} s" for each in seconds), f" {share:.3f}")
            if most := {"query": 0.35, "cacheblend": 0.35, "none": 0.10}.get(method):
                self.targets.check(f"first token with {method}", share, most=most)

    def _longest_pause(self, method: str) -> float:
        tokens, ranges = self.long_prompt()
        core = self.engine.llm.llm_engine
        core.add_request("decodes", {"prompt_token_ids": [5] * 9}, sampling(max_tokens=2000))
        while not core.step():
            pass
        prompt: dict[str, Any] = {"prompt_token_ids": tokens}
        params = params_of(ranges, method)
        if method == "full":
            prompt["cache_salt"], params = str(time.time_ns()), {}
        core.add_request("long", prompt, sampling(params))
        moments, answer = [time.monotonic()], None
        while answer is None:
            outputs = {output.request_id: output for output in core.step()}
            moments += [time.monotonic()] * ("decodes" in outputs)
            answer = outputs.get("long")
        core.abort_request(["decodes"])
        assert method == "full" or answer.kv_transfer_params["reuse"]["tokens_loaded"] > 0
        return max(after - before for before, after in itertools.pairwise(moments))

    def pause(self) -> None:
        pauses = {
            method: statistics.median(
                self._longest_pause(method) for _ in range(self.options.rounds)
            )
            for method in ("full", *self.methods)
        }
        print(f"beside a chunked prefill of {STEP_TOKENS} tokens a step: {pauses['full']:.2f} s")
        for method in self.methods:
            self.targets.check(f"pause with {method}", pauses[method] / pauses["full"], most=1.5)

    def quality(self) -> None:
        from terrace.evaluation.rag_questions import layout, world

        methods = dict.fromkeys(
            ("full", "none", "query", *(self.options.methods or (*METHODS, "kvlink")))
        )
        rows: dict[str, list[tuple[bool, float, bool]]] = {method: [] for method in methods}
        for seed in range(self.options.seed, self.options.seed + self.options.worlds):
            made = world(seed, self.passages)
            forget(self.engine)
            for number, question in enumerate(made.questions):
                tokens, ranges = layout(self.tokenizer, made.documents, question)
                documents = [tokens[begin:end] for begin, end in ranges]
                if number == 0:
                    ingest(self.engine, tokens[: ranges[0][0]], documents, "nvme")
                    if "kvlink" in methods:
                        ingest(self.engine, [], documents, "nvme", salt="kvlink")
                for method, row in rows.items():
                    params = params_of(ranges, method)
                    params = {} if method == "full" else params
                    salt = method if method in ("full", "kvlink") else None
                    reply = ask(self.engine, tokens, params, keep_cache=True, salt=salt)
                    got = reply.log_probabilities
                    if method == "full":
                        full = got
                    elif number == 0:
                        assert reply.reuse["tokens_loaded"] == sum(map(len, documents)), reply.reuse
                    label = self.encode(question.label)[0]
                    answer = {
                        "seed": seed, "question": number, "two_hop": question.two_hop,
                        "tokens": len(tokens), "method": method,
                        "right": int(got.argmax()) == label, "log_probability": float(got[label]),
                        "kl": float((full.exp() * (full - got)).sum()), "reuse": reply.reuse,
                    }  # fmt: skip
                    print(json.dumps(answer), file=sys.stderr, flush=True)
                    row.append((answer["right"], answer["kl"], question.two_hop))
        kl = {method: statistics.fmean(each[1] for each in row) for method, row in rows.items()}
        print("method      right single-hop answers  KL")
        for method, row in rows.items():
            right = [each[0] for each in row if not each[2]]
            print(f"{method:11} {sum(right):4} of {len(right)} {kl[method]:18.2f}")
        self.targets.check("KL of query, of none", kl["query"] / kl["none"], most=0.75)
        if "kvlink" in kl:
            self.targets.check(
                "KL of none, of documents alone", kl["none"] / kl["kvlink"], most=0.75
            )


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("parts", nargs="*", default=["speed", "pause", "quality"])
    parser.add_argument("--model", default=MODEL)
    parser.add_argument(
        "--methods", nargs="+", help=f"default: {' '.join(METHODS)}, and kvlink for quality"
    )
    parser.add_argument("--dtype", default="bfloat16", choices=("bfloat16", "float32"))
    parser.add_argument("--upcast", action="store_true", help="as for `python -m terrace quality`")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--worlds", type=int, default=30)
    parser.add_argument("--seed", type=int, default=2000)
    parser.add_argument(
        "--passages",
        type=pathlib.Path,
        help="MuSiQue as CacheBlend has it (default: generated text)",
    )
    options, missed = parser.parse_args(), 0
    from terrace.evaluation.quality.upcast import Upcast

    for part in options.parts:
        tokens, dram = (1280, "768MiB") if part == "quality" else (4096, "2GiB")
        arguments = {
            "dtype": options.dtype, "max_model_len": tokens, "kv_cache_memory_bytes": 576 << 20,
            "max_num_seqs": 256, "max_logprobs": -1, "block_size": 128,
            "max_num_batched_tokens": STEP_TOKENS if part == "pause" else tokens,
        }  # fmt: skip
        connector = {"always_load": part == "quality"}
        with (
            tempfile.TemporaryDirectory() as data,
            LocalNode(
                "--dram-bytes", dram, "--nvme-bytes", "4GiB", "--data-directory", data
            ) as node,
            Upcast() if options.upcast else contextlib.nullcontext(),
            engine_on(node, options.model, connector, **arguments) as engine,
        ):
            bench = Bench(engine, node, options)
            {"speed": bench.speed, "pause": bench.pause, "quality": bench.quality}[part]()
            missed += bench.targets.missed
    return int(missed > 0)


if __name__ == "__main__":
    sys.exit(main())
