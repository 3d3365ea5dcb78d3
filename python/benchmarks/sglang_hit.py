#!/usr/bin/env python3
"""The CPU time that one hit costs SGLang's threads, with the linker and with the HiCache backend.
SGLang's real tree, controller and pools run without a model. Every loaded byte is compared.

python python/benchmarks/sglang_hit.py      # needs SGLang in this Python, and 8 GiB of memory
python python/benchmarks/sglang_hit.py --backend-of 7cf5025 --page-sizes 64"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import types
from collections.abc import Callable
from typing import Any

from bench_report import ROOT, Report, Unmeasurable, positive, ready_node, run

# isort: split
from sglang_tree import Tree, be_the_only_rank  # before sglang

# isort: split
import torch
from matrix.processes import in_own_process
from sglang.srt.managers.cache_controller import HiCacheController
from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool
from sglang.srt.mem_cache.pool_host.base import host_memory_budget_scope
from sglang.srt.mem_cache.pool_host.mha import MHATokenToKVPoolHost
from sglang.srt.mem_cache.utils import get_hash_str
from sglang.srt.runtime_context import get_context

LAYERS, TOKEN_BYTES = 80, 80 * 2 * 128 * 2  # one of eight ranks of Llama 3.1 70B
PATIENT = dict.fromkeys(("find_deadline", "load_deadline", "store_deadline"), 120)
RATIO_MAX = 0.5
Times = tuple[float, float, float]  # seconds: of SGLang's threads, of the process, of the clock


def timed(work: Callable[[], Any]) -> tuple[Times, Any]:
    def now() -> Times:
        clocks = (time.pthread_getcpuclockid(each.ident or 0) for each in threading.enumerate())
        return sum(map(time.clock_gettime, clocks)), time.process_time(), time.monotonic()

    before, result, after = now(), work(), now()
    return (after[0] - before[0], after[1] - before[1], after[2] - before[2]), result


def device_pool(tokens: int, page: int) -> Any:
    return MHATokenToKVPool(tokens, page, torch.bfloat16, 1, 128, LAYERS, "cpu", False)


def number(planes: list[torch.Tensor], slots: torch.Tensor, *, compare: bool = False) -> None:
    """Gives each token of each plane its own number, or checks and then erases it."""
    for i, plane in enumerate(each.view(torch.int64) for each in planes):
        numbers = 1 + i * len(slots) + torch.arange(len(slots))[:, None, None]
        if compare and (plane[slots] != numbers).any():
            raise Unmeasurable("a load has delivered wrong bytes")
        plane[slots] = numbers * (not compare)


def with_linker(endpoint: str, prompt: list[int], page: int, options: Any) -> list[Times]:
    """From the lookup to the last layer on the device."""
    pool, times = device_pool(len(prompt), page), []
    planes = [*pool.k_buffer, *pool.v_buffer]
    with Tree(pool, len(prompt), endpoints=endpoint, data_path=options.path, **PATIENT) as tree:
        tree.load_by_layer()
        number(planes, slots := tree.allocate(len(prompt)))
        tree.insert(prompt, slots)
        for _ in range(options.rounds + 1):
            tree.flush()
            number(planes, slots, compare=True)
            request = tree.request([*prompt, 0])
            took, slots = timed(lambda: tree.admit(request))  # noqa: B023
            if len(slots) != len(prompt):
                raise Unmeasurable(f"the linker has loaded {len(slots)} tokens")
            times.append(took)
        number(planes, slots, compare=True)
    return times[1:]


def with_backend(endpoint: str, prompt: list[int], page: int, options: Any) -> list[Times]:
    """From the lookup to the last page in host memory. SGLang's tree and its copy to the device
    are left out, in the backend's favour."""
    device, times = device_pool(page, page), []
    with host_memory_budget_scope(4 * len(prompt) * TOKEN_BYTES):
        host = MHATokenToKVPoolHost(
            device.get_device_pool_infos()[0].buffer_info, 1.01, 0, page, "page_first",
            pin_memory=False, device_capacity_tokens=len(prompt), start_layer=0, end_layer=LAYERS,
        )  # fmt: skip
    controller = HiCacheController(
        types.SimpleNamespace(get_kvcache=lambda: device), host, page, None, threading.Event(),
        storage_backend="dynamic", model_name="bench", storage_backend_extra_config={
            "backend_name": "terrace", "interface_v1": 1, "module_path": "terrace.engines.sglang",
            "class_name": "TerraceHiCache", "endpoints": endpoint, "data_path": options.path,
            **PATIENT,
        },
    )  # fmt: skip
    planes, slots = [*host.k_buffer.unbind(1), *host.v_buffer.unbind(1)], host.alloc(len(prompt))
    number(planes, slots)
    controller.write_storage(slots, prompt, get_hash_str(prompt, None, page_size=page), [])
    controller.ack_backup_queue.get()

    def hit() -> None:
        controller.prefetch("request", prompt, None, [])
        operation = controller.prefetch_hit_queue.get()
        operation.host_indices = slots
        controller.prefetch_buffer.put(operation)
        while not controller.ack_prefetch_queue.get().completed_req:
            pass

    number(planes, slots, compare=True)
    for _ in range(options.rounds + 1):
        times.append(timed(hit)[0])
        number(planes, slots, compare=True)
    return times[1:]


def with_earlier_backend(endpoint: str, prompt: list[int], page: int, options: Any) -> list[Times]:
    """That commit's Python package runs over this checkout's library."""
    command = ["git", "-C", str(ROOT), "archive", f"{options.backend_of}:python", "terrace"]
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "-xC", folder], input=subprocess.check_output(command), check=True)
        sys.path.insert(0, folder)
        for name in [each for each in sys.modules if each.partition(".")[0] == "terrace"]:
            del sys.modules[name]
        return with_backend(endpoint, prompt, page, options)


def main(options: argparse.Namespace) -> Report:
    report, ways = Report(), {"linker": with_linker, "backend": with_backend}
    if options.backend_of:
        ways[f"backend of {options.backend_of}"] = with_earlier_backend
    room = f"{(options.tokens * TOKEN_BYTES >> 28) * 320 + 512}MiB"
    for page in options.page_sizes:
        prompt, threads = list(range(options.tokens // page * page)), {}
        for name, way in ways.items():
            print(f"sglang_hit: pages of {page}, {name}", file=sys.stderr)
            with ready_node("--dram-bytes", room) as node, get_context().override_server_args():
                be_the_only_rank()
                try:
                    times = in_own_process(way, node.endpoint, prompt, page, options)
                except AssertionError as error:
                    raise Unmeasurable(error) from error
            medians = [1e3 * statistics.median(each) for each in zip(*times, strict=True)]
            threads[name] = medians[0]
            for what, ms in zip(("SGLang's threads", "all threads", "clock"), medians, strict=True):
                report.figures[f"pages of {page}, {name}: {what}, ms"] = ms
        ours = threads.pop("linker")
        for name, theirs in threads.items():
            report.at_most(f"pages of {page}: linker / {name}", ours / theirs, RATIO_MAX)
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--tokens", type=positive, default=32_000, help="of the hit")
    parser.add_argument("--page-sizes", type=positive, nargs="+", default=[1, 64], metavar="TOKENS")
    parser.add_argument("--path", choices=("shm", "tcp"), default="shm", help="the transport")
    parser.add_argument("--backend-of", metavar="COMMIT", help="also that commit's HiCache backend")


if __name__ == "__main__":
    sys.exit(run(__doc__, add_options, main))
