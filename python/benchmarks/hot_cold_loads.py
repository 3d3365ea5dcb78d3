#!/usr/bin/env python3
"""Measures the time of load_blocks() from a real node's DRAM in the forms plain, exact, hot and
auto, over three links, whole and by layer. The forms take turns, and each load is verified. A block
has 16 tokens of an 8B model. A node's limit on a tenant's traffic is the link of 1 GB/s.

$(tools/engine-environment) python/benchmarks/hot_cold_loads.py [limited] [tcp] [shm]

Exit codes: 0 done; 1 a target was missed, or the run failed."""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

import numpy as np
from vllm_rig import LocalNode, Targets

# isort: split
import terrace  # that of this checkout, after vllm_rig
from several_nodes import until
from terrace.programs import path_of

LAYERS, TOKENS, HEAD_SIZE = 32, 16, 128
FORMS = ("plain", "exact", "hot", "auto")
LINKS = {"limited": "TCP at 1 GB/s", "tcp": "TCP", "shm": "shared memory"}
RATE = 10**9  # bytes per second
EXACT_ENDS = (1, 4)
# An idle limiter saves up 20 ms of traffic, which would favour the shorter loads. A fetch of so
# many blocks before each load uses that up.
DRAIN_BLOCKS = 32


def computed(blocks: int, heads: int) -> Any:
    """The bits of bf16: [layers, K and V, blocks, tokens, heads, head size]. Each channel of K has
    its own mean and scale, each token of V its own scale."""
    random = np.random.default_rng(1)
    bits = np.empty((LAYERS, 2, blocks, TOKENS, heads, HEAD_SIZE), np.uint16)
    for layer in bits:
        values = random.standard_normal(layer.shape, np.float32)
        values[0] += random.standard_normal((heads, HEAD_SIZE), np.float32)
        values[0] *= np.exp2(random.uniform(-2, 3, (heads, HEAD_SIZE))).astype(np.float32)
        values[1] *= np.exp2(random.uniform(-3, -1, (blocks, TOKENS, heads, 1))).astype(np.float32)
        layer[:] = values.view(np.uint32) >> 16
    return bits


def approximated(bits: Any) -> Any:
    """What a load in "hot" must give: the middle of each value's interval. K has 6 bits under the
    exponent of its channel in a block, V 4 under that of 16 channels."""
    out, inner = bits.copy(), slice(EXACT_ENDS[0], -EXACT_ENDS[1])
    for layer in out:
        k, v = (layer[:, inner].astype(np.uint32) << 16).view(np.float32)
        for plane, values, width in ((0, k, 6), (1, v.reshape(-1, 16), 4)):
            size = np.abs(values)
            step = np.ldexp(np.float32(1), np.frexp(size.max(1, keepdims=True))[1] + 1 - width)
            middle = np.copysign((np.floor(size / step) + 0.5) * step, values)
            layer[plane, inner] = (middle.view(np.uint32) >> 16).reshape(k.shape)
    return out


class Engine:
    """A client in one form. All engines have the same paged cache."""

    def __init__(self, client: terrace.Client, form: str, cache: Any) -> None:
        self.client, self._form, self._blocks = client, form, cache.shape[2]
        model = terrace.Fingerprint(
            "8B", tokens_per_chunk=TOKENS, layers=[terrace.Layer(*cache.shape[4:])] * LAYERS
        )
        open_ = client.namespace if form == "plain" else client.coded_namespace
        self._namespace = open_("plain" if form == "plain" else "coded", model)
        size = cache.strides[2]
        self._pool = terrace.Pool([
            terrace.Plane(cache[layer, v].ctypes.data, size, size, self._blocks, layer, bool(v))
            for layer in range(LAYERS)
            for v in (0, 1)
        ])  # fmt: skip

    def batch(self, prompt: str, blocks: int = 0) -> terrace.Blocks:
        ids = range(blocks or self._blocks)
        keys = self._namespace.raw_keys([f"{prompt} {i}".encode() for i in ids])
        form = "exact" if self._form == "plain" else self._form
        return terrace.Blocks(
            self._namespace, self._pool, keys, ids, form=form, exact_ends=EXACT_ENDS
        )

    def save(self, prompt: str) -> None:
        self.client.save_blocks([self.batch(prompt)]).wait().check()

    def load(self, batch: terrace.Blocks, by_layer: bool = False) -> tuple[float, int]:
        """The seconds, and the bytes that the node delivered."""
        began = time.perf_counter()
        result = self.client.load_blocks([batch], by_layer=by_layer).wait()
        seconds = time.perf_counter() - began
        assert set(result.check().codes) == {terrace.Status.OK}
        return seconds, result.bytes


def is_populated(node: LocalNode) -> bool:
    """Until then a new node evicts, although its DRAM is large enough."""
    command = [str(path_of("terrace")), "--node", node.endpoint, "node", "status", "--json"]
    return not json.loads(subprocess.check_output(command))["counters"]["slabs_populating"]


def engines_on(link: str, cache: Any, stack: contextlib.ExitStack) -> dict[str, Engine]:
    config = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()), "node.toml")
    limit = f'[[tenant]]\nname = "default"\nbytes_per_s_max = {RATE}\n'
    config.write_text(limit if link == "limited" else "")
    dram = f"{(6 * cache.nbytes >> 20) + 64}MiB"
    node = stack.enter_context(LocalNode("--dram-bytes", dram, "--config", str(config)))
    until(lambda: is_populated(node), "the node has its DRAM")
    engines = {}
    for form in FORMS:
        client = terrace.Client(
            node.endpoint, device="cpu", data_path="shm" if link == "shm" else "tcp", deadline=60,
            save_ring_bytes=cache.nbytes,
        )  # fmt: skip
        engines[form] = Engine(stack.enter_context(client), form, cache)
    return engines


def store(engines: dict[str, Engine], cache: Any, bits: Any) -> dict[str, terrace.Blocks]:
    """Returns what each form loads. "hot" reads the chunks of "exact"."""
    auto = engines["auto"]
    cache[:] = bits
    auto.client.copy_blocks(auto.batch("self-test", 1), [1])  # measures the decoder
    cache[:] = bits
    auto.save("earlier")
    auto.load(auto.batch("earlier"))  # measures the link
    for form in ("plain", "exact", "auto"):
        engines[form].save(form)
    return {form: engines[form].batch("exact" if form == "hot" else form) for form in FORMS}


def measure(link: str, bits: Any, hot_bits: Any, rounds: int, targets: Targets) -> None:
    cache = np.empty_like(bits)
    times: dict[str, list[float]] = {form: [] for form in FORMS}
    layer_times: dict[str, list[float]] = {form: [] for form in FORMS}
    moved = {}
    with contextlib.ExitStack() as stack:
        engines = engines_on(link, cache, stack)
        batches = store(engines, cache, bits)
        drain = engines["plain"].batch("plain", DRAIN_BLOCKS)
        scratch = [bytearray(bits[:, :, 0].nbytes) for _ in drain.ids]
        for turn in range(rounds + 1):  # the first round maps the rings
            forms = FORMS[turn % 4 :] + FORMS[: turn % 4]
            for form, by_layer in itertools.product(forms, (True, False)):
                cache.fill(0xFFFF)
                if link == "limited":
                    drain.namespace.fetch(drain.keys, scratch).wait().check()
                seconds, moved[form] = engines[form].load(batches[form], by_layer)
                (layer_times if by_layer else times)[form] += [seconds] if turn else []
                expected = hot_bits if form == "hot" else bits
                if not all(map(np.array_equal, cache.view(np.uint64), expected.view(np.uint64))):
                    sys.exit(f"{form} over {LINKS[link]} has loaded wrong bytes")
        coded = engines["auto"].client.statistics()["chunks_coded"]
    print(f"\n{LINKS[link]}: auto saved {'hot and cold parts' if coded else 'whole chunks'}")
    print("form   median     min     max  of plain   bytes  delivered")
    median = {form: statistics.median(each) for form, each in times.items()}
    share = {form: median[form] / median["plain"] for form in FORMS}
    for form, each in times.items():
        print(
            f"{form:5}", *(f"{1e3 * t:4.0f} ms" for t in (median[form], min(each), max(each))),
            f"{share[form]:9.2f} {moved[form] / bits.nbytes:7.2f}",
            f"{moved[form] / median[form] / 1e9:5.2f} GB/s",
        )  # fmt: skip
    if link == "limited":  # a plain load that is slower than the link would favour the others
        best = min(median["plain"], bits.nbytes / 1e9)
        targets.check("exact, of plain at the link's rate", median["exact"] / best, most=0.8)
        targets.check("hot, of plain at the link's rate", median["hot"] / best, most=0.45)
    targets.check("auto, of the time of plain", share["auto"], most=1.05)
    for form in ("exact", "hot"):
        ratio = statistics.median(layer_times[form]) / median[form]
        targets.check(f"{form} by layer, of the time of a whole load", ratio, most=1.3)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("links", nargs="*", default=list(LINKS))
    parser.add_argument("--blocks", type=int, default=128, help="in one load")
    parser.add_argument("--heads", type=int, default=8, choices=range(1, 9), help="256 KiB each")
    parser.add_argument("--rounds", type=int, default=8)
    options, targets = parser.parse_args(), Targets()
    if options.blocks < DRAIN_BLOCKS or options.rounds < 1 or set(options.links) - set(LINKS):
        parser.error(f"at least {DRAIN_BLOCKS} blocks and one round; links: {', '.join(LINKS)}")
    bits = computed(options.blocks, options.heads)
    hot_bits = approximated(bits)
    for link in options.links:
        measure(link, bits, hot_bits, options.rounds, targets)
    return int(targets.missed > 0)


if __name__ == "__main__":
    sys.exit(main())
