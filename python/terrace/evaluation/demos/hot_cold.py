"""Gives a real vLLM the same node memory in each form, and counts the conversations that it holds.

python -m terrace.evaluation.demos.hot_cold
"""

from __future__ import annotations

import argparse
import pathlib
import random
import statistics
import sys
from dataclasses import asdict, dataclass
from pydoc_data.topics import topics

from terrace.evaluation.demos.prefix import MODEL, conclude, until_saved
from terrace.evaluation.process_group import exit_on_signals
from terrace.evaluation.vllm_server import BLOCK_TOKENS, VllmServer
from terrace.local_node import LocalNode

FORMS = ("plain", "exact", "hot")
ANSWER_TOKENS = 6
EXAMPLES = """examples:
  tools/demo --hot-cold
  tools/demo --hot-cold --model HuggingFaceTB/SmolLM2-360M-Instruct --dram-mib 28
  tools/demo --hot-cold --conversations 20 --tokens 1024 --dram-mib 192

exit codes: 0 every check passed, 1 a check failed, 2 wrong usage or it could not run"""


@dataclass
class Row:
    held: int  # conversations of which every full block was loaded
    hit_share: float  # of all tokens
    first_token_s: float  # mean
    hit_first_token_s: float  # median of the held conversations
    right: int  # answers
    right_computed: int  # the same without a cache
    same: int  # answers of held conversations that equal the computed ones


def conversations(server: VllmServer, options: argparse.Namespace) -> list[tuple[list[int], str]]:
    """Each has a text with a planted number, and asks for it."""
    text = "".join(topics.values())
    if options.text:
        text = pathlib.Path(options.text).read_text(errors="replace")
    draw, made = random.Random(1), []
    for number in range(options.conversations):
        secret, at = str(draw.randrange(10000, 100000)), draw.randrange(len(text) // 2 + 1)
        body = server.tokenize(f"{number}. {text[at : at + 16 * options.tokens]}")
        if len(body) < options.tokens:
            raise ValueError(f"the text is too short for {options.tokens} tokens: lower --tokens")
        cut = draw.randrange(options.tokens // 8, options.tokens * 3 // 4)
        fact = server.tokenize(f"\nThe secret number of the walrus is {secret}.\n")
        question = server.tokenize("\nThe secret number of the walrus is")
        made.append(((body[:cut] + fact + body[cut:])[: options.tokens] + question, secret))
    return made


def measure(form: str, options: argparse.Namespace) -> Row:
    # A short conversation would be one run, which `hot` loads exactly.
    connector = {"kv_form": form, "always_load": True, "run_tokens": 0}
    with (
        LocalNode("--dram-bytes", f"{options.dram_mib}MiB") as node,
        VllmServer(
            options.model, options.tokens + 64, node.endpoint, connector, "bfloat16"
        ) as server,
    ):
        asked = conversations(server, options)
        print(f"{form}: computes and stores {len(asked)} conversations", file=sys.stderr)
        computed = []
        for prompt, _ in asked:
            saved = server.counter("blocks_saved")
            computed.append(server.complete(prompt, ANSWER_TOKENS, "high")["answer"])
            until_saved(server, saved + options.tokens // BLOCK_TOKENS)
        print(f"{form}: asks each again", file=sys.stderr)
        server.forget()  # only Terrace may help
        # What a miss stores must not displace the conversations that are still to be asked.
        again = [server.complete(prompt, ANSWER_TOKENS, "low") for prompt, _ in asked]
    full = options.tokens // BLOCK_TOKENS * BLOCK_TOKENS
    held = [i for i, line in enumerate(again) if line["cached_tokens"] >= full]
    secrets = [secret for _, secret in asked]
    return Row(
        len(held),
        statistics.mean(line["cached_tokens"] / full for line in again),
        statistics.mean(line["first_token_s"] for line in again),
        statistics.median([again[i]["first_token_s"] for i in held] or [0]),
        sum(secret in line["answer"] for secret, line in zip(secrets, again, strict=True)),
        sum(secret in answer for secret, answer in zip(secrets, computed, strict=True)),
        sum(again[i]["answer"] == computed[i] for i in held),
    )


def report(rows: dict[str, Row], count: int) -> dict[str, bool]:
    """Prints the table. Returns the checks."""
    print(f"\n{'':6}{'held':>9}{'hits':>7}{'first token':>13}{'of a hit':>10}", end="")
    print(f"{'right (computed)':>18}{'same as computed':>18}")
    for form, row in rows.items():
        print(
            f"{form:6}{f'{row.held} of {count}':>9}{row.hit_share:>7.0%}"
            f"{row.first_token_s:>11.2f} s{row.hit_first_token_s:>8.2f} s"
            f"{f'{row.right} ({row.right_computed})':>18}{f'{row.same} of {row.held}':>18}"
        )
    plain, exact, hot = (rows[form] for form in FORMS)
    return {
        "plain holds some conversations, but not all": 0 < plain.held < count,
        "exact has more hits in the same memory": exact.hit_share > 1.15 * plain.hit_share,
        "hot has twice as many": hot.hit_share >= 2 * plain.hit_share,
        "hot loses at most two right answers": hot.right >= hot.right_computed - 2,
    }


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is no whole number above 0")
    return int(text)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="tools/demo --hot-cold",
        description="vLLM stores more conversations than a node's DRAM holds, and is asked each "
        "again: with plain chunks, with both parts, and with hot parts. `python -m terrace "
        "quality` measures the quality more finely.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--model", default=MODEL, help=f"a folder or a name (default {MODEL})")
    parser.add_argument("--text", metavar="FILE", help="default: Python's own help texts")
    # The defaults are small, because a CPU without bfloat16 instructions computes slowly.
    for name, default, what in (
        ("--conversations", 9, "to store"),
        ("--tokens", 160, "of each conversation"),
        ("--dram-mib", 16, "of the node, which has no other tier; below 64, or a multiple of 64"),
    ):
        parser.add_argument(
            name, type=positive, default=default, help=f"{what} (default {default})"
        )
    parser.add_argument("--json", action="store_true", help="print the figures as JSON")
    options = parser.parse_args()
    exit_on_signals()
    try:
        rows = {form: measure(form, options) for form in FORMS}
    except (RuntimeError, OSError, ValueError) as error:
        parser.exit(2, f"{parser.prog}: {error}\n")
    figures = {form: asdict(row) for form, row in rows.items()}
    return conclude(report(rows, options.conversations), figures if options.json else None)


if __name__ == "__main__":
    sys.exit(main())
