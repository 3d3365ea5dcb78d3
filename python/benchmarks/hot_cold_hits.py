#!/usr/bin/env python3
"""Measures what the forms exact and hot gain from the same DRAM as plain. A real node serves an
engine that looks prompts up, loads their prefixes and saves their other blocks. The blocks hold KV
of a real model.

python python/benchmarks/hot_cold_hits.py hits --trace mooncake_conversation.kvt.zst
    Prefix hits of a node that has only DRAM, for a share of the trace's plain blocks.
python python/benchmarks/hot_cold_hits.py placement
    Bytes from NVMe for each request, if DRAM holds 40 % of the plain blocks and NVMe all.

Exit codes: 0 done; 1 a target was missed; 2 the run failed, so the figures say nothing."""

from __future__ import annotations

import argparse
import concurrent.futures
import contextlib
import dataclasses
import functools
import json
import multiprocessing
import pathlib
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

import numpy as np
from bench_report import ROOT, Report
from cluster_hits import KEY_BYTES, Request, Trace, leading, metrics_of, read_trace

# isort: split
import terrace  # bench_report has put it on the path
from terrace.local_node import LocalNode

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
FORMS = ("plain", "exact", "hot")
HITS_MIN = {"exact": 1.1, "hot": 1.4}  # times those of plain
NVME_BYTES_MAX = {"exact": 0.6, "hot": 0.1}  # of those of plain
EXACT_TOKENS = 64  # the form hot loads so many last tokens exactly, and the first block
HEADER_BYTES = 4096  # of a stored object
DRAM_STEP_MIB = 64
SECONDS_MAX = 60  # of an operation

Row = dict[str, Any]


@dataclasses.dataclass(frozen=True)
class Shape:
    """Of a block."""

    layers: int
    heads: int
    tokens: int


def real_kv(tokens: int) -> np.ndarray:
    """The bits of a text's KV in bf16: [heads of all layers, K and V, tokens, head size]."""
    import torch
    from transformers import AutoModelForCausalLM, AutoTokenizer

    text = (ROOT / "docs/design/architecture.md").read_text()
    ids = AutoTokenizer.from_pretrained(MODEL)(text, return_tensors="pt").input_ids[:, :tokens]
    if ids.shape[1] < tokens:
        raise ValueError(f"blocks of {tokens} tokens; the text has only {ids.shape[1]}")
    with torch.no_grad():
        model = AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32)
        cache = model.model(ids, use_cache=True).past_key_values
    kv = torch.cat([torch.stack([layer.keys[0], layer.values[0]], 1) for layer in cache.layers])
    return kv.to(torch.bfloat16).view(torch.int16).numpy()


def blocks_of(kv: np.ndarray, shape: Shape) -> np.ndarray:
    """[blocks, layers, K and V, tokens, heads, head size]. The model's heads are taken in turn."""
    heads, cuts = shape.layers * shape.heads, kv.shape[2] // shape.tokens
    blocks = []
    for block in range(max(cuts, len(kv) // heads)):
        first = block % cuts * shape.tokens
        some = kv[(block * heads + np.arange(heads)) % len(kv), :, first : first + shape.tokens]
        blocks.append(
            some.reshape(shape.layers, shape.heads, *some.shape[1:]).transpose(0, 2, 3, 1, 4)
        )
    return np.stack(blocks)


class Engine:
    """Serves one request at a time. Its pool has the real blocks, and room for one prompt."""

    def __init__(self, client: terrace.Client, form: str, real: np.ndarray, longest: int) -> None:
        self._client, self._real = client, len(real)
        self._form, self._approximate = "exact" if form == "plain" else form, form == "hot"
        self._bits = np.zeros((len(real) + longest, *real.shape[1:]), real.dtype)
        self._bits[: len(real)] = real
        count, layers, _, tokens, heads, head_size = self._bits.shape
        self._ends = 1, -(-EXACT_TOKENS // tokens)
        model = terrace.Fingerprint(
            MODEL, tokens_per_chunk=tokens, layers=[terrace.Layer(heads, head_size)] * layers
        )
        self._ns = (client.namespace if form == "plain" else client.coded_namespace)(form, model)
        stride, layer_bytes, size = self._bits.strides[:3]
        start = self._bits.ctypes.data
        self._pool = terrace.Pool([
            terrace.Plane(start + layer * layer_bytes + v * size, stride, size, count, layer, v > 0)
            for layer in range(layers)
            for v in (0, 1)
        ])  # fmt: skip
        self.hit_blocks = self.nvme_bytes = self.failed_saves = 0

    def serve(self, request: Request, durability: str = "memory") -> None:
        keys = self._ns.raw_keys([b"%d" % block for block in request.blocks])
        lookup = self._client.lookup_prompt(
            [terrace.Part(self._ns, keys)],
            prompt_tokens=request.input_tokens,
            tags=terrace.Retention(session=request.session, turn=request.turn),
            lease=SECONDS_MAX,
            form=self._form,
        ).wait()
        if lookup.status is not terrace.Status.NOT_FOUND:
            lookup.check()
        batch = functools.partial(
            terrace.Blocks, self._ns, self._pool, place=lookup.place, form=self._form
        )
        ids = [block % self._real for block in request.blocks]
        usable = leading(lookup.codes)
        cut = usable * KEY_BYTES
        if usable > 0:
            targets = range(self._real, self._real + usable)
            self._load(batch(keys[:cut], targets, exact_ends=self._ends), ids[usable - 1])
        if lookup.lease:
            self._client.release(lookup.lease)
        if usable < len(ids):
            rest = batch(keys[cut:], ids[usable:], parent=keys[:cut][-KEY_BYTES:] or None)
            codes = self._client.save_blocks([rest], durability=durability).wait().codes
            stored = (terrace.Status.OK, terrace.Status.ALREADY_EXISTS)
            self.failed_saves += sum(code not in stored for code in codes)
        self._ns.report_output(keys[-KEY_BYTES:], request.output_tokens)

    def _load(self, batch: terrace.Blocks, last: int) -> None:
        """`last`: the real block that the last one of the batch was saved from."""
        result = self._client.load_blocks([batch]).wait().check()
        self.hit_blocks += len(batch.ids)
        self.nvme_bytes += result.tier_bytes["nvme"]
        differs = self._bits[batch.ids[-1]] ^ self._bits[last]
        if (differs < 0).any() if self._approximate else differs.any():  # a hot part has the signs
            raise RuntimeError(f"a load in the form {self._form} gave another block")


@contextlib.contextmanager
def node_and_client(*flags: str) -> Iterator[tuple[LocalNode, terrace.Client]]:
    with (
        LocalNode("--io-threads", "1", *flags) as node,
        terrace.Client(node.endpoint, device="cpu", deadline=SECONDS_MAX) as client,
    ):
        yield node, client


def counts_of(form: str, node: LocalNode, engine: Engine) -> Row:
    metrics = metrics_of(node)
    if (counted := metrics["terrace_server_hit_blocks_total"]) != engine.hit_blocks:
        raise RuntimeError(f"{form}: the node counted {counted} hits of {engine.hit_blocks}")
    if (metrics["terrace_server_saved_bytes_total"] > 0) != (form != "plain" and counted > 0):
        raise RuntimeError(f"{form}: the hits were not of this form")
    return {
        "guard_switches": round(metrics["terrace_storage_lru_order_begins_total"]),
        "failed_saves": engine.failed_saves,
    }


def measure_hits(form: str, real: np.ndarray, trace: Trace, mib: int, speed: float) -> Row:
    requests = [request for request in trace.requests if request.blocks]
    with node_and_client("--dram-bytes", f"{mib}MiB") as (node, client):
        engine = Engine(client, form, real, max(len(request.blocks) for request in requests))
        begin = time.monotonic()
        for request in requests:
            due = begin + (request.time_s - requests[0].time_s) / speed
            time.sleep(max(0, due - time.monotonic()))
            engine.serve(request)
        reached = (requests[-1].time_s - requests[0].time_s) / (time.monotonic() - begin)
        return {
            "form": form,
            "hit_percent": 100 * engine.hit_blocks / sum(len(each.blocks) for each in requests),
            "dram_mib": mib,
            "objects": round(metrics_of(node)["terrace_storage_objects"]),
            "speed": reached,
        } | counts_of(form, node, engine)


def measure_placement(form: str, real: np.ndarray, directory: str) -> Row:
    """Each request asks for one of 32 stored prompts of 32 blocks. The second half counts."""
    count, blocks, requests = 32, 32, 240
    prompts = [
        Request(0, 0, "", blocks * real.shape[3], 0, list(range(first, first + blocks)))
        for first in range(0, count * blocks, blocks)
    ]
    with (
        tempfile.TemporaryDirectory(prefix="terrace-hot-cold-", dir=directory) as folder,
        node_and_client(
            "--data-directory", folder, "--dram-bytes", "256MiB", "--nvme-bytes", "1GiB"
        ) as (node, client),
    ):
        engine, choose = Engine(client, form, real, blocks), random.Random(2).choice
        for prompt in prompts:
            engine.serve(prompt, durability="nvme")
        for number in range(requests):
            if number == requests // 2:
                engine.nvme_bytes = 0
            engine.serve(choose(prompts))
        if engine.hit_blocks != requests * blocks:
            raise RuntimeError(f"{form}: {engine.hit_blocks} of {requests * blocks} blocks hit")
        megabytes = engine.nvme_bytes / (requests // 2) / 1e6
        return {"form": form, "nvme_mb": megabytes} | counts_of(form, node, engine)


def measure(options: argparse.Namespace) -> list[Row]:
    if options.mode == "placement":
        real = blocks_of(real_kv(512), Shape(32, 5, 16))  # 640 KiB, as those of SmolLM2-360M
        run = functools.partial(measure_placement, real=real, directory=options.directory)
    else:
        trace = read_trace(options.trace, options.requests)
        real = blocks_of(real_kv(trace.block_tokens), Shape(options.layers, 1, trace.block_tokens))
        different = len({block for request in trace.requests for block in request.blocks})
        mib = different * options.dram_percent / 100 * (real[0].nbytes + HEADER_BYTES) / 2**20
        mib = max(1, round(mib / DRAM_STEP_MIB)) * DRAM_STEP_MIB
        run = functools.partial(measure_hits, real=real, trace=trace, mib=mib, speed=options.speed)
    context = multiprocessing.get_context("spawn")
    with concurrent.futures.ProcessPoolExecutor(options.jobs, context) as pool:
        return list(pool.map(run, FORMS))


def judge(mode: str, rows: list[Row]) -> Report:
    """Also adds each form's ratio to plain, and its target, to its row."""
    figure, targets = ("hit_percent", HITS_MIN) if mode == "hits" else ("nvme_mb", NVME_BYTES_MAX)
    if rows[0][figure] == 0:
        raise ValueError(f"{figure} is 0 for the form plain, so no form can be compared with it")
    for row in rows:
        row |= {"of_plain": row[figure] / rows[0][figure], "target": targets.get(row["form"], 1.0)}
    report = Report()
    add_target = report.at_least if mode == "hits" else report.at_most
    for row in rows[1:]:
        add_target(f"{row['form']}: {figure} / that of plain", row["of_plain"], row["target"])
    return report


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("mode", choices=("hits", "placement"))
    add("--trace", type=pathlib.Path, help="hits: a .kvt or .kvt.zst file")
    add("--requests", type=int, default=0, help="hits: from the trace's beginning; 0: all")
    add("--dram-percent", type=float, default=2, help="hits: rounded to 64 MiB [%(default)s]")
    add("--layers", type=int, default=1, help="hits: each has 256 bytes a token [%(default)s]")
    add("--speed", type=float, default=30, help="hits: times as fast as the trace [%(default)s]")
    add("--directory", default="/var/tmp", help="placement: for the node's files [%(default)s]")
    add("--jobs", type=int, default=1, help="forms at the same time [%(default)s]")
    add("--json", action="store_true", help="print one JSON object")
    options = parser.parse_args()
    if options.mode == "hits" and options.trace is None:
        parser.error("hits needs --trace")
    if not (0 < options.dram_percent <= 100 and 1 <= options.speed <= 500):
        parser.error("--dram-percent must be above 0 and at most 100, and --speed 1 to 500")
    if not 1 <= options.layers <= 16 or options.jobs < 1 or options.requests < 0:
        parser.error("--layers must be 1 to 16, --jobs at least 1, and --requests at least 0")
    return options


def main() -> int:
    options = parse_options()
    try:
        rows = measure(options)
        report = judge(options.mode, rows)
    except (OSError, ValueError, RuntimeError, subprocess.SubprocessError, terrace.Error) as error:
        print(f"hot_cold_hits.py: {error}", file=sys.stderr)
        return 2
    if options.json:
        print(json.dumps({"runs": rows, "targets_met": report.held()}))
    else:
        print("  ".join(name.rjust(7) for name in rows[0]))
        for row in rows:
            cells = {
                name: f"{v:.3f}" if isinstance(v, float) else str(v) for name, v in row.items()
            }
            print("  ".join(cell.rjust(max(len(name), 7)) for name, cell in cells.items()))
        print(report.text())
    return 0 if report.held() else 1


if __name__ == "__main__":
    sys.exit(main())
