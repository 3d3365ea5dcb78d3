"""Asks a real model about a long text, over HTTP, in two OpenAI servers of vLLM. The second one
loads the KV that the first one computed. Then the node is killed during a load.

python -m terrace.evaluation.demos.prefix
"""

from __future__ import annotations

import argparse
import contextlib
import json
import pathlib
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from terrace.evaluation.process_group import exit_on_signals
from terrace.evaluation.vllm_server import BLOCK_TOKENS, VllmServer, metric
from terrace.local_node import LocalNode

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
MODEL_BYTES = "270 MB"
QUESTIONS = ("What is this text about?", "Which words does it define?")
ANSWER_TOKENS = 24
LOAD_SECONDS = 0.8  # of the load that is cut; its deadline is longer
EXAMPLES = """examples:
  python -m terrace.evaluation.demos.prefix
  python -m terrace.evaluation.demos.prefix --text book.txt --tokens 8000
  python -m terrace.evaluation.demos.prefix --model /models/llama-8b --endpoints 10.0.0.1:7410

exit codes: 0 every check passed, 1 a check failed, 2 wrong usage or it could not run"""


def ask(server: VllmServer, text: list[int], question: str) -> dict[str, Any]:
    prompt = text + server.tokenize(f"\n\n{question}\n")
    line = {"question": question, "prompt_tokens": len(prompt)}
    return line | server.complete(prompt, ANSWER_TOKENS)


def until_saved(server: VllmServer, blocks: float) -> None:
    """The connector stores in the background, and counts that in the engine's next steps."""
    end = time.monotonic() + 30
    while server.counter("blocks_saved") < blocks and time.monotonic() < end:
        server.complete([0], 1)
        time.sleep(0.2)


def kill_during_a_load(
    server: VllmServer, node: LocalNode, config: pathlib.Path, text: list[int]
) -> dict[str, Any]:
    """A load takes milliseconds. So the node starts again with a limit on its speed, and without
    views, which no limit slows down."""
    size = server.counter("bytes_loaded") / len(QUESTIONS)
    config.write_text(
        f'view_bytes_max = "4KiB"\n[[tenant]]\nname = "default"\n'
        f"bytes_per_s_max = {max(1 << 20, int(size / LOAD_SECONDS))}\n"
    )
    node.restart()
    end = time.monotonic() + 60
    while metric(node.metrics_port, "terrace_server_sessions") < 2 and time.monotonic() < end:
        time.sleep(0.2)  # the scheduler and the worker connect again
    saved = server.counter("blocks_saved")
    ask(server, text, QUESTIONS[0])  # stores what vLLM's own cache has
    until_saved(server, saved + len(text) // BLOCK_TOKENS)
    server.forget()
    before = {name: server.counter(name) for name in ("blocks_loaded", "blocks_load_failed")}
    sent = "terrace_server_paced_bytes_total"
    kill_at = metric(node.metrics_port, sent) + size / 2
    with ThreadPoolExecutor(1) as thread:
        asked = thread.submit(ask, server, text, QUESTIONS[0])
        while metric(node.metrics_port, sent) < kill_at and not asked.done():
            time.sleep(0.01)
        node.kill()
        line = asked.result()
    server.complete([0], 1)  # the counters are a step behind
    return line | {name: server.counter(name) - count for name, count in before.items()}


def run(options: argparse.Namespace, stack: contextlib.ExitStack) -> dict[str, Any]:
    """The answers: "cold", "warm", and with a node of its own "killed"."""
    endpoints, node = options.endpoints, None
    config = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory())) / "node.toml"
    if not endpoints:
        config.touch()
        node = stack.enter_context(LocalNode("--dram-bytes", "2GiB", "--config", str(config)))
        endpoints = node.endpoint
    content = pathlib.Path(options.text).read_text(errors="replace")
    print(f"first server: computes the KV of {options.tokens} tokens", file=sys.stderr)
    with VllmServer(options.model, options.tokens + 256, endpoints) as server:
        # No token has 16 characters on average, and the server refuses long texts.
        text = server.tokenize(content[: 16 * options.tokens])[: options.tokens]
        answers: dict[str, Any] = {"cold": ask(server, text, QUESTIONS[0]), "warm": []}
        until_saved(server, len(text) // BLOCK_TOKENS)
    print("second server: a new process, which loads them", file=sys.stderr)
    with VllmServer(options.model, options.tokens + 256, endpoints) as server:
        for question in QUESTIONS:
            server.forget()  # only Terrace may help
            answers["warm"].append(ask(server, text, question))
        if node is not None:
            print("second server: the node is killed during a load", file=sys.stderr)
            answers["killed"] = kill_during_a_load(server, node, config, text)
    return answers


def report(
    cold: dict[str, Any], warm: list[dict[str, Any]], killed: dict[str, Any] | None = None
) -> dict[str, bool]:
    """Prints the answers side by side. Returns the checks."""
    rows = [("first server", cold), *(("second server", line) for line in warm)]
    print(f"\n{'':32}{'tokens found':>14}{'first token':>14}   answer")
    for name, line in rows + ([("node killed", killed)] if killed else []):
        found = f"{line['cached_tokens']} of {line['prompt_tokens']}"
        print(
            f"{name + ', ' + line['question'][:14] + '..':32}{found:>14}"
            f"{line['first_token_s']:>12.2f} s   {line['answer'][:50]!r}"
        )
    if killed:
        print("The killed node delivered only a part of what was found. The rest was computed.")
    full = cold["prompt_tokens"] // BLOCK_TOKENS * BLOCK_TOKENS
    checks = {
        "the first engine found nothing": cold["cached_tokens"] == 0,
        "the second engine found every full block": warm[0]["cached_tokens"] >= 0.95 * full,
        "it gave the same answer": warm[0]["answer"] == cold["answer"],
        "its first token came in a third of the time":
            warm[0]["first_token_s"] <= cold["first_token_s"] / 3,
        "another question about the text was faster, too":
            warm[1]["first_token_s"] <= cold["first_token_s"] / 3,
    }  # fmt: skip
    if killed:
        loaded, failed = killed["blocks_loaded"], killed["blocks_load_failed"]
        cut = f"the node died during a load: {loaded:.0f} blocks arrived, {failed:.0f} did not"
        checks[cut] = failed > 0
        checks["the answer was the same then, too"] = killed["answer"] == cold["answer"]
    return checks


def default_text() -> str:
    """A text that is on this machine: a page of this project, or the source of a Python module."""
    docs = pathlib.Path(__file__).parents[4] / "docs"
    page = docs / "reference/formats.md"
    return str(page if page.exists() else pathlib.Path(argparse.__file__))


def add_model_and_text(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--model",
        default=MODEL,
        help=f"a folder, or a name on the model hub (default {MODEL}, {MODEL_BYTES})",
    )
    parser.add_argument("--text", default=default_text(), metavar="FILE")


def conclude(checks: dict[str, bool], figures: dict[str, Any] | None) -> int:
    """Prints the figures as JSON, if there are any, and the checks. Returns the exit code."""
    if figures is not None:
        print(json.dumps(figures | {"checks": checks}))
    for text, passed in checks.items():
        print(f"{'ok    ' if passed else 'FAILED'} {text}")
    count = sum(checks.values())
    print(f"{count} of {len(checks)} checks passed")
    return 0 if count == len(checks) else 1


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m terrace.evaluation.demos.prefix",
        description="Two vLLM servers answer questions about a text. The second one loads the KV "
        "that the first one computed. Then the node is killed during a load.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add_model_and_text(parser)
    parser.add_argument(
        "--tokens", type=int, default=4000, help="of the text (default %(default)s)"
    )
    parser.add_argument("--endpoints", help="running nodes (default: starts one, and kills it)")
    parser.add_argument("--json", action="store_true", help="print the figures as JSON")
    options = parser.parse_args()
    exit_on_signals()
    with contextlib.ExitStack() as stack:
        answers = run(options, stack)
    return conclude(report(**answers), answers if options.json else None)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, OSError, ValueError) as error:
        sys.exit(f"demo: {error}")
