#!/usr/bin/env python3
"""Measures the time to the first token of a stored prompt in a real vLLM, over links of several
speeds: computing all, loading all, and both at once. Some splits meet a node that is killed or
frozen at a random moment. A node's limit on a tenant's traffic is the link.

$(tools/engine-environment) python/benchmarks/split_loads.py [sweep] [inputs]
$(tools/engine-environment vllm) python/benchmarks/split_loads.py kinds --tokens 4096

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

from vllm_rig import (
    MODEL,
    LocalNode,
    Targets,
    ask,
    engine_on,
    forget,
    scheduler_of,
    settle,
    worker_side,
)

# isort: split
# The import above finds the package.
from terrace.engines.features import CACHE

LINKS = (0.02, 0.1, 0.3, 1, 3, 10)  # time to load a prompt, in times to compute it
KINDS = ("mla", "fp8", "lora")
ROUNDING = 1e-3  # of log-probabilities in float32
WATCHED = list(range(100, 200))  # tokens


class Bench:
    """One engine, one node, and one stored prompt."""

    def __init__(
        self, engine: Any, node: LocalNode, config: pathlib.Path, tokens: int, lora: Any
    ) -> None:
        self.engine, self.node, self._config, self._lora = engine, node, config, lora
        ask(engine, [5], only=[])
        self._side = scheduler_of(engine).connector._scheduler
        for seed in range(2):  # the connector measures the engine
            self.tokens = random.Random(seed).choices(range(200, 300), k=tokens + 1)
            self._expected = ask(engine, self.tokens, only=WATCHED, lora=self._lora)
            settle(engine)
        groups, blocks = worker_side()._caches.groups, tokens // 32
        self.bytes = sum(
            (rule.trailing or blocks) * groups[rule.group].block_bytes for rule in self._side._rules
        )
        self.error = 0.0  # the largest of a log-probability

    def set_link(self, seconds: float) -> None:
        """To load the prompt. The node restarts, and brings the prompt back from NVMe."""
        rate = max(1 << 20, int(self.bytes / seconds))
        self._config.write_text(f'[[tenant]]\nname = "default"\nbytes_per_s_max = {rate}\n')
        self.node.stop()
        self.start_node()

    def start_node(self) -> None:
        self.node.start()
        self.until_up()

    def until_up(self) -> None:
        for client in (self._side._client, worker_side()._caches.client):
            namespace = client.namespace(
                "probe", self._side._service.groups[0].namespace.fingerprint
            )
            while True:
                with contextlib.suppress(Exception):
                    if namespace.lookup(bytes(32)).wait().ok:
                        break
                time.sleep(0.1)
        self._side._service._silent = False

    def split(self) -> float:
        reply = ask(self.engine, self.tokens, only=WATCHED, lora=self._lora)
        apart = (reply.log_probabilities - self._expected.log_probabilities)[WATCHED]
        self.error = max(self.error, float(apart.abs().max()))
        return float(reply.seconds)

    def computed(self) -> float:
        forget(self.engine)
        self._side.features.turn_off("the benchmark computes", CACHE)
        try:
            return self.split()
        finally:
            del self._side.features.off[CACHE]

    def loaded(self) -> float:
        before = self.count("bytes_loaded")
        with (
            changed(self._side._options, always_load=True),
            changed(worker_side()._options.common, load_deadline=100),
        ):
            seconds = self.split()
        assert self.count("bytes_loaded") - before == self.bytes
        return seconds

    def with_fault(self, fault: str, after: float) -> float:
        timer = threading.Timer(after, getattr(self.node, fault))
        timer.start()
        seconds = self.split()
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
def bench_of(
    model: str, tokens: int, of_vllm: Any = (), lora: Any = None, **options: object
) -> Iterator[Bench]:
    with tempfile.TemporaryDirectory() as folder:
        config = pathlib.Path(folder, "node.toml")
        config.write_text("")
        sizes = ("--dram-bytes", "1GiB", "--nvme-bytes", "1GiB", "--shm", "false")
        defaults = {
            "always_load": False,
            "side_pass": True,
            "find_deadline": 0.2,
            "load_deadline": 1,
        }
        arguments = {"max_model_len": 2 * tokens, "kv_cache_memory_bytes": 512 << 20}
        with (
            LocalNode(*sizes, "--config", str(config), "--data-directory", folder) as node,
            engine_on(node, model, defaults | options, **arguments | dict(of_vllm)) as engine,
        ):
            yield Bench(engine, node, config, tokens, lora)


def sweep(options: argparse.Namespace, targets: Targets) -> None:
    draw, shares, noise = random.Random(options.seed), [], []
    with bench_of(options.model, options.tokens) as bench:
        usual = bench.computed()
        print("link  computed   split  loaded blocks  | of computed: splits | killed | frozen")
        for link in LINKS:
            bench.set_link(link * usual)
            before, computed, splits = bench.count("blocks_loaded"), [bench.computed()], []
            for _ in range(options.rounds):  # the first split still expects the last link
                splits.append(bench.split())
            blocks = (bench.count("blocks_loaded") - before) / options.rounds
            computed.append(bench.computed())
            split = statistics.median(splits)
            groups = [[each / statistics.fmean(computed) for each in splits]]
            for fault in ("kill", "freeze"):
                groups.append([])
                for _ in range(options.faults):
                    seconds = bench.with_fault(fault, draw.uniform(0, split))
                    computed.append(bench.computed())  # the machine's speed drifts
                    groups[-1].append(seconds / statistics.fmean(computed[-2:]))
                    bench.split()  # the client measures the link again
            full = statistics.median(computed)
            noise += [
                2 * b / (a + c)
                for a, b, c in zip(computed, computed[1:], computed[2:], strict=False)
            ]
            shares += [each for group in groups for each in group]
            text = " | ".join(" ".join(f"{each:.2f}" for each in group) for group in groups)
            print(f"{link:4} {full:7.2f} s {split:5.2f} s {blocks:14.0f}  | {text}", flush=True)
            if link == 1:
                either = min(full, statistics.median(bench.loaded() for _ in range(options.rounds)))
                targets.check("speed-up over the faster of both ways", either / split, least=1.5)
        targets.check("largest error of a log-probability", bench.error, most=ROUNDING)
    print(f"computing, measured in the same way against itself: up to {max(noise):.2f}")
    targets.check("median of all splits", statistics.median(shares), most=1.05)
    targets.check(
        f"p99 of {len(shares)} splits", sorted(shares)[len(shares) * 99 // 100], most=1.15
    )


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
        with bench_of(model, options.tokens, layer_inputs=True) as bench:
            usual = bench.computed()
            print("link  computed  loaded  split of KV  split with inputs")
            for link in (1, 3):
                bench.set_link(link * usual)
                bench.loaded()  # the client measures the link
                rows = []
                for _ in range(options.rounds):
                    row = [bench.computed(), bench.loaded()]
                    with changed(bench._side._service, _inputs=None):
                        row.append(bench.split())
                    before = bench.count("blocks_loaded_as_inputs")
                    rows.append([*row, bench.split()])
                    assert bench.count("blocks_loaded_as_inputs") > before
                medians = [statistics.median(column) for column in zip(*rows, strict=True)]
                print(f"{link:4}", *(f"{each:8.2f} s" for each in medians))
                targets.check("speed-up over loading KV", medians[1] / medians[3], least=1.3)
            targets.check("largest error of a log-probability", bench.error, most=ROUNDING)


def kind_of(name: str, folder: str, tokens: int) -> tuple[str, dict[str, Any], Any]:
    """A random model with wide feed-forward layers, vLLM's arguments, and an adapter."""
    from families.models import write_family
    from vllm.lora.request import LoRARequest
    from vllm_models import write_adapter

    llama = {"num_hidden_layers": 4, "num_key_value_heads": 2}
    family, sizes = {
        "mla": ("DeepSeek V3", {"first_k_dense_replace": 2}),
        "fp8": ("Llama", llama | {"head_dim": 128}),
    }.get(name, ("Llama", llama))
    sizes |= {"intermediate_size": 4096, "max_position_embeddings": 2 * tokens}
    model = write_family(f"{folder}/model", family, **sizes)
    arguments: dict[str, Any] = {"max_num_batched_tokens": 512, "max_model_len": tokens + 64}
    lora = None
    if name == "fp8":
        arguments["kv_cache_dtype"] = "fp8"
    elif name == "lora":
        arguments |= {"enable_lora": True, "max_lora_rank": 8}
        lora = LoRARequest("one", 1, write_adapter(pathlib.Path(folder, "adapter"), seed=1))
    return model, arguments, lora


def kinds(options: argparse.Namespace, targets: Targets) -> None:
    """Each kind of engine over a link that is as slow as computing."""
    for name in options.kinds:
        with tempfile.TemporaryDirectory() as folder:
            model, arguments, lora = kind_of(name, folder, options.tokens)
            with bench_of(model, options.tokens, arguments, lora, layer_inputs=False) as bench:
                usual = statistics.median(bench.computed() for _ in range(3))
                bench.set_link(usual)
                bench.set_link(usual * usual / bench.loaded())
                # The node charges the last fetch of a load to the next one, unless time passes.
                ways = (bench.computed, bench.loaded, bench.computed, bench.split)
                rows = [[way() for way in ways][1:] for _ in range(options.rounds)]
        loaded, computed, split = map(statistics.median, zip(*rows, strict=True))
        print(
            f"{name}: computed {computed:.2f} s, loaded {loaded:.2f} s, both {split:.2f} s; "
            f"log-probabilities differ by {bench.error:.1g}"
        )
        targets.check(f"{name}: speed-up", min(computed, loaded) / split, least=1.4)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("parts", nargs="*", default=["sweep", "inputs"])
    parser.add_argument("--model", default=MODEL)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--tokens", type=int, default=1024)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--faults", type=int, default=2, help="of each kind on each link")
    parser.add_argument("--seed", type=int, default=1)
    options, targets = parser.parse_args(), Targets()
    for part in options.parts:
        {"sweep": sweep, "inputs": inputs, "kinds": kinds}[part](options, targets)
    return int(targets.missed > 0)


if __name__ == "__main__":
    sys.exit(main())
