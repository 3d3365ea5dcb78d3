#!/usr/bin/env python3
"""Measures the time to the first token of a stored prompt in a real vLLM, over links of several
speeds: computing all, loading all, and the connector's own choice. Some requests meet a node that
is killed or frozen at a random moment.

$(tools/engine-environment vllm) python/benchmarks/split_loads.py [sweep] [inputs] [estimate]
$(tools/engine-environment vllm) python/benchmarks/split_loads.py sweep --family Qwen3-Next

`estimate` compares the connector's estimate of the prefill time after ten requests with real times.
The link is a relay of TCP. With --rdma it is RDMA, under a node's limit on a tenant's traffic.
Exit codes: 0 done; 1 a target was missed, or the run failed."""

from __future__ import annotations

import argparse
import contextlib
import pathlib
import random
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from typing import Any
from unittest import mock

from vllm_rig import (
    MODEL,
    LocalNode,
    Targets,
    ask,
    engine_on,
    scheduler_of,
    settle,
    worker_side,
)

# isort: split
# The import above finds the package.
from slow_link import SlowLink

LINKS = (0.02, 0.1, 0.3, 1, 3, 10)  # time to load a prompt, in times to compute it
ROUNDING = 1e-3  # of log-probabilities in float32
WATCHED = list(range(100, 200))  # tokens
ESTIMATE_REQUESTS = 10
ESTIMATE_ERROR_MAX = 0.3


class RdmaLink:
    """As SlowLink. A new rate restarts the node, which brings the prompt back from NVMe."""

    def __init__(self, folder: str, *options: str) -> None:
        self._config = pathlib.Path(folder, "node.toml")
        self._config.write_text("")
        rdma = ("--shm", "false", "--rdma", "true", "--rdma-devices", "rxe1")
        self.node = LocalNode(*options, *rdma, "--config", str(self._config))
        self.endpoint = self.node.endpoint

    def set_rate(self, rate: float) -> None:
        limit = max(int(rate), 1 << 20)  # the lowest that a node takes
        self._config.write_text(f'[[tenant]]\nname = "default"\nbytes_per_s_max = {limit}\n')
        self.node.stop()
        self.node.start()


class Bench:
    """One engine, one node, and one stored prompt."""

    def __init__(self, engine: Any, link: Any, tokens: int) -> None:
        self.engine, self.node, self._link = engine, link.node, link
        ask(engine, [5], only=[])
        self._side = scheduler_of(engine).connector._scheduler
        self.tokens = random.Random(1).choices(range(200, 300), k=tokens + 1)
        self._expected = ask(engine, self.tokens, only=WATCHED)  # the connector times it
        settle(engine)
        groups = worker_side()._caches.groups
        self.bytes = sum(
            (rule.trailing or tokens // rule.block_tokens) * groups[rule.group].block_bytes
            for rule in self._side._rules
        )
        self.error = 0.0  # the largest of a log-probability

    def set_link(self, seconds: float) -> None:
        """To load the prompt."""
        self._link.set_rate(self.bytes / seconds)
        self.until_up()

    def until_up(self) -> None:
        fingerprint = self._side._service.groups[0].namespace.fingerprint
        for client in (self._side._client, worker_side()._caches.client):
            while True:
                with contextlib.suppress(Exception):
                    if client.namespace("probe", fingerprint).lookup(bytes(32)).wait().ok:
                        break
                time.sleep(0.1)
        self._side._service._silent = False

    def chosen(self, **params: int) -> float:
        reply = ask(self.engine, self.tokens, params, only=WATCHED)
        apart = (reply.log_probabilities - self._expected.log_probabilities)[WATCHED]
        self.error = max(self.error, float(apart.abs().max()))
        return float(reply.seconds)

    def computed(self) -> float:
        return self.chosen(max_load_tokens=0, max_offload_tokens=0)

    def loaded(self) -> float:
        self._side._planner._offers._late_nodes._paused.clear()  # of an earlier fault
        before = self.count("bytes_loaded")
        with (
            changed(self._side._options, always_load=True),
            changed(worker_side()._options.common, load_deadline=1000),
        ):
            seconds = self.chosen()
        assert self.count("bytes_loaded") - before >= self.bytes, self.engine.counters()
        return seconds

    def with_fault(self, fault: str, after: float) -> float:
        timer = threading.Timer(after, getattr(self.node, fault))
        timer.start()
        seconds = self.chosen()
        timer.join()
        self.node.thaw() if fault == "freeze" else self.node.start()
        self.until_up()
        return seconds

    def count(self, name: str) -> float:
        return float(self.engine.counters()[name])


@contextlib.contextmanager
def changed(options: object, **values: object) -> Iterator[None]:
    before = {name: getattr(options, name) for name in values}
    vars(options).update(values)
    try:
        yield
    finally:
        vars(options).update(before)


@contextlib.contextmanager
def bench_of(model: str, given: argparse.Namespace, **options: object) -> Iterator[Bench]:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        node = ("--dram-bytes", "256MiB", "--nvme-bytes", "1GiB", "--data-directory", folder)
        options = {"always_load": False, "find_deadline": 0.2, "load_deadline": 1} | options
        link: Any
        if given.rdma:  # an emulated CPU misses the default deadlines
            stack.enter_context((link := RdmaLink(folder, *node)).node)
            options |= {"data_path": "rdma", "rdma_devices": "rxe0", "load_ring_mib": 64}
            options |= dict.fromkeys(("find_deadline", "load_deadline", "store_deadline"), 600)
        else:
            link = stack.enter_context(SlowLink(*node))
        options |= {"run_tokens": given.run_tokens}
        arguments = {
            "max_model_len": given.tokens + 64, "kv_cache_memory_bytes": 256 << 20,
            "max_num_batched_tokens": given.step_tokens,
        }  # fmt: skip
        with engine_on(link, model, options, **arguments) as engine:
            yield Bench(engine, link, given.tokens)


def sweep_link(bench: Bench, link: float, options: argparse.Namespace, targets: Targets) -> None:
    draw, computed = random.Random(f"{options.seed} {link}"), [bench.computed()]
    bench.set_link(link * computed[0])
    # A slower load of all blocks cannot be the best choice.
    loaded = bench.loaded() if link <= 1 else link * computed[0]
    for _ in range(options.warm_ups):  # the client measures the link
        bench.chosen()
    before = {name: bench.count(name) for name in ("blocks_loaded", "loads_with_jump")}
    chosen = statistics.median(bench.chosen() for _ in range(options.rounds))
    blocks, jumps = ((bench.count(name) - n) / options.rounds for name, n in before.items())
    faults = []
    for fault in ("kill", "freeze") * options.faults:
        computed.append(bench.computed())  # the machine's speed drifts
        faults.append(bench.with_fault(fault, draw.uniform(0, chosen)) / computed[-1])
        bench.chosen()
    full = statistics.median(computed)
    times = " ".join(f"{each:8.2f} s" for each in (full, loaded, chosen))
    shares = " ".join(f"{each:.2f}" for each in faults)
    print(f"{link:4} {times} {jumps:5.0%} {blocks:6.0f}  {shares}", flush=True)
    targets.check("  time / the better fixed way", chosen / min(full, loaded), most=1.1)
    if link == 1:
        targets.check("  speed-up over the better fixed way", min(full, loaded) / chosen, least=1.6)
    if faults:
        targets.check("  time with a fault / computing", max(faults), most=1.1)


def sweep(options: argparse.Namespace, targets: Targets) -> None:
    from families.models import write_family

    with tempfile.TemporaryDirectory() as folder:
        model = write_family(folder, options.family) if options.family else options.model
        with bench_of(model, options) as bench:
            print(
                "link   computed     loaded     chosen jumps blocks  killed and frozen / computed"
            )
            for link in options.links:
                sweep_link(bench, link, options, targets)
            targets.check("largest error of a log-probability", bench.error, most=ROUNDING)


def inputs(options: argparse.Namespace, targets: Targets) -> None:
    """On a model with multi-head attention and random weights."""
    import torch
    from transformers import LlamaConfig, LlamaForCausalLM

    torch.manual_seed(options.seed)
    sizes = {"hidden_size": 768, "intermediate_size": 2048, "num_attention_heads": 12}
    with tempfile.TemporaryDirectory() as model:
        LlamaForCausalLM(
            LlamaConfig(vocab_size=320, num_hidden_layers=10, **sizes)
        ).save_pretrained(model)
        with bench_of(model, options, layer_inputs=True) as bench:
            usual = bench.computed()
            print("link  computed  loaded  split of KV  split with inputs")
            for link in (1, 3):
                bench.set_link(link * usual)
                bench.loaded()  # the client measures the link
                rows = []
                for _ in range(options.rounds):
                    row = [bench.computed(), bench.loaded()]
                    with changed(bench._side._service, _inputs=None):
                        row.append(bench.chosen())
                    before = bench.count("blocks_loaded_as_inputs")
                    rows.append([*row, bench.chosen()])
                    assert bench.count("blocks_loaded_as_inputs") > before
                medians = [statistics.median(column) for column in zip(*rows, strict=True)]
                print(f"{link:4}", *(f"{each:8.2f} s" for each in medians))
                targets.check("speed-up over loading KV", medians[1] / medians[3], least=1.3)
            targets.check("largest error of a log-probability", bench.error, most=ROUNDING)


def estimate(options: argparse.Namespace, targets: Targets) -> None:
    """Every second request continues the one before, as a conversation does."""
    draw = random.Random(options.seed)

    def new_tokens(count: int) -> list[int]:
        return draw.choices(range(200, 300), k=count)

    sizes = {"max_model_len": options.tokens + 64, "max_num_batched_tokens": options.step_tokens}
    with (
        LocalNode("--dram-bytes", "1GiB") as node,
        engine_on(node, options.model, {}, kv_cache_memory_bytes=256 << 20, **sizes) as engine,
    ):
        side = scheduler_of(engine).connector._scheduler
        prompt: list[int] = []
        with mock.patch.object(side, "_report_prefill", wraps=side._report_prefill) as report:
            for number in range(ESTIMATE_REQUESTS):
                history = prompt if number % 2 else []
                prompt = history + new_tokens(
                    draw.randint(options.tokens // 8, options.tokens // 2)
                )
                ask(engine, prompt, only=[])
                settle(engine)
        (speed,) = report.call_args.args
        for tokens in (options.tokens // 4, options.tokens // 2, options.tokens):
            times = [
                ask(engine, new_tokens(tokens), only=[]).seconds for _ in range(options.rounds)
            ]
            ratio = speed.seconds(tokens) / statistics.median(times)
            print(f"{tokens} tokens: estimated / measured {ratio:.2f}")
            targets.check("  error of the estimate", abs(ratio - 1), most=ESTIMATE_ERROR_MAX)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("parts", nargs="*", default=["sweep", "inputs"])
    parser.add_argument("--model", default=MODEL)
    parser.add_argument("--family", help="a tiny model of this family, in place of --model")
    parser.add_argument("--tokens", type=int, default=2048)
    parser.add_argument("--step-tokens", type=int, default=256, help="of vLLM's batch")
    parser.add_argument("--run-tokens", type=int, default=256)
    parser.add_argument("--links", nargs="+", type=float, default=LINKS)
    parser.add_argument("--rdma", action="store_true", help="from device rxe1 to rxe0")
    parser.add_argument("--warm-ups", type=int, default=1, help="requests after a change of link")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--faults", type=int, default=1, help="of each kind on each link")
    parser.add_argument("--seed", type=int, default=1)
    options, targets = parser.parse_args(), Targets()
    for part in options.parts:
        {"sweep": sweep, "inputs": inputs, "estimate": estimate}[part](options, targets)
    return int(targets.missed > 0)


if __name__ == "__main__":
    sys.exit(main())
