"""`python -m terrace demo`: one engine stores the KV of a prompt, a second one loads it layer by
layer, also after the node was killed."""

from __future__ import annotations

import argparse
import contextlib
import ctypes
import json
import mmap
import os
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

from terrace._library import KEYS_PER_REQUEST_MAX
from terrace.client import Client
from terrace.errors import Error, Status
from terrace.evaluation.demos import semantic
from terrace.evaluation.process_group import exit_on_signals
from terrace.identity import Fingerprint, Layer
from terrace.local_node import LocalNode
from terrace.namespace import Plane, Pool
from terrace.operation import Result

LAYERS = 16
BLOCK_TOKENS = 16  # also of a chunk
KV_HEADS, HEAD_DIM = 8, 128
BLOCK_BYTES = BLOCK_TOKENS * 2 * KV_HEADS * HEAD_DIM * 2  # K and V of one layer in bf16
FINGERPRINT = Fingerprint(
    model_id="terrace-demo",
    tokens_per_chunk=BLOCK_TOKENS,
    layers=[Layer(KV_HEADS, HEAD_DIM, joined=True)] * LAYERS,
)
ROUNDS = 5  # the median counts
SECONDS_MAX = 30.0  # of one operation
AT_ONCE = 0.5  # seconds in which an operation must miss while there is no node
MIB = 1 << 20

EXAMPLES = """examples:
  python -m terrace demo
  python -m terrace demo --tokens 4096 --json
  python -m terrace demo --endpoints 10.0.0.1:7410,10.0.0.2:7410
  python -m terrace demo --semantic
  python -m terrace demo --semantic --questions faq.csv --server 10.0.0.1:8000

exit codes: 0 every check passed, 1 a check failed, 2 wrong usage or it could not run"""


class PagedCache:
    """An engine's KV cache: for each layer one plane, divided into blocks."""

    def __init__(self, blocks: int) -> None:
        self.blocks = blocks
        self.planes = [mmap.mmap(-1, blocks * BLOCK_BYTES) for _ in range(LAYERS)]
        self.addresses = [
            ctypes.addressof(ctypes.c_char.from_buffer(plane)) for plane in self.planes
        ]
        self.pool = Pool(
            [
                Plane(address, BLOCK_BYTES, BLOCK_BYTES, blocks, layer)
                for layer, address in enumerate(self.addresses)
            ]
        )

    def compute(self) -> None:
        """Stands for the model."""
        for plane in self.planes:
            plane[:] = os.urandom(len(plane))

    def clear(self) -> None:
        for address, plane in zip(self.addresses, self.planes, strict=True):
            ctypes.memset(address, 0, len(plane))

    def copy_from(self, other: PagedCache) -> None:
        for to, from_, plane in zip(self.addresses, other.addresses, self.planes, strict=True):
            ctypes.memmove(to, from_, len(plane))

    def equals_reversed(self, other: PagedCache) -> bool:
        """Whether the blocks are those of `other` in reverse order."""
        blocks = [slice(i * BLOCK_BYTES, (i + 1) * BLOCK_BYTES) for i in range(self.blocks)]
        return all(
            mine[here] == theirs[there]
            for mine, theirs in zip(self.planes, other.planes, strict=True)
            for here, there in zip(blocks, reversed(blocks), strict=True)
        )


def median_seconds(call: Callable[[], object]) -> float:
    times = []
    for _ in range(ROUNDS):
        begin = time.perf_counter()
        call()
        times.append(time.perf_counter() - begin)
    return statistics.median(times)


def milliseconds(seconds: float) -> str:
    return f"{seconds * 1000:.1f} ms"


def speed(bytes_: int, seconds: float) -> str:
    return f"{milliseconds(seconds)}, {bytes_ / seconds / 1e9:.1f} GB/s"


class Demo:
    """`node` is the demo's own, which it may kill; None: `endpoints` are someone's."""

    def __init__(self, endpoints: str, node: LocalNode | None, tokens: int, talk: bool) -> None:
        self._talk = talk
        self._node = node
        self.chunks = tokens // BLOCK_TOKENS
        self.bytes = self.chunks * LAYERS * BLOCK_BYTES
        self.checks: dict[str, bool] = {}
        self.figures: dict[str, float] = {"chunks": self.chunks, "bytes": self.bytes}
        self._stored, self._loaded = PagedCache(self.chunks), PagedCache(self.chunks)
        # Two engines. They have nothing in common but the nodes.
        self._writer, self._reader = (
            Client(endpoints, deadline=SECONDS_MAX, wait_for_node=True) for _ in range(2)
        )
        self._there = self._writer.namespace(FINGERPRINT.model_id, FINGERPRINT)
        self._here = self._reader.namespace(FINGERPRINT.model_id, FINGERPRINT)
        # Random tokens, so that no earlier run has stored them.
        self._keys = self._here.prefix_keys(random.choices(range(1 << 17), k=tokens))

    def run(self) -> None:
        cold = self._match()
        self._check("a new prompt is a miss", cold.ok and cold.longest == 0)
        try:
            self._store()
            warm = self._match()
            self._check("the second engine finds every chunk", warm.longest == self.chunks)
            self._load()
            self._show(cold, warm)
            if self._node is None:
                self._say("\nThe demo does not kill a node that it did not start.")
            else:
                self._outage(self._node)
        finally:
            with contextlib.suppress(Error):
                self._there.erase(self._keys).wait()

    def _say(self, line: str) -> None:
        if self._talk:
            print(line, flush=True)

    def _check(self, name: str, passed: bool) -> None:
        self.checks[name] = passed
        if not passed:
            self._say(f"FAILED: {name}")

    def _match(self) -> Result:
        return self._here.match(self._keys).wait()

    def _store(self) -> None:
        self._stored.compute()
        durability = "memory" if self._node is None else "nvme"  # to survive the kill
        put = self._there.put_blocks(
            self._keys, self._stored.pool, range(self.chunks), durability=durability
        )
        result = put.wait()
        self._check("the first engine stores its KV", result.ok)
        self.figures["store_seconds"] = result.elapsed

    def _fetch(self) -> tuple[Result, float]:
        """Loads all chunks into the second cache. Also returns when its first layer was ready."""
        begin = time.perf_counter()
        blocks = range(self.chunks - 1, -1, -1)  # wherever the engine has free blocks
        fetch = self._here.fetch_blocks(self._keys, self._loaded.pool, blocks)
        fetch.wait_layer(0, SECONDS_MAX)
        first = time.perf_counter() - begin
        for layer in range(1, LAYERS):  # an engine runs the previous layer meanwhile
            fetch.wait_layer(layer, SECONDS_MAX)
        return fetch.wait(), first

    def _load(self) -> None:
        self._loaded.clear()
        firsts: list[float] = []
        seconds = median_seconds(lambda: firsts.append(self._fetch()[1]))
        self._check("every byte is correct", self._loaded.equals_reversed(self._stored))
        self.figures["first_layer_seconds"] = statistics.median(firsts)
        self.figures["load_seconds"] = seconds
        self.figures["memcpy_seconds"] = median_seconds(
            lambda: self._loaded.copy_from(self._stored)
        )

    def _show(self, cold: Result, warm: Result) -> None:
        figures = self.figures
        rows = [
            ("", "cold", "warm"),
            (
                "chunks found",
                f"{cold.longest} of {self.chunks}",
                f"{warm.longest} of {self.chunks}",
            ),
            ("lookup", milliseconds(cold.elapsed), milliseconds(warm.elapsed)),
            ("KV", "the engine computes it", f"{self.bytes >> 20} MiB loaded"),
            ("first layer ready", "", milliseconds(figures["first_layer_seconds"])),
            ("all layers ready", "", speed(self.bytes, figures["load_seconds"])),
            ("memcpy of these bytes", "", speed(self.bytes, figures["memcpy_seconds"])),
        ]
        self._say("")
        for name, left, right in rows:
            self._say(f"{name:24}{left:26}{right}".rstrip())

    def _outage(self, node: LocalNode) -> None:
        node.kill()
        begin = time.perf_counter()
        try:
            status = self._match().status
        except Error as error:  # refused, because the client already skips the node
            status = error.status
        missed = time.perf_counter() - begin
        at_once = status is Status.UNAVAILABLE and missed < AT_ONCE
        self._say(
            f"\nThe node is killed. A lookup ends after {milliseconds(missed)}: {status.name}."
        )
        self._check("without a node a lookup ends at once", at_once)

        begin = time.perf_counter()
        node.start()
        found = self._until_found(begin + SECONDS_MAX)
        back = time.perf_counter() - begin
        self._check("hits return after a restart", found == self.chunks)
        self._loaded.clear()
        result, _ = self._fetch()
        self._say(
            f"The node starts again. After {milliseconds(back)} it has {found} of {self.chunks} "
            f"chunks,\nand loads them from its NVMe tier in {speed(self.bytes, result.elapsed)}."
        )
        self._check("every byte survived", self._loaded.equals_reversed(self._stored))
        self.figures["miss_seconds"] = missed
        self.figures["restart_seconds"] = back
        self.figures["nvme_load_seconds"] = result.elapsed

    def _until_found(self, end: float) -> int:
        found = 0
        while found < self.chunks and time.perf_counter() < end:
            with contextlib.suppress(Error):
                found = self._match().longest
            time.sleep(0.01)
        return found


def start_node(stack: contextlib.ExitStack, directory: str, tokens: int) -> LocalNode:
    """A node whose files are removed with `stack`."""
    try:
        folder = tempfile.TemporaryDirectory(prefix="terrace-demo-", dir=directory)
    except OSError as error:
        raise RuntimeError(
            f"cannot make the node's files in {directory}: {error.strerror}; "
            "name another directory with --directory"
        ) from error
    files = stack.enter_context(folder)
    kv_bytes = tokens // BLOCK_TOKENS * LAYERS * BLOCK_BYTES
    size = str(max(256 * MIB, -(-kv_bytes // (64 * MIB)) * 128 * MIB))  # twice the KV
    node = LocalNode("--data-directory", files, "--nvme-bytes", size, "--dram-bytes", size)
    stack.callback(node.kill)
    return node


def run(options: argparse.Namespace) -> int:
    exit_on_signals()
    if options.semantic:
        return semantic.run(options)
    for name in sorted(vars(options).keys() & semantic.DEFAULTS.keys()):
        option = "--" + name.replace("_", "-")
        print(f"python -m terrace demo: {option} needs --semantic", file=sys.stderr)
        return 2
    talk = not options.json
    try:
        with contextlib.ExitStack() as stack:
            node = None
            if options.endpoints is None:
                node = start_node(stack, options.directory, options.tokens)
            demo = Demo(node.endpoint if node else options.endpoints, node, options.tokens, talk)
            demo.run()
    except (Error, OSError, RuntimeError) as error:
        print(f"python -m terrace demo: {error}", file=sys.stderr)
        return 2
    passed = sum(demo.checks.values())
    if options.json:
        print(
            json.dumps(
                {**demo.figures, "checks": demo.checks, "passed": passed == len(demo.checks)}
            )
        )
    elif passed == len(demo.checks):
        print(f"\nAll {passed} checks passed.")
    else:
        print(f"\n{len(demo.checks) - passed} of {len(demo.checks)} checks FAILED.")
    return 0 if passed == len(demo.checks) else 1


def prompt_tokens(text: str) -> int:
    """A number of tokens that one operation can name."""
    tokens = int(text)
    if not BLOCK_TOKENS <= tokens <= KEYS_PER_REQUEST_MAX * BLOCK_TOKENS:
        raise argparse.ArgumentTypeError(f"{BLOCK_TOKENS} to {KEYS_PER_REQUEST_MAX * BLOCK_TOKENS}")
    return tokens


def add_command(commands: Any) -> None:
    parser = commands.add_parser(
        "demo",
        help="store the KV of a prompt, load it, and kill the node meanwhile",
        description="One engine stores the KV of a prompt, a second one loads it layer by layer. "
        "Then the node is killed and started again.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--endpoints",
        metavar="HOST:PORT,...",
        help="running nodes, which are not killed; default: a node of the demo's own",
    )
    parser.add_argument(
        "--tokens", type=prompt_tokens, default=1024, help="tokens of the prompt (1024: 64 MiB)"
    )
    parser.add_argument(
        "--directory", default="/var/tmp", help="directory for the node's files (/var/tmp)"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    semantic.add_options(parser)
    parser.set_defaults(run=run)
