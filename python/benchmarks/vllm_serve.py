#!/usr/bin/env python3
"""Runs `vllm bench serve` with repeated prefixes against four servers of one model, in turns: with
Terrace, with LMCache's server, with vLLM's own offloading, and without a store. Each store has
memory for all prefixes. The engine's own cache holds one prompt.

python python/benchmarks/vllm_serve.py      # needs vLLM and LMCache in this Python"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import pathlib
import signal
import statistics
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from typing import Any

from bench_report import Report, Unmeasurable, free_port, positive, ready_node, run, wait_for_port

# isort: split
from terrace.evaluation.process_group import start_group
from terrace.evaluation.vllm_server import metric

TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"
STORE_BYTES = 1 << 30
CHUNK_TOKENS = 256  # LMCache's default, and a multiple of vLLM's block
SUFFIX_TOKENS = 10  # less than a block, so that all stores return the same tokens
TOKEN_BYTES = 16 << 10  # of the model's KV
PREFIXES = 4
WITHOUT, OURS = "no store", "Terrace"
ENVIRONMENT = {
    "LMCACHE_TRACK_USAGE": "false",
    "VLLM_NO_USAGE_STATS": "1",
    "VLLM_HOST_IP": "127.0.0.1",
    "PYTHONPATH": os.pathsep.join(sys.path[:2]),
}


def write_model(folder: str) -> None:
    """A Llama with random weights, whose answers depend on all of its KV."""
    import torch
    from transformers import AutoTokenizer, LlamaConfig, LlamaForCausalLM

    tokenizer = AutoTokenizer.from_pretrained(TOKENIZER)
    tokenizer.save_pretrained(folder)
    torch.manual_seed(1)
    config = LlamaConfig(
        vocab_size=len(tokenizer), hidden_size=512, intermediate_size=1408, num_hidden_layers=8,
        num_attention_heads=8, num_key_value_heads=4, head_dim=64, max_position_embeddings=32768,
        initializer_range=0.1, tie_word_embeddings=True,
    )  # fmt: skip
    LlamaForCausalLM(config).save_pretrained(folder)


@contextlib.contextmanager
def server(command: list[str], port: int) -> Iterator[None]:
    """Runs a program and its children. Yields once it listens."""
    with tempfile.TemporaryFile("w+") as log:
        process = start_group(command, env=os.environ | ENVIRONMENT, stdout=log, stderr=log)
        try:
            if not wait_for_port(port, process):
                log.seek(0)
                raise Unmeasurable(f"{' '.join(command)} does not listen:\n{log.read()[-3000:]}")
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def start_stores(stack: contextlib.ExitStack) -> dict[str, tuple[str, str | None, dict[str, Any]]]:
    """By name: the class of a connector, its module and its options."""
    node = stack.enter_context(ready_node("--dram-bytes", str(STORE_BYTES)))
    port = free_port()
    lmcache = [
        str(pathlib.Path(sys.executable).parent / "lmcache"), "server",
        "--host", "127.0.0.1", "--port", str(port), "--http-host", "127.0.0.1",
        "--http-port", str(free_port()), "--l1-size-gb", str(STORE_BYTES / (1 << 30)),
        "--no-l1-use-lazy", "--eviction-policy", "LRU",
        "--disable-observability", "--supported-transfer-mode", "auto",
    ]  # fmt: skip
    stack.enter_context(server(lmcache, port))
    offloading: dict[str, Any] = {"cpu_bytes_to_use": STORE_BYTES}
    if not os.path.exists("/dev/nvidiactl"):  # vLLM's own copies need a GPU
        offloading |= {"spec_name": "CpuTieringSpec", "spec_module_path": "cpu_tiering"}
    return {
        OURS: ("TerraceConnector", "terrace.engines.vllm_connector", {"endpoints": node.endpoint}),
        "LMCache": (
            "LMCacheMPConnector",
            "lmcache.integration.vllm.lmcache_mp_connector",
            {"lmcache.mp.host": "tcp://127.0.0.1", "lmcache.mp.port": port},
        ),
        "vLLM's offloading": ("OffloadingConnector", None, offloading),
    }


def start_engine(stack: contextlib.ExitStack, model: str, tokens: int, *more: str) -> int:
    """Returns its port."""
    port, room = free_port(), tokens + 128
    command = [
        sys.executable, "-m", "vllm.entrypoints.openai.api_server", "--model", model,
        "--host", "127.0.0.1", "--port", str(port), "--dtype", "float32", "--enforce-eager",
        "--block-size", "32", "--max-model-len", str(room), "--max-num-batched-tokens", str(room),
        "--max-num-seqs", "4", "--kv-cache-memory-bytes", str((room + 32) * TOKEN_BYTES), *more,
    ]  # fmt: skip
    stack.enter_context(server(command, port))
    return port


def bench_serve(model: str, port: int, tokens: int) -> dict[str, Any]:
    """One request for each prefix, one at a time. Every call has the same prompts."""
    from vllm.benchmarks import serve
    from vllm.utils.argparse_utils import FlexibleArgumentParser

    parser = FlexibleArgumentParser()
    serve.add_cli_args(parser)
    arguments = [
        "--model", model, "--port", port, "--dataset-name", "prefix_repetition",
        "--num-prompts", PREFIXES, "--prefix-repetition-num-prefixes", PREFIXES,
        "--prefix-repetition-prefix-len", tokens, "--prefix-repetition-suffix-len", SUFFIX_TOKENS,
        "--prefix-repetition-output-len", 8, "--max-concurrency", 1, "--temperature", 0,
        "--ignore-eos", "--save-detailed", "--disable-tqdm", "--ready-check-timeout-sec", 0,
    ]  # fmt: skip
    with contextlib.redirect_stdout(sys.stderr):
        result: dict[str, Any] = serve.main(parser.parse_args(list(map(str, arguments))))
    if result["completed"] != PREFIXES:
        raise Unmeasurable(f"requests have failed: {result['errors']}")
    return result


def first_token_ms(name: str, model: str, port: int, tokens: int, right: list[str]) -> float:
    """Of prompts whose prefixes the store has."""
    counters = [f"vllm:{cache}prefix_cache_hits_total" for cache in ("external_", "")]
    before = [metric(port, counter) for counter in counters]
    result = bench_serve(model, port, tokens)
    if result["generated_texts"] != right:
        raise Unmeasurable(f"{name} answers {result['generated_texts']}; computed was {right}")
    stored, own = (metric(port, c) - count for c, count in zip(counters, before, strict=True))
    if stored + own < PREFIXES * tokens or own > stored / 8:
        raise Unmeasurable(
            f"of {PREFIXES * tokens} tokens {name} had {stored:.0f}, and the engine {own:.0f}"
        )
    return float(result["median_ttft_ms"])


def main(options: argparse.Namespace) -> Report:
    tokens = options.chunks * CHUNK_TOKENS
    report = Report()
    with contextlib.ExitStack() as stack:
        model = stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp"))
        write_model(model)
        with contextlib.ExitStack() as alone:
            computed = bench_serve(model, start_engine(alone, model, tokens), tokens)
        report.figures[f"first token, {WITHOUT}, ms"] = computed["median_ttft_ms"]
        ports = {}
        for name, (connector, module, extra) in start_stores(stack).items():
            transfer = {"kv_connector": connector, "kv_connector_module_path": module}
            transfer["engine_id"] = engine_id = uuid.uuid4().hex
            # vLLM leaves the shared memory of its offloading behind.
            offloaded = pathlib.Path(f"/dev/shm/vllm_offload_{engine_id}.mmap")
            stack.callback(offloaded.unlink, missing_ok=True)
            text = json.dumps(transfer | {"kv_role": "kv_both", "kv_connector_extra_config": extra})
            ports[name] = start_engine(stack, model, tokens, "--kv-transfer-config", text)
            cold = bench_serve(model, ports[name], tokens)
            report.figures[f"first token, cold, {name}, ms"] = cold["median_ttft_ms"]
        time.sleep(1)  # the stores save in the background
        times: dict[str, list[float]] = {name: [] for name in ports}
        for _ in range(options.rounds):
            for name, port in ports.items():
                right = computed["generated_texts"]
                times[name].append(first_token_ms(name, model, port, tokens, right))
    for name, each in times.items():
        report.figures[f"first token, warm, {name}, ms"] = statistics.median(each)
        if name != OURS:
            report.at_most(f"warm, Terrace / {name}", Report.ratio(times[OURS], each), 1)
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--chunks", type=positive, default=15, help="of 256 tokens, in a prefix")


if __name__ == "__main__":
    sys.exit(run(__doc__, add_options, main))
