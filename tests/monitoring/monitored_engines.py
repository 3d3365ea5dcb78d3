"""A real vLLM server and a real SGLang server on the CPU, over a real node. A real Prometheus reads
all three. The engines have tiny models of random weights, and answer questions about documents.

It keeps them under load for a while, then runs a command with Prometheus' address, for example to
draw the picture in docs/operate/monitor.md.

Usage: monitored_engines.py DIRECTORY_OF_PROGRAMS SECONDS COMMAND [ARGUMENT]...
{url} in an argument becomes the address."""

import contextlib
import json
import os
import pathlib
import random
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator

from monitored_node import ROOT, MonitoredNode
from support.ports import free_ports
from support.waiting import until
from support.web import DIRECT

DOCUMENTS = 60  # more than the engines' caches and the node's DRAM hold
DOCUMENT_TOKENS = 768
QUESTION_TOKENS = 32
VOCABULARY = range(3, 300)
START_SECONDS = 600
ANSWER_SECONDS = 120
SGLANG_SERVER_NEEDS = "soundfile==0.14.0"  # beyond the engine that the tests run
WRITE_MODEL = "import sys, vllm_engine; vllm_engine.write_model(sys.argv[1])"
LAUNCH_SGLANG = (
    "import host_platform.sglang_device, runpy;"
    " runpy.run_module('sglang.launch_server', run_name='__main__')"
)
COMMON_FLAGS = "--host 127.0.0.1 --dtype float32 --skip-tokenizer-init --served-model-name tiny"
VLLM_FLAGS = "--enforce-eager --block-size 32 --max-model-len 1024 --num-gpu-blocks-override 128"
SGLANG_FLAGS = (
    "--device cpu --attention-backend torch_native --grammar-backend none --max-total-tokens 4096"
    " --context-length 1024 --page-size 32 --sleep-on-idle --enable-metrics"
    " --enable-unified-cache-external-linker --unified-cache-external-linker-backend dynamic"
)


def python_of(engine: str) -> str:
    return subprocess.check_output([ROOT / "tools/engine-environment", engine], text=True).strip()


def commands_of(model: str, node: str) -> list[list[str]]:
    """Of vLLM and of SGLang."""
    ours = {"endpoints": node}
    connector = {
        "kv_connector": "TerraceConnector",
        "kv_connector_module_path": "terrace.engines.vllm_connector",
        "kv_role": "kv_both",
        "kv_connector_extra_config": ours,
    }
    linker = {
        "linker_module_path": "terrace.engines.sglang_linker",
        "linker": "TerraceLinker",
        "linker_extra_config": ours,
    }
    vllm = [python_of("vllm"), "-m", "vllm.entrypoints.cli.main", "serve", model]
    vllm += [*VLLM_FLAGS.split(), "--kv-transfer-config", json.dumps(connector)]
    sglang = [python_of("sglang"), "-c", LAUNCH_SGLANG, "--model-path", model]
    sglang += [*SGLANG_FLAGS.split(), "--unified-cache-external-linker-config", json.dumps(linker)]
    return [vllm, sglang]


@contextlib.contextmanager
def running(command: list[str], port: int, environment: dict[str, str]) -> Iterator[None]:
    command = [*command, *COMMON_FLAGS.split(), "--port", str(port)]
    with subprocess.Popen(command, env=environment, start_new_session=True) as server:

        def answers() -> bool:
            assert server.poll() is None, "an engine has ended"
            with contextlib.suppress(OSError):
                DIRECT.open(f"http://127.0.0.1:{port}/health", timeout=ANSWER_SECONDS).close()
                return True
            return False

        try:
            until(answers, "the engine has started", START_SECONDS, pause=1)
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


def post(port: int, path: str, body: dict[str, object]) -> None:
    headers = {"Content-Type": "application/json"}
    url = f"http://127.0.0.1:{port}{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    DIRECT.open(request, timeout=ANSWER_SECONDS).close()


def ask_both(vllm_port: int, sglang_port: int, draw: random.Random) -> None:
    prompt = random.Random(draw.randrange(DOCUMENTS)).choices(VOCABULARY, k=DOCUMENT_TOKENS)
    prompt += draw.choices(VOCABULARY, k=QUESTION_TOKENS)
    post(vllm_port, "/v1/completions", {"prompt": prompt, "max_tokens": 2})
    post(sglang_port, "/generate", {"input_ids": prompt, "sampling_params": {"max_new_tokens": 2}})


def main(arguments: list[str]) -> int:
    if len(arguments) < 3:
        print(__doc__, file=sys.stderr)
        return 2
    programs = pathlib.Path(arguments[0]).resolve()
    ports = free_ports(2)
    with contextlib.ExitStack() as stack:
        scratch = stack.enter_context(tempfile.TemporaryDirectory(prefix="terrace-engines-"))
        model, packages = f"{scratch}/model", f"{scratch}/packages"
        install = [ROOT / "tools/dev/install-list", python_of("sglang"), "--target", packages]
        subprocess.run([*install, SGLANG_SERVER_NEEDS], check=True)
        subprocess.run([python_of("vllm"), "-c", WRITE_MODEL, model], check=True)
        environment = os.environ | {
            "PYTHONPATH": f"{ROOT / 'python'}:{packages}",
            "TERRACE_LIBRARY": str(programs.parent / "libterrace.so"),
            "VLLM_HOST_IP": "127.0.0.1",
            "VLLM_NO_USAGE_STATS": "1",
        }
        jobs = {"vllm": [f"127.0.0.1:{ports[0]}"], "sglang": [f"127.0.0.1:{ports[1]}"]}
        monitored = MonitoredNode(programs, "2s", jobs)
        stack.callback(monitored.stop)
        for command, port in zip(commands_of(model, monitored.name), ports, strict=True):
            stack.enter_context(running(command, port, environment))
        draw, end = random.Random(1), time.monotonic() + float(arguments[1])
        while time.monotonic() < end:
            ask_both(*ports, draw)
        return subprocess.call([part.replace("{url}", monitored.url) for part in arguments[2:]])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
