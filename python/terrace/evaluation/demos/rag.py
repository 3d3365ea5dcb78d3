"""Answers questions over shuffled documents with a real model in vLLM's OpenAI server, by a full
prefill and with each repair method.

python -m terrace.evaluation.demos.rag
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import pathlib
import random
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass, field
from typing import Any

from terrace.engines.core.documents.methods import METHODS
from terrace.evaluation.demos.prefix import MODEL
from terrace.evaluation.process_group import exit_on_signals
from terrace.evaluation.rag_questions import PASSAGE_WORDS, SYSTEM, Question, World, filler, world
from terrace.evaluation.vllm_server import VllmServer
from terrace.local_node import LocalNode
from terrace.rag import chat_request
from terrace.rag.folder import Document
from terrace.rag.ingest import Ingest
from terrace.rag.server import RequestError, Server, ServerError

FULL = "full prefill"
REMARKS = {
    "cacheclip": "cacheclip also runs an auxiliary model, and its time includes that model.",
    "kvlink": "kvlink needs a model with the fine-tuning of its paper.",
}
EXAMPLES = """examples:
  tools/demo --rag
  tools/demo --rag --model HuggingFaceTB/SmolLM2-360M-Instruct --worlds 10 --methods query epic

exit codes: 0 every method loaded its documents, 1 one did not, 2 wrong usage or it could not run"""


@dataclass
class Row:
    seconds: list[float] = field(default_factory=list)  # to the first token
    right: int = 0
    loaded: int = 0  # tokens
    repaired: int = 0
    missing: int = 0


def ask(server: Server, documents: list[str], question: Question, method: str, row: Row) -> None:
    request = chat_request(
        SYSTEM,
        documents,
        question.text,
        repair=None if method == FULL else method,
        repair_anew=True,
    )
    request["messages"].append({"role": "assistant", "content": question.beginning})
    if method == FULL:  # with a salt of its own it finds no prefix
        request["extra_body"] = {"cache_salt": str(time.time_ns())}
    began = time.monotonic()
    response = server.chat(
        request, max_tokens=1, temperature=0, continue_final_message=True,
        add_generation_prompt=False,
    )  # fmt: skip
    row.seconds.append(time.monotonic() - began)
    word = response["choices"][0]["message"]["content"] or ""
    row.right += [each for each in question.candidates if each.startswith(word)] == [question.label]
    if method != FULL:
        reuse = response["kv_transfer_params"]["reuse"]
        if reuse["error"]:
            raise RequestError(f"{method}: {reuse['error']}")
        row.loaded += reuse["tokens_loaded"]
        row.repaired += reuse["tokens_repaired"]
        row.missing += reuse["tokens_computed"]


def store(server: Server, made: World, methods: list[str]) -> None:
    """As `python -m terrace ingest` does. Cache-Craft learns from an earlier request instead."""
    documents = [Document(str(number), text) for number, text in enumerate(made.documents)]
    for prefix in {0 if METHODS[name].alone else None for name in methods}:

        def request(text: str, prefix: int | None = prefix) -> dict[str, Any]:
            return chat_request(SYSTEM, [text], "", ingest="memory", shared_prefix=prefix)

        ingest = Ingest(documents, len(documents), request)
        ingest.run([server], 1, lambda: None)
        for why in (*ingest.totals.failures.values(), *ingest.errors.values()):
            raise RequestError(f"the ingest has failed: {why}")
    if "cachecraft" in methods:
        ask(server, made.documents, made.questions[0], "cachecraft", Row())


def measure(server: Server, options: argparse.Namespace) -> dict[str, Row]:
    rows, draw = {name: Row() for name in (FULL, *options.methods)}, random.Random(options.seed)
    for number in range(options.worlds):
        seed = options.seed + number
        made = world(seed, [filler(100 * seed + i, PASSAGE_WORDS) for i in range(30)])
        store(server, made, options.methods)
        for question in (each for each in made.questions if not each.two_hop):
            print(f"world {number + 1} of {options.worlds}: {question.text}", file=sys.stderr)
            documents = draw.sample(made.documents, len(made.documents))
            for name, row in rows.items():
                ask(server, documents, question, name, row)
    return rows


def summary(rows: dict[str, Row]) -> dict[str, dict[str, float]]:
    return {
        name: {
            "first_token_s": statistics.median(row.seconds),
            "right": row.right,
            "questions": len(row.seconds),
            "loaded_percent": 100 * row.loaded / max(1, row.loaded + row.missing),
            "repaired_percent": 100 * row.repaired / max(1, row.loaded),
        }
        for name, row in rows.items()
    }


def print_table(figures: dict[str, dict[str, float]]) -> None:
    print(f"{'method':13} first token  of full  loaded  repaired  right answers")
    for name, each in figures.items():
        print(
            f"{name:13} {each['first_token_s']:9.2f} s "
            f"{each['first_token_s'] / figures[FULL]['first_token_s']:8.2f} "
            f"{each['loaded_percent']:5.0f} % {each['repaired_percent']:7.0f} %  "
            f"{each['right']} of {each['questions']}"
        )
    print(
        "Each fact has two look-alikes in other documents, so a guess is right one time in three."
    )
    print("A few questions cannot rank the methods. docs/results.md has a larger sample.")
    for name, remark in REMARKS.items():
        if name in figures:
            print(remark)


def plot(figures: dict[str, dict[str, float]], path: pathlib.Path) -> None:
    """Raises OSError or subprocess.CalledProcessError."""
    data = "".join(
        f'"{name}" {each["first_token_s"]} {100 * each["right"] / each["questions"]}\n'
        for name, each in figures.items()
    )
    script = f"""$data << END\n{data}END
set terminal pngcairo size 1200,620 noenhanced
set multiplot layout 2,1
set style fill solid 0.7; set boxwidth 0.6; set grid ytics; set xtics scale 0; set lmargin 9
set title "Time to the first token"; set ylabel "seconds"; set yrange [0:*]
plot $data using 0:2:xtic(1) with boxes linecolor "#3573b9" notitle
set title "Right answers to {figures[FULL]["questions"]} questions"; set ylabel "percent"
set yrange [0:100]
plot $data using 0:3:xtic(1) with boxes linecolor "#3c9d5a" notitle, \\
     100.0 / 3 linecolor "black" dashtype 2 title "a guess"
"""
    drawn = subprocess.run(["gnuplot"], input=script.encode(), stdout=subprocess.PIPE, check=True)
    path.write_bytes(drawn.stdout)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="tools/demo --rag",
        description="Answers questions over six shuffled documents with each repair method.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--model", default=MODEL, help="a folder, or a name on the model hub (default %(default)s)")
    add("--auxiliary-model", default=MODEL, help="of cacheclip (default %(default)s)")
    add("--methods", nargs="+", choices=METHODS, default=list(METHODS), metavar="METHOD")
    add("--worlds", type=int, default=2, help="sets of documents, with 3 questions (default 2)")
    add("--seed", type=int, default=1)
    add("--plot", type=pathlib.Path, default="build/rag.png", metavar="FILE.png")
    add("--json", action="store_true", help="print the figures as JSON")
    options = parser.parse_args()
    exit_on_signals()
    if options.worlds < 1 or not options.plot.parent.is_dir():
        parser.error("--worlds must be at least 1, and the folder of --plot must exist")
    # The demo compares the methods, so it waits for its loads also on a busy machine.
    connector = {"document_variants": 1, "always_load": True, "find_deadline": 10}
    if "cacheclip" in options.methods:
        connector["auxiliary_model"] = options.auxiliary_model
    os.environ["no_proxy"] = f"127.0.0.1,{os.environ.get('no_proxy', '')}"
    print(f"starting a node, and vLLM with {options.model} (minutes on a CPU)", file=sys.stderr)
    with contextlib.ExitStack() as stack:
        node = stack.enter_context(LocalNode("--dram-bytes", "4GiB"))
        vllm = stack.enter_context(VllmServer(options.model, 2048, node.endpoint, connector))
        figures = summary(measure(Server(vllm.url), options))
    print(json.dumps(figures)) if options.json else print_table(figures)
    plot(figures, options.plot)
    print(f"the plot is in {options.plot}", file=sys.stderr)
    return 0 if all(figures[name]["loaded_percent"] > 0 for name in options.methods) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, OSError, RequestError, ServerError, subprocess.SubprocessError) as error:
        print(f"tools/demo --rag: {error}", file=sys.stderr)
        sys.exit(2)
