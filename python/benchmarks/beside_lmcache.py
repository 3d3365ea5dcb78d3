#!/usr/bin/env python3
"""Times the first token of warm prompts in vLLM: with Terrace, and with LMCache's server. The same
model and prompts, in turns. Both stores hold all prompts in equal memory, and use their default
chunks. They keep running, while each engine is a new process.

python python/benchmarks/beside_lmcache.py      # needs vLLM and LMCache in this Python

Exit codes: 0 done; 1 the median time of a hit was over 1.05 times LMCache's (not with --json);
2 an answer was wrong or a store missed a prompt, so the times say nothing."""

import argparse
import contextlib
import json
import os
import pathlib
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).parents[2]
sys.path[:0] = [str(ROOT / "python"), str(ROOT / "python/tests")]
os.environ.setdefault("TERRACE_LIBRARY", str(ROOT / "build/release/libterrace.so"))
# LMCache works only with vLLM's own processes.
ENVIRONMENT = {
    "VLLM_ENABLE_V1_MULTIPROCESSING": "1",
    "LMCACHE_TRACK_USAGE": "false",
    "PYTHONPATH": os.pathsep.join(sys.path[:2]),
}
MEMORY_MIB = 1024  # of each store
CHUNK_TOKENS = 256  # LMCache's default, and a multiple of vLLM's block
SLOWER_MAX = 1.05


def write_larger_model(folder):
    import torch
    from transformers import LlamaConfig, LlamaForCausalLM

    torch.manual_seed(1)
    config = LlamaConfig(
        vocab_size=4096, hidden_size=512, intermediate_size=1408, num_hidden_layers=8,
        num_attention_heads=8, num_key_value_heads=4, head_dim=64, max_position_embeddings=8192,
        initializer_range=0.1, bos_token_id=1, eos_token_id=2,
    )  # fmt: skip
    LlamaForCausalLM(config).save_pretrained(folder)


def engine(model, transfer, prompts, tokens):
    """Runs in a process of its own: prints the first token's time and the hits of each prompt."""
    import vllm_engine
    from vllm import LLM, SamplingParams

    os.environ |= ENVIRONMENT
    llm = LLM(
        model=model, dtype="float32", enforce_eager=True, block_size=vllm_engine.BLOCK_TOKENS,
        max_model_len=8192, max_num_batched_tokens=4096, max_num_seqs=4, disable_log_stats=False,
        kv_cache_memory_bytes=1 << 30, skip_tokenizer_init=True, kv_transfer_config=transfer,
    )  # fmt: skip
    sampling = SamplingParams(temperature=0, max_tokens=4, ignore_eos=True, detokenize=False)
    results = []
    for number in [1000, *range(prompts)]:  # the first one only warms up
        ids = [3 + (i * 37 + number * 1009) % 4000 for i in range(tokens)]
        output = llm.generate([{"prompt_token_ids": ids}], sampling, use_tqdm=False)[0]
        results.append(
            (
                output.metrics.first_token_latency,
                output.num_cached_tokens,
                list(output.outputs[0].token_ids),
            )
        )
        time.sleep(0.3)  # the stores save in the background
    print("RESULT " + json.dumps(results[1:]), flush=True)
    llm.llm_engine.engine_core.shutdown()


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


class Terrace:
    name = "Terrace"

    def __init__(self):
        from terrace.local_node import LocalNode

        self.node = LocalNode("--dram-bytes", f"{MEMORY_MIB}MiB")
        self.transfer = {
            "kv_connector": "TerraceConnector",
            "kv_connector_module_path": "terrace.engines.vllm_connector",
            "kv_role": "kv_both",
            "kv_connector_extra_config": {"endpoints": self.node.endpoint},
        }

    def close(self):
        self.node.stop()


class LmCache:
    name = "LMCache"

    def __init__(self):
        port, http = free_port(), free_port()
        self.process = subprocess.Popen(
            [
                pathlib.Path(sys.executable).parent / "lmcache", "server",
                "--host", "127.0.0.1", "--port", str(port), "--http-host", "127.0.0.1",
                "--http-port", str(http), "--l1-size-gb", str(MEMORY_MIB / 1024),
                "--no-l1-use-lazy", "--eviction-policy", "LRU",
                "--disable-observability", "--supported-transfer-mode", "auto",
            ],
            env=os.environ | ENVIRONMENT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            start_new_session=True,
        )  # fmt: skip
        self.transfer = {
            "kv_connector": "LMCacheMPConnector",
            "kv_connector_module_path": "lmcache.integration.vllm.lmcache_mp_connector",
            "kv_role": "kv_both",
            "kv_connector_extra_config": {
                "lmcache.mp.host": "tcp://127.0.0.1", "lmcache.mp.port": port,
            },
        }  # fmt: skip
        end = time.monotonic() + 120
        while time.monotonic() < end:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    return
            time.sleep(0.2)
        raise TimeoutError("lmcache server does not listen")

    def close(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def run_engine(options, model, store):
    arguments = ["--engine", model, json.dumps(store.transfer)]
    run = subprocess.run(
        [sys.executable, __file__, *arguments, "--prompts", str(options.prompts),
         "--tokens", str(options.tokens)],
        env=os.environ | ENVIRONMENT, text=True, capture_output=True, timeout=900, check=False,
    )  # fmt: skip
    lines = [line for line in run.stdout.splitlines() if line.startswith("RESULT ")]
    if not lines:
        raise RuntimeError(f"{store.name}: no result\n{run.stdout[-3000:]}\n{run.stderr[-3000:]}")
    return json.loads(lines[0][7:])


def measure(options: argparse.Namespace) -> tuple[dict, dict]:
    """By store: the seconds of the cold prompts, and of the warm ones."""
    cold, warm = {}, {Terrace.name: [], LmCache.name: []}
    stored = (options.tokens - 1) // CHUNK_TOKENS * CHUNK_TOKENS
    right = None
    with contextlib.ExitStack() as stack:
        model = stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp"))
        write_larger_model(model)
        stores = [stack.enter_context(contextlib.closing(kind())) for kind in (Terrace, LmCache)]
        for number in range(options.rounds + 1):  # the first computes
            for store in stores if number % 2 == 0 else reversed(stores):
                seconds, found, answers = zip(*run_engine(options, model, store), strict=True)
                print(f"{store.name}, round {number}: {found} tokens found", file=sys.stderr)
                right = right or answers
                if answers != right:
                    raise RuntimeError(f"{store.name} answers {answers}; computed was {right}")
                if set(found) != {stored if number else 0}:
                    raise RuntimeError(f"{store.name} found {found} of {stored} stored tokens")
                (warm if number else cold).setdefault(store.name, []).extend(seconds)
    return cold, warm


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--prompts", type=int, default=4)
    parser.add_argument("--tokens", type=int, default=3850, help="of each prompt")
    parser.add_argument("--json", action="store_true", help="a report as of `terrace bench`")
    parser.add_argument("--engine", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.engine:
        engine(options.engine[0], json.loads(options.engine[1]), options.prompts, options.tokens)
        return 0
    if not 0 < options.tokens % CHUNK_TOKENS < 32:
        parser.error(f"--tokens must be 1 to 31 over a multiple of {CHUNK_TOKENS}, so that both"
                     " stores load the same tokens")  # fmt: skip
    try:
        cold, warm = measure(options)
    except RuntimeError as problem:
        print(problem, file=sys.stderr)
        return 2
    figures = {
        f"first token, {state}, {name}, ms": 1000 * statistics.median(seconds)
        for state, times in (("cold", cold), ("warm", warm))
        for name, seconds in times.items()
    }
    ratio = statistics.median(warm[Terrace.name]) / statistics.median(warm[LmCache.name])
    target = {"what": "warm, Terrace over LMCache", "value": ratio, "sense": "at most"}
    target |= {"limit": SLOWER_MAX, "held": ratio <= SLOWER_MAX}
    if options.json:
        print(json.dumps({"figures": figures, "bars": [target]}))
        return 0
    for what, value in (figures | {target["what"]: ratio}).items():
        print(f"{what}: {value:.2f}")
    return 0 if target["held"] else 1


if __name__ == "__main__":
    sys.exit(main())
