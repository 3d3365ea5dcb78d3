"""A real vLLM on a CPU with LMCache's server and Terrace below: about five minutes.

Runs only if it is named: python -m pytest python/tests/lmcache_with_vllm.py
"""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import urllib.request

import pytest
from support.ports import free_ports
from support.waiting import until

for module in ("lmcache", "vllm"):
    pytest.importorskip(
        module,
        reason="pip install --no-deps -r python/tests/requirements-engines.txt",
        exc_type=ImportError,
    )

CONNECTOR = {
    "type": "native_plugin",
    "module_path": "terrace.engines.lmcache",
    "class_name": "TerraceConnector",
}
ENVIRONMENT = {
    **os.environ,
    "PYTHONPATH": os.pathsep.join(path for path in sys.path if path),
    "VLLM_ENABLE_V1_MULTIPROCESSING": "1",
    "VLLM_HOST_IP": "127.0.0.1",
    "VLLM_NO_USAGE_STATS": "1",
    "LMCACHE_TRACK_USAGE": "false",
    "DO_NOT_TRACK": "1",
    "OMP_NUM_THREADS": "1",
}
ASK = """
import json, sys
from vllm import LLM, SamplingParams
if __name__ == "__main__":
    model, port = sys.argv[1], int(sys.argv[2])
    llm = LLM(
        model=model, dtype="float32", enforce_eager=True, block_size=32, max_model_len=1024,
        max_num_seqs=4, kv_cache_memory_bytes=64 << 20, skip_tokenizer_init=True,
        disable_log_stats=False,
        kv_transfer_config=dict(
            kv_connector="LMCacheMPConnector", kv_role="kv_both",
            kv_connector_module_path="lmcache.integration.vllm.lmcache_mp_connector",
            kv_connector_extra_config={
                "lmcache.mp.host": "tcp://127.0.0.1", "lmcache.mp.port": port,
            },
        ),
    )
    prompt = {"prompt_token_ids": [3 + i * 37 % 250 for i in range(300)]}
    sampling = SamplingParams(temperature=0, max_tokens=16, ignore_eos=True, detokenize=False)
    output = llm.generate([prompt], sampling, use_tqdm=False)[0]
    print("ANSWER", json.dumps([output.num_cached_tokens, list(output.outputs[0].token_ids)]))
"""


@contextlib.contextmanager
def lmcache_server(endpoint, log):
    """Yields its port. Its memory is empty."""
    port, http_port = free_ports(2)
    adapter = {**CONNECTOR, "adapter_params": {"endpoints": endpoint, "chunk_tokens": 64}}
    command = [
        str(pathlib.Path(sys.executable).parent / "lmcache"), "server",
        "--host", "127.0.0.1", "--port", str(port),
        "--http-host", "127.0.0.1", "--http-port", str(http_port),
        "--l1-size-gb", "0.25", "--no-l1-use-lazy", "--eviction-policy", "LRU",
        "--chunk-size", "64", "--disable-observability", "--supported-transfer-mode", "auto",
        "--l2-adapter", json.dumps(adapter),
    ]  # fmt: skip
    with subprocess.Popen(command, env=ENVIRONMENT, stdout=log, stderr=log) as server:
        try:
            wait_for(f"http://127.0.0.1:{http_port}/healthcheck", server)
            yield port
        finally:
            server.terminate()


def wait_for(url, server):
    def answers():
        assert server.poll() is None, "the LMCache server has ended"
        try:
            with urllib.request.urlopen(url, timeout=1):
                return True
        except urllib.error.HTTPError:
            return True
        except OSError:
            return False

    until(answers, "the LMCache server is ready", 120, pause=0.2)


def ask(model, port, log):
    """The number of tokens that a new vLLM did not compute, and its answer."""
    command = [sys.executable, "-c", ASK, model, str(port)]
    done = subprocess.run(
        command,
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=log,
        text=True,
        timeout=600,
        check=False,
    )
    answers = [line for line in done.stdout.splitlines() if line.startswith("ANSWER ")]
    assert answers, done.stdout[-3000:]
    return json.loads(answers[0].removeprefix("ANSWER "))


def test_a_new_vllm_and_a_new_lmcache_hit(own_node, tmp_path):
    from vllm_engine import write_model

    model = write_model(tmp_path / "model")
    with open(tmp_path / "log", "w") as log:
        with lmcache_server(own_node.endpoint, log) as port:
            cached, answer = ask(model, port, log)
            assert cached == 0
        with lmcache_server(own_node.endpoint, log) as port:
            cached, again = ask(model, port, log)
    assert cached == 256  # four chunks of 64 of the 300 tokens
    assert again == answer
