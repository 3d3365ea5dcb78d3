"""The rate at which one rank's busiest thread is full, when it loads over TCP and over TLS.

One of eight ranks of a 70B model loads a prompt of 8,192 tokens from a node's DRAM, with the calls
of the vLLM connector. The client and the node have eight I/O threads each. The GPU is the stand-in
driver, whose copies cost nothing. The limit is extrapolated: it is the loaded bytes over the CPU
time of the client's busiest thread. The client verifies every byte. The node and the client each
get half of the CPUs, because on one core they would interrupt each other as on no two hosts.

The floor is eight plain sockets, whose threads only copy the same bytes into a ring of 256 MiB.
Needs `tools/build release terraced terrace_shared cuda_stand_in`, and the command `openssl`."""

from __future__ import annotations

import argparse
import contextlib
import ctypes
import json
import mmap
import os
import pathlib
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

ROOT = pathlib.Path(__file__).parents[2]
BUILD = "build/release"
IO_THREADS = 8
BLOCKS, LAYERS, PLANE_BYTES, BLOCK_TOKENS, RUN_BLOCKS = 512, 80, 8192, 16, 16
PROMPT_BYTES = BLOCKS * LAYERS * PLANE_BYTES  # 320 MiB
KEY_BYTES = 32
LOADS_PER_ROUND = 8
RING_BYTES = 256 << 20  # the client's default
PIECE_BYTES = 1 << 20  # of one call of the floor
RATIO_MIN = 2.0  # over release 0.4.0
CPUS = sorted(os.sched_getaffinity(0))
NODE_CPUS = CPUS[: max(1, len(CPUS) // 2)]
CLIENT_CPUS = CPUS[len(CPUS) // 2 :]


def touched_memory(size: int) -> mmap.mmap:
    memory = mmap.mmap(-1, size, mmap.MAP_PRIVATE)
    memory.madvise(mmap.MADV_HUGEPAGE)
    pattern = random.Random(1).randbytes(1_000_003)
    memory[:] = (pattern * (size // len(pattern) + 1))[:size]
    return memory


def thread_seconds(process: int) -> dict[str, float]:
    """CPU time by the name and id of each thread."""
    seconds = {}
    for task in pathlib.Path(f"/proc/{process}/task").iterdir():
        with contextlib.suppress(OSError):  # the thread has ended
            name = (task / "comm").read_text().strip()
            nanoseconds = int((task / "schedstat").read_text().split()[0])
            seconds[f"{name} {task.name}"] = nanoseconds / 1e9
    return seconds


def serve_rounds(endpoint: str, authority: str) -> None:
    """Runs in a process with one checkout's package. Loads a round for each line of input."""
    import terrace

    memory = touched_memory(PROMPT_BYTES)
    address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    starts = range(address, address + PROMPT_BYTES, PLANE_BYTES * BLOCKS)
    pool = terrace.Pool(
        [terrace.Plane(at, PLANE_BYTES, PLANE_BYTES, BLOCKS, i) for i, at in enumerate(starts)]
    )
    layers = [terrace.Layer.opaque(PLANE_BYTES // BLOCK_TOKENS)] * LAYERS
    fingerprint = terrace.Fingerprint("70B", tokens_per_chunk=BLOCK_TOKENS, layers=layers)
    block_ids = random.Random(1).sample(range(BLOCKS), BLOCKS)

    def connect(device: str) -> tuple[terrace.Client, list[terrace.Blocks]]:
        client = terrace.Client(
            endpoint, data_path="tcp", device=device, io_threads=IO_THREADS, deadline=60,
            save_ring_bytes=PROMPT_BYTES, tls_ca_file=authority or None,
        )  # fmt: skip
        namespace = client.namespace("70B", fingerprint)
        namespace.open_runs(RUN_BLOCKS)
        keys = namespace.raw_keys([b"block %d" % i for i in range(BLOCKS)])
        runs = []
        for first in range(0, BLOCKS, RUN_BLOCKS):
            end = KEY_BYTES * (first + RUN_BLOCKS)
            runs.append((keys[end - KEY_BYTES : end], first))
        return client, [terrace.Blocks(namespace, pool, keys, block_ids, runs=runs)]

    saver, prompt = connect("cpu")
    saver.save_blocks(prompt).wait().check()
    saver.close()
    client, prompt = connect("cuda:0")
    for _ in sys.stdin:
        verified = 0
        for _ in range(LOADS_PER_ROUND):
            verified += client.load_blocks(prompt).wait().check().bytes
        print(verified, flush=True)


class Rank:
    """A node and a rank of one checkout."""

    def __init__(self, node: subprocess.Popen[str], client: subprocess.Popen[str]) -> None:
        self._node = node
        self._client = client

    def round(self) -> dict[str, float]:
        assert self._client.stdin
        assert self._client.stdout
        before = thread_seconds(self._client.pid)
        node_before = sum(thread_seconds(self._node.pid).values())
        print(file=self._client.stdin, flush=True)
        verified = int(self._client.stdout.readline() or 0)
        if verified != LOADS_PER_ROUND * PROMPT_BYTES:
            raise OSError(f"a rank has verified {verified} bytes in a round")
        after = thread_seconds(self._client.pid)
        node_after = sum(thread_seconds(self._node.pid).values())
        gigabytes = verified / 1e9
        used = {name: (end - before.get(name, 0)) / gigabytes for name, end in after.items()}

        def milliseconds_of(role: str) -> float:
            return 1e3 * sum(each for name, each in used.items() if name.startswith(role))

        return {
            "extrapolated Gb/s": 8 / max(used.values()),
            "I/O threads, ms/GB": milliseconds_of("terrace-io"),
            "loop, ms/GB": milliseconds_of("terrace-loop"),
            "pool, ms/GB": milliseconds_of("terrace-pool"),
            "node, ms/GB": 1e3 * (node_after - node_before) / gigabytes,
        }


@contextlib.contextmanager
def running(command: list[str], environment: dict[str, str]) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(
        command, env=os.environ | environment, text=True, stdin=subprocess.PIPE,
        stdout=subprocess.PIPE, stderr=subprocess.DEVNULL if not environment else None,
    ) as process:  # fmt: skip
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def rank_of(checkout: pathlib.Path, certificate: str) -> Iterator[Rank]:
    """`certificate` also has the key. Empty: without TLS."""
    command = [str(checkout / BUILD / "bin/terraced"), "--dev", "--dram-bytes=512MiB"]
    command += ["--control-port=0", "--data-port=0", "--metrics-port=0", "--scrub-period-s=0"]
    command += [f"--io-threads={IO_THREADS}"]
    if certificate:
        command += ["--tls-certificate", certificate, "--tls-key", certificate]
    environment = {
        "PYTHONPATH": str(checkout / "python"),
        "TERRACE_LIBRARY": str(checkout / BUILD / "libterrace.so"),
        "LD_LIBRARY_PATH": str(ROOT / BUILD / "stand-in"),
        "TERRACE_STAND_IN": "skip_work=1,lag_ms=0",
    }
    os.sched_setaffinity(0, NODE_CPUS)  # a new process inherits them
    with running(command, {}) as node:
        os.sched_setaffinity(0, CLIENT_CPUS)
        assert node.stdout
        ready = node.stdout.readline()
        if not ready:
            raise OSError(f"this has ended: {' '.join(command)}")
        endpoint = f"127.0.0.1:{json.loads(ready)['control_port']}"
        serve = [sys.executable, __file__, "--serve", endpoint, certificate]
        with running(serve, environment) as client:
            rank = Rank(node, client)
            rank.round()  # opens the connections, and lets the client measure the link
            yield rank


def make_certificate(folder: str) -> str:
    path = f"{folder}/node.pem"
    command = ["openssl", "req", "-x509", "-nodes", "-newkey", "ed25519", "-subj", "/CN=node"]
    command += ["-addext", "subjectAltName=IP:127.0.0.1", "-out", path, "-keyout", path]
    subprocess.run(command, check=True, capture_output=True)
    return path


def stream_seconds(source: memoryview, ring: memoryview) -> float:
    """Moves `source` as often as a round does. Returns the receiver's CPU time."""
    with socket.create_server(("127.0.0.1", 0)) as door:
        sender = socket.create_connection(door.getsockname())
        receiver = door.accept()[0]

    def send() -> None:
        os.sched_setaffinity(0, NODE_CPUS)  # of this thread
        for _ in range(LOADS_PER_ROUND):
            sender.sendall(source)
        sender.shutdown(socket.SHUT_WR)  # the last bytes may stay below the low-water mark

    with sender, receiver:
        receiver.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, PIECE_BYTES)
        thread = threading.Thread(target=send)
        thread.start()
        begin = time.thread_time()
        for at in range(0, LOADS_PER_ROUND * len(source), PIECE_BYTES):
            receiver.recv_into(ring[at % len(ring) :], PIECE_BYTES, socket.MSG_WAITALL)
        seconds = time.thread_time() - begin
        thread.join()
    return seconds


def shares_of(memory: memoryview) -> list[memoryview]:
    share = len(memory) // IO_THREADS
    return [memory[at : at + share] for at in range(0, len(memory), share)]


def floor_round(source: memoryview, ring: memoryview) -> dict[str, float]:
    with ThreadPoolExecutor(IO_THREADS) as threads:
        seconds = list(threads.map(stream_seconds, shares_of(source), shares_of(ring)))
    gigabytes = LOADS_PER_ROUND * len(source) / 1e9
    return {
        "extrapolated Gb/s": 8 * gigabytes / max(seconds),
        "I/O threads, ms/GB": 1e3 * sum(seconds) / gigabytes,
    }


def measure_rounds(options: argparse.Namespace) -> dict[str, list[dict[str, float]]]:
    checkouts = {"": ROOT}
    if options.baseline:
        checkouts[", baseline"] = options.baseline.resolve()
    source = memoryview(touched_memory(PROMPT_BYTES))
    ring = memoryview(touched_memory(RING_BYTES))
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        turns = {"TCP, floor": lambda: floor_round(source, ring)}
        for path in options.paths:
            certificate = make_certificate(folder) if path == "TLS" else ""
            for suffix, checkout in checkouts.items():
                turns[path + suffix] = stack.enter_context(rank_of(checkout, certificate)).round
        rounds: dict[str, list[dict[str, float]]] = {name: [] for name in turns}
        for _ in range(options.rounds):
            for name, turn in turns.items():
                rounds[name].append(turn())
    return rounds


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--baseline", type=pathlib.Path, help="a built checkout, to run in turns")
    parser.add_argument("--paths", nargs="+", choices=["TCP", "TLS"], default=["TCP", "TLS"])


def main() -> int:
    # It would make a rank of the baseline use this checkout's package.
    import bench_report

    def measure(options: argparse.Namespace) -> bench_report.Report:
        report = bench_report.Report()
        limits = {}
        for name, rounds in measure_rounds(options).items():
            limits[name] = [each["extrapolated Gb/s"] for each in rounds]
            for what in rounds[0]:
                report.figures[f"{name}: {what}"] = statistics.median(r[what] for r in rounds)
        for path in options.paths if options.baseline else []:
            ratio = report.ratio(limits[path], limits[f"{path}, baseline"])
            report.at_least(f"{path}: limit / baseline", ratio, RATIO_MIN)
        return report

    return bench_report.run(__doc__, add_options, measure)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--serve"]:
        serve_rounds(*sys.argv[2:])
    else:
        sys.exit(main())
