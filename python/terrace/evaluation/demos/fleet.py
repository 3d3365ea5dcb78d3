"""Two vLLM servers, each with its own node, behind vllm-router. Conversations return after the
servers have emptied their own caches. The router sends them in turn, and then by cache.

python -m terrace.evaluation.demos.fleet
"""

from __future__ import annotations

import argparse
import contextlib
import importlib.util
import pathlib
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from terrace.evaluation.demos.prefix import add_model_and_text, conclude
from terrace.evaluation.process_group import exit_on_signals
from terrace.evaluation.vllm_server import BLOCK_TOKENS, EVENTS, Router, VllmServer
from terrace.local_node import LocalNode

ANSWER_TOKENS = 8
SETTLE_SECONDS = 30
EXAMPLES = """examples:
  python -m terrace.evaluation.demos.fleet
  python -m terrace.evaluation.demos.fleet --conversations 16 --tokens 2000 --json

exit codes: 0 every check passed, 1 a check failed or it could not run, 2 wrong usage"""


def seconds_until(condition: Callable[[], bool]) -> float:
    began = time.monotonic()
    while not condition() and time.monotonic() - began < SETTLE_SECONDS:
        time.sleep(0.02)
    return time.monotonic() - began


def announced(server: VllmServer) -> float:
    """The blocks of its node that routers know now."""
    return server.counter("blocks_announced") - server.counter("blocks_withdrawn")


def first_turns(
    servers: Sequence[VllmServer], text: list[int], names: Sequence[str]
) -> list[list[int]]:
    """Gives the conversations to the servers in turn. Returns the prompts of their second turns."""
    before, prompts = sum(map(announced, servers)), []
    for number, name in enumerate(names):
        server = servers[number % len(servers)]
        prompt = (server.tokenize(f"{name}:\n") + text)[: len(text)]
        answer = server.complete(prompt, ANSWER_TOKENS)["answer"]
        prompts.append(prompt + server.tokenize(f" {answer}\n\nWhat is this text about?\n"))
    blocks = before + len(names) * (len(text) // BLOCK_TOKENS)
    seconds_until(lambda: sum(map(announced, servers)) >= blocks)
    for server in servers:
        server.forget()  # only Terrace may help
    time.sleep(1)  # the router hears of that
    return prompts


def second_turns(router: Router, prompts: Sequence[list[int]], stored: int) -> dict[str, Any]:
    """`stored`: the tokens of each that its node has."""
    # Those of the first server return first. So routing in turn finds half of them, as chance does.
    lines = [router.complete(prompt, ANSWER_TOKENS) for prompt in (*prompts[::2], *prompts[1::2])]
    times = [line["first_token_s"] for line in lines]
    return {
        "conversations": len(lines),
        "hits": sum(line["cached_tokens"] >= stored for line in lines),
        "tokens_found": sum(line["cached_tokens"] for line in lines),
        "tokens": sum(map(len, prompts)),
        "first_token_mean_s": statistics.mean(times),
        "first_token_max_s": max(times),
    }


def start_servers(
    options: argparse.Namespace, nodes: Sequence[LocalNode], stack: contextlib.ExitStack
) -> list[VllmServer]:
    def start(node: LocalNode) -> VllmServer:
        # Two servers may share one GPU.
        share = ("--gpu-memory-utilization", "0.4")
        server = VllmServer(
            options.model, options.tokens + 256, node.endpoint, arguments=(*EVENTS, *share)
        )
        return stack.enter_context(server)

    with ThreadPoolExecutor(len(nodes)) as threads:
        return list(threads.map(start, nodes))


def run(options: argparse.Namespace, stack: contextlib.ExitStack) -> dict[str, Any]:
    content = pathlib.Path(options.text).read_text(errors="replace")
    nodes = [stack.enter_context(LocalNode("--dram-bytes", "2GiB")) for _ in range(2)]
    print("starting two servers", file=sys.stderr)
    servers = start_servers(options, nodes, stack)
    text = servers[0].tokenize(content[: 16 * options.tokens])[: options.tokens]
    if len(text) < 2 * BLOCK_TOKENS:
        raise ValueError(f"{options.text} has {len(text)} tokens; {2 * BLOCK_TOKENS} are needed")
    figures: dict[str, Any] = {}
    in_turn = ["--policy", "round_robin", "--worker-urls", *(server.url for server in servers)]
    routers = {"in turn": Router(in_turn), "by cache": Router.by_cache(servers, options.model)}
    for name, router in routers.items():
        print(f"routing {name}", file=sys.stderr)
        with router:
            names = [f"{number} {name}" for number in range(options.conversations)]
            prompts = first_turns(servers, text, names)
            figures[name] = second_turns(router, prompts, len(text) // BLOCK_TOKENS * BLOCK_TOKENS)
            if name == "by cache":
                print("killing a node", file=sys.stderr)
                nodes[0].kill()
                figures["withdrawn_s"] = seconds_until(lambda: announced(servers[0]) == 0)
                figures["answered"] = bool(router.complete(prompts[0], ANSWER_TOKENS)["answer"])
    return figures


def report(figures: dict[str, Any]) -> dict[str, bool]:
    """Prints the table. Returns the checks."""
    by_cache, in_turn = figures["by cache"], figures["in turn"]
    print(f"\n{'routing':10}{'hits':>10}{'tokens found':>20}{'first token':>14}{'slowest':>10}")
    for name in ("by cache", "in turn"):
        row = figures[name]
        hits, found = "{hits} of {conversations}", "{tokens_found:,} of {tokens:,}"
        print(
            f"{name:10}{hits.format(**row):>10}{found.format(**row):>20}"
            f"{row['first_token_mean_s']:>12.2f} s{row['first_token_max_s']:>8.2f} s"
        )
    return {
        "by cache, at least 95 % of the conversations reached their KV":
            by_cache["hits"] >= 0.95 * by_cache["conversations"],
        "in turn, fewer did": in_turn["hits"] < by_cache["hits"],
        "by cache, the first token came sooner":
            by_cache["first_token_mean_s"] < in_turn["first_token_mean_s"],
        f"a killed node's blocks were withdrawn within 2 s: {figures['withdrawn_s']:.2f} s":
            figures["withdrawn_s"] <= 2,
        "a conversation of that node was answered": figures["answered"],
    }  # fmt: skip


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m terrace.evaluation.demos.fleet",
        description="vllm-router sends returning conversations to two vLLM servers: by cache, and "
        "in turn. The nodes are no cluster, so a server finds only the KV of its own node.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add_model_and_text(parser)
    parser.add_argument("--tokens", type=int, default=1000, help="of a first turn (default 1000)")
    parser.add_argument("--conversations", type=int, default=8, help="at least 4 (default 8)")
    parser.add_argument("--json", action="store_true", help="print the figures as JSON")
    options = parser.parse_args()
    exit_on_signals()
    if options.conversations < 4 or options.tokens < 2 * BLOCK_TOKENS:
        parser.error(f"give at least 4 conversations and {2 * BLOCK_TOKENS} tokens")
    if importlib.util.find_spec("vllm_router") is None:
        raise RuntimeError("the router is missing: pip install vllm-router==0.1.17")
    with contextlib.ExitStack() as stack:
        figures = run(options, stack)
    return conclude(report(figures), figures if options.json else None)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, OSError, ValueError) as error:
        sys.exit(f"fleet_demo: {error}")
