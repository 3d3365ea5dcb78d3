"""The setups with data parallelism, which only vLLM's server has. One rank stores a prompt, and the
other one loads it while the node fails."""

import contextlib
import json
import os
import pathlib
import sys
import tempfile
import time
import urllib.request

from paced_loads import during_load
from support.ports import free_port
from support.waiting import until
from support.web import DIRECT
from terrace.evaluation.vllm_server import metric
from terrace.local_node import LocalNode
from vllm_checks import PATIENT
from vllm_engine import BLOCK_TOKENS, COMPILES

from matrix import run
from matrix.engine import HANG_SECONDS, TOKENS_MAX, Said, arguments_of
from matrix.plan import ANSWER_TOKENS
from matrix.processes import FORK

ATTEMPTS = 5
SLOW = 'view_bytes_max = "4KiB"\n[[tenant]]\nname = "default"\nbytes_per_s_max = "1MiB"\n'


def serve(arguments):
    from vllm.entrypoints.cli.main import main
    from vllm.model_executor.models import registry

    os.environ["VLLM_ENABLE_V1_MULTIPROCESSING"] = os.environ["VLLM_SERVER_DEV_MODE"] = "1"
    registry._run_in_subprocess = lambda call: call()
    sys.argv = ["vllm", "serve", *arguments]
    main()


def complete(call, prompt, tokens):
    request = {"prompt": prompt, "max_tokens": tokens, "temperature": 0, "ignore_eos": True}
    request |= {"logprobs": 0, "return_token_ids": True, "return_tokens_as_token_ids": True}
    reply = call("/v1/completions", request)
    (one,), details = reply["choices"], reply["usage"].get("prompt_tokens_details") or {}
    return Said(
        one["token_ids"], one["logprobs"]["token_logprobs"], details.get("cached_tokens", 0)
    )


class Server:
    def __init__(self, folder, options, arguments):
        connector = {
            "kv_connector": "TerraceConnector",
            "kv_connector_module_path": "terrace.engines.vllm_connector",
            "kv_role": "kv_both",
            "kv_connector_extra_config": options,
        }
        self.seconds = 0.0  # of the last ask()
        self._port = free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        given = {"max_model_len": TOKENS_MAX} | arguments | {
            "host": "127.0.0.1", "port": self._port, "block_size": BLOCK_TOKENS, "max_num_seqs": 4,
            "api_server_count": 1,
            "kv_transfer_config": json.dumps(connector),
        }  # fmt: skip
        flags = [f"--{name.replace('_', '-')}={value}" for name, value in given.items()]
        flags += ["--skip-tokenizer-init", "--enable-prompt-tokens-details"]
        flags += [] if COMPILES else ["--enforce-eager"]
        process = FORK.Process(target=serve, args=([folder, *flags],))
        process.start()  # it ends with the process group of its setup

        def answers():
            assert process.is_alive(), "the server has ended"
            with contextlib.suppress(OSError):
                self._call("/health")
                return True
            return False

        until(answers, "the server has started", 3 * HANG_SECONDS, pause=0.3)

    def _call(self, path, body=None, rank=0):
        headers = {"Content-Type": "application/json", "X-data-parallel-rank": str(rank)}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers)
        with DIRECT.open(request, timeout=HANG_SECONDS) as reply:
            return json.loads(reply.read() or "null")

    def ask(self, prompt, rank, tokens):
        """With vLLM's own caches empty."""
        self._call("/reset_prefix_cache", {})
        began = time.monotonic()
        said = complete(lambda path, body: self._call(path, body, rank), prompt, tokens)
        self.seconds = time.monotonic() - began
        return said

    def loaded_tokens(self):
        return metric(self._port, "vllm:external_prefix_cache_hits_total")

    def counter(self, name):
        return metric(self._port, f"vllm:terrace_{name}_total")


def run_server(setup, folder, seed, answers):
    """As run.run_setup()."""
    with tempfile.TemporaryDirectory() as scratch:
        config = pathlib.Path(scratch, "node.toml")
        config.write_text(SLOW)
        with LocalNode("--dram-bytes", "64MiB", "--shm", "false", "--config", str(config)) as node:
            options = (
                run.options_of(setup, [node]) | PATIENT | {"load_deadline": 5, "staging_mib": 8}
            )
            arguments = arguments_of(folder, setup.model, setup.scheduling, setup.form)
            server = Server(folder, options, arguments | {"data_parallel_size": 2})
            lines = [f"{c}: {run_case(server, node, setup, c, seed, answers)}" for c in setup.cases]
            assert not server.counter("unexpected_errors")
    return lines


def run_case(server, node, setup, case, seed, answers):  # noqa: PLR0917
    prompt = case.prompts(seed)[1][0]
    stored = (len(prompt) - 1) // BLOCK_TOKENS * BLOCK_TOKENS

    def ask(rank, tokens=1):
        said, right = server.ask(prompt, rank, tokens), answers[tuple(prompt)]
        run.check(said, Said(right.tokens[:tokens], right.numbers[:tokens], 0), setup)
        return said

    def hits(rank):
        failed = server.counter("blocks_load_failed")
        return ask(rank).cached == stored and server.counter("blocks_load_failed") == failed

    def failed_blocks():
        until(lambda: hits(1), "the second rank has the prompt again", run.RECOVERY_SECONDS)
        failed = server.counter("blocks_load_failed")
        fault = node.kill if case.fault == "kill" else node.freeze
        during_load(node.endpoint, node.metrics_port, lambda: ask(1, ANSWER_TOKENS), fault)
        (node.start if case.fault == "kill" else node.thaw)()
        return server.counter("blocks_load_failed") - failed

    until(lambda: hits(0), "the first rank has stored the prompt", run.RECOVERY_SECONDS)
    assert hits(1), "the ranks share nothing"
    # The load waits for at most half a second, so the fault may come after it.
    failed = next(filter(None, (failed_blocks() for _ in range(ATTEMPTS))), 0)
    assert failed > 0, "each fault has come after the load"
    return f"the second rank hit {stored} tokens, then {failed} blocks failed"
