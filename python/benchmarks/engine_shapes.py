#!/usr/bin/env python3
"""Saves and loads a prompt with the adapters' own calls, in the blocks of real deployments, and as
many rounds of large chunks beside them. No model runs. Every loaded byte is compared.

python python/benchmarks/engine_shapes.py      # needs vLLM in this Python, and 12 GiB of memory
python python/benchmarks/engine_shapes.py --paths cpu-shm --tokens 8000 --rounds 3"""

from __future__ import annotations

import argparse
import contextlib
import functools
import os
import statistics
import sys
import tempfile
import time
from array import array
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import torch
from bench_report import Report, Unmeasurable, positive, ready_node, run

# isort: split
import terrace
from terrace._library import LIBRARY
from terrace.engines.core.coded_store import CodedStore
from terrace.engines.core.engine_store import Contents, Memory
from terrace.engines.core.layout import GroupLayout
from terrace.engines.core.options import read_options
from terrace.engines.core.runs import RUN_TOKENS, blocks_per_run
from terrace.engines.vllm.connector.group_cache import GroupCache, Shard
from terrace.engines.vllm.connector.metadata import GroupBlocks, KeySalt, Load, NamespaceSpec, Save

KIB, MIB = 1 << 10, 1 << 20
STEP_BYTES = 256 * MIB  # of one save: what a step of 2,048 tokens of the 8B model computes
NVME_DRAM_BYTES = 768 * MIB  # of a node with NVMe: enough for the puts in flight
DEADLINE = 120.0  # seconds
RATIO_MIN, PYTHON_US_MAX = 0.85, 2.0
# Who moves the bytes, over which transport, and from which tier.
PATHS = ("cpu-shm", "cpu-tcp", "test-shm", "test-tcp", "host-shm", "host-tcp", "cpu-shm-nvme")


@dataclass(frozen=True)
class Group:
    """A KV cache group of one rank."""

    layers: int
    plane_bytes: int  # of one block of one layer, K and V together
    block_tokens: int = 16
    window: int = sys.maxsize  # a prompt needs only so many last tokens
    shards: int = 1  # groups of heads

    def blocks(self, tokens: int) -> int:
        return min(tokens, self.window) // self.block_tokens

    @property
    def run_blocks(self) -> int:
        tokens = RUN_TOKENS if self.window == sys.maxsize else 0
        return blocks_per_run(
            tokens, self.block_tokens, self.layers * self.plane_bytes // self.shards
        )


@dataclass(frozen=True)
class Blocks:
    group: int
    hashes: list[bytes]
    ids: list[int]


LARGE = "large chunks"
SHAPES = {
    LARGE: [Group(32, MIB, block_tokens=512)],  # 32 MiB each
    "8B": [Group(32, 64 * KIB)],  # Llama 3.1: 8 heads of 128
    "70B on 8 ranks": [Group(80, 8 * KIB)],  # Llama 3.1: 1 head of 128 on each rank
    "MLA": [Group(61, 72 * KIB, block_tokens=64)],  # DeepSeek-V3: 576 values for each token
    "hybrid": [Group(18, 32 * KIB), Group(18, 32 * KIB, window=128)],  # gpt-oss-120b
}
# With --head-groups: Llama 3.1 8B in vLLM's blocks, by the heads of one rank.
BY_HEADS = {
    f"{heads} heads{'' if shards == 1 else ' in groups'}": [
        Group(32, heads * 32 * KIB, 64, shards=shards)
    ]
    for heads in (8, 2)
    for shards in (1, heads)
}
HEAD_GROUPS_RATIO_MIN = 0.95
FILLER_TOKENS = NVME_DRAM_BYTES // (32 * MIB) * 512  # of large chunks


def bytes_of(groups: list[Group], tokens: int) -> int:
    return sum(group.blocks(tokens) * group.layers * group.plane_bytes for group in groups)


def scattered(count: int) -> list[int]:
    """The blocks of a prompt in a cache that has been in use for a while."""
    return list(torch.randperm(count, generator=torch.Generator().manual_seed(1)).tolist())


class LibraryClock:
    """The CPU time of this thread inside the library's calls for a load."""

    def __init__(self) -> None:
        self.seconds = 0.0
        for name in ("terrace_raw_keys", "terrace_load_named", "terrace_fetch", "terrace_wait"):
            setattr(LIBRARY, name, functools.partial(self._timed, getattr(LIBRARY, name)))

    def _timed(self, call: Callable[..., Any], *arguments: Any) -> Any:
        began = time.thread_time()
        result = call(*arguments)
        self.seconds += time.thread_time() - began
        return result


IN_LIBRARY = LibraryClock()


class PoolCalls:
    """What a worker of the vLLM connector does."""

    def __init__(self, client: terrace.Client, name: str, prompt: Prompt) -> None:
        self._client = client
        self._groups = []
        for number, cache in enumerate(prompt.caches):
            shards, group = [], prompt.groups[number]
            for shard, heads in enumerate(cache.chunk(group.shards, 2)):
                layers = {str(i): layer for i, layer in enumerate(heads)}
                layout = GroupLayout.of(list(layers), layers, cache.shape[1])
                model = terrace.Fingerprint(model_id=name, **layout.geometry(512))
                spec = NamespaceSpec(number, f"{name}-{number}".replace(" ", "-"), model, shard)
                shards.append(Shard(spec, layout, spec.open(client), layout.pool(), "exact"))
                if group.run_blocks > 1:
                    shards[-1].namespace.open_runs(group.run_blocks)
            self._groups.append((GroupCache(shards[0].layout, shards), group.run_blocks))

    def _message(self, blocks: Blocks) -> GroupBlocks:
        """As the scheduler sends it."""
        run = self._groups[blocks.group][1]
        runs = len(blocks.ids) // run if run > 1 else 0
        names = blocks.hashes[run - 1 : runs * run : run] + blocks.hashes[runs * run :]
        counts = array("I", [run] * runs + [0] * (len(names) - runs))
        return GroupBlocks(blocks.group, terrace.Names.of(names), counts, array("I", blocks.ids))

    def save(self, blocks: Blocks, durability: str) -> Callable[[], bool]:
        cache, save = (
            self._groups[blocks.group][0],
            Save(KeySalt(), self._message(blocks), None, None),
        )
        operation = self._client.save_named(
            [cache.batch_to_save(save)], durability=durability, deadline=DEADLINE
        )
        return lambda: operation.wait().ok

    def load(self, prompt: list[Blocks], tier: str) -> bool:
        load = Load("", KeySalt(), list(map(self._message, prompt)), False, True, None)
        batches = [self._groups[each.group][0].batch_to_load(load, each) for each in load.blocks]
        result = self._client.load_named(batches, deadline=DEADLINE).wait()
        return not any(result.codes) and result.tier_bytes[tier] >= 0.99 * result.bytes

    def erase(self, blocks: Blocks) -> None:
        hashes = self._message(blocks).hashes.unpack()
        for shard in self._groups[blocks.group][0].shards:
            for first in range(0, len(hashes), 512):
                names = KeySalt().names(hashes[first : first + 512], shard.spec.shard)
                for namespace in filter(None, (shard.namespace, shard.namespace.runs)):
                    namespace.erase(shard.namespace.raw_keys(names)).wait()


class HostCalls:
    """What the HiCache backend does. Its pages are contiguous and in host memory. It stores each
    page as one object, and saves one batch at a time."""

    def __init__(self, store: CodedStore, prompt: Prompt) -> None:
        self._store = store
        self._places = [(c.data_ptr(), c.shape[0] * c.shape[2]) for c in prompt.caches]

    def _memory(self, blocks: Blocks) -> list[list[Memory]]:
        address, size = self._places[blocks.group]
        return [[(address + block * size, size)] for block in blocks.ids]

    def save(self, blocks: Blocks, _durability: str) -> Callable[[], bool]:
        batch = self._store.store(blocks.hashes, self._memory(blocks), [None] * len(blocks.ids))
        stored = all(batch.wait())
        return lambda: stored

    def load(self, prompt: list[Blocks], _tier: str) -> bool:
        batches = [self._store.load(each.hashes, self._memory(each)) for each in prompt]
        return all(all(batch.wait()) for batch in batches)

    def erase(self, _blocks: Blocks) -> None:
        self._store.clear()


Calls = PoolCalls | HostCalls


def number_words(memory: torch.Tensor, *, compare: bool) -> None:
    """Gives each word its own number, or checks that it has it."""
    words, step = memory.view(torch.int64), MIB // 8
    numbers = torch.arange(step)
    for part in words.split(step):
        if not compare:
            part.copy_(numbers[: len(part)])
        elif not torch.equal(part, numbers[: len(part)]):
            raise Unmeasurable("a load has delivered wrong bytes")
        numbers += step


class Prompt:
    """The KV of one shape in `memory`, and the seconds that its calls took."""

    def __init__(self, groups: list[Group], tokens: int, memory: torch.Tensor) -> None:
        self.groups = groups
        self.memory = memory[: bytes_of(groups, tokens)]
        parts = self.memory.split([bytes_of([group], tokens) for group in groups])
        self.caches = [
            part.view(group.layers, -1, group.plane_bytes)
            for part, group in zip(parts, groups, strict=True)
        ]
        self.rates: dict[str, list[float]] = {"save": [], "load": []}  # GB/s of each round
        self.python_us: list[float] = []  # of a load, for each block
        self.library_us: list[float] = []  # likewise, on the engine's thread
        self._stored: list[Blocks] = []

    def save(self, calls: Calls, tier: str) -> None:
        """Under new keys, step after step, with two steps in flight."""
        self._stored = [
            Blocks(group, [os.urandom(32) for _ in cache[0]], scattered(cache.shape[1]))
            for group, cache in enumerate(self.caches)
        ]
        began, stored = time.monotonic(), True
        waits: list[Callable[[], bool]] = []
        for blocks, cache in zip(self._stored, self.caches, strict=True):
            run = self.groups[blocks.group].run_blocks
            step = STEP_BYTES // (cache.shape[0] * cache.shape[2]) // run * run
            for first in range(0, len(blocks.ids), step):
                some = slice(first, first + step)
                part = Blocks(blocks.group, blocks.hashes[some], blocks.ids[some])
                waits.append(calls.save(part, "nvme" if tier == "nvme" else "memory"))
                stored &= len(waits) < 2 or waits.pop(0)()
        if not (stored and waits.pop()()):
            raise Unmeasurable("a save has failed")
        self.rates["save"].append(len(self.memory) / (time.monotonic() - began) / 1e9)

    def load(self, calls: Calls, tier: str) -> None:
        self.memory.zero_()
        began, thread, library = time.monotonic(), time.thread_time(), IN_LIBRARY.seconds
        if not calls.load(self._stored, tier):
            raise Unmeasurable(f"a load has missed blocks, or they did not come from {tier}")
        thread, library = time.thread_time() - thread, IN_LIBRARY.seconds - library
        self.rates["load"].append(len(self.memory) / (time.monotonic() - began) / 1e9)
        blocks = sum(len(each.ids) for each in self._stored)
        self.python_us.append(1e6 * (thread - library) / blocks)
        self.library_us.append(1e6 * library / blocks)
        number_words(self.memory, compare=True)

    def erase(self, calls: Calls) -> None:
        for blocks in self._stored:
            calls.erase(blocks)


@contextlib.contextmanager
def node_for(tier: str, stored_bytes: int, directory: str) -> Iterator[str]:
    """Yields the endpoint."""
    room = str((stored_bytes + NVME_DRAM_BYTES) * 9 // 8 >> 26 << 26)
    with tempfile.TemporaryDirectory(dir=directory) as folder:
        options = ["--dram-bytes", room]
        if tier == "nvme":
            options = ["--dram-bytes", str(NVME_DRAM_BYTES), "--promote-hits", "255"]
            options += ["--data-directory", folder, "--nvme-bytes", room, "--policy", "lru"]
        with ready_node(*options) as node:
            yield node.endpoint


def measure(path: str, endpoint: str, memory: torch.Tensor, options: Any) -> dict[str, Prompt]:
    caller, transport, tier, *_ = f"{path}-dram".split("-")
    shapes = BY_HEADS if options.head_groups else SHAPES
    prompts = {name: Prompt(groups, options.tokens, memory) for name, groups in shapes.items()}
    filler = Prompt(SHAPES[LARGE], FILLER_TOKENS, memory)
    given = read_options({"endpoints": endpoint, "data_path": transport, "load_deadline": DEADLINE})
    device = {"test": "test:0", "cpu": "cpu"}.get(caller)
    with contextlib.ExitStack() as clients:
        client = clients.enter_context(terrace.Client(endpoint, data_path=transport, device=device))
        calls: dict[Prompt, Calls] = {}
        for name, prompt in {**prompts, "filler": filler}.items():
            if device:
                calls[prompt] = PoolCalls(client, name, prompt)
            else:
                store = CodedStore(Contents("bench", name, {}, 16), given, "plain", 0)
                clients.enter_context(store.client)
                calls[prompt] = HostCalls(store, prompt)
        for prompt in list(prompts.values()) * options.rounds:
            prompt.save(calls[prompt], tier)
            if tier == "nvme":  # pushes the prompt out of DRAM
                filler.save(calls[filler], tier)
                filler.erase(calls[filler])
            prompt.load(calls[prompt], tier)
            prompt.erase(calls[prompt])
    return prompts


def add_results(report: Report, path: str, prompts: dict[str, Prompt]) -> None:
    for verb, ceilings in prompts.pop(LARGE).rates.items():
        report.figures[f"{path}: {verb} of {LARGE}, GB/s"] = statistics.median(ceilings)
        for name, prompt in prompts.items():
            ratio = Report.ratio(prompt.rates[verb], ceilings)
            report.at_least(f"{path}: {verb}, {name}", ratio, RATIO_MIN)
    # The shape with the most blocks, because a load also has costs that do not grow with them.
    most = prompts["70B on 8 ranks"]
    report.at_most(
        f"{path}: Python, µs per block", statistics.median(most.python_us), PYTHON_US_MAX
    )
    report.figures[f"{path}: library, µs per block"] = statistics.median(most.library_us)


def compare_head_groups(report: Report, path: str, prompts: dict[str, Prompt]) -> None:
    for name in list(prompts)[::2]:
        for verb, whole in prompts[name].rates.items():
            report.figures[f"{path}: {verb} of {name}, GB/s"] = statistics.median(whole)
            ratio = Report.ratio(prompts[f"{name} in groups"].rates[verb], whole)
            report.at_least(f"{path}: {verb} of {name} in groups", ratio, HEAD_GROUPS_RATIO_MIN)


def main(options: argparse.Namespace) -> Report:
    if options.tokens < SHAPES[LARGE][0].block_tokens:
        raise Unmeasurable(f"--tokens {options.tokens}: a large chunk has 512")
    torch.set_num_threads(1)
    largest = max(bytes_of(groups, options.tokens) for groups in SHAPES.values())
    memory = torch.empty(max(largest, NVME_DRAM_BYTES), dtype=torch.uint8)
    number_words(memory, compare=False)
    report, add = Report(), compare_head_groups if options.head_groups else add_results
    if options.head_groups:
        options.paths = [path for path in options.paths if not path.startswith("host")]
    for tier in ("dram", "nvme"):
        paths = [path for path in options.paths if path.endswith("nvme") == (tier == "nvme")]
        if not paths:
            continue
        with node_for(tier, largest, options.directory) as endpoint:
            for path in paths:
                print(f"engine_shapes: {path}", file=sys.stderr)
                add(report, path, measure(path, endpoint, memory, options))
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--paths", nargs="+", choices=PATHS, default=PATHS, metavar="PATH", help="%(choices)s"
    )
    parser.add_argument(
        "--head-groups",
        action="store_true",
        help="compare an object for each head with one for each rank",
    )
    parser.add_argument("--tokens", type=positive, default=32_000, help="of the prompt")
    parser.add_argument("--directory", default="/var/tmp", help="on the disk to measure")


if __name__ == "__main__":
    sys.exit(run(__doc__, add_options, main))
