"""The README's way: a compiled vLLM finds the connector of an installed wheel by its entry point.
tools/check-wheel runs this outside the tree, without conftest.py, with the wheel on PYTHONPATH."""

import functools
import json
import pathlib
import subprocess
import sys

import openai
import pytest
import terrace
import terrace.rag
import vllm_engine
from paced_loads import during_load
from support.waiting import until
from terrace.evaluation.vllm_server import BLOCK_TOKENS, VllmServer
from terrace.local_node import LocalNode
from terrace.programs import path_of
from vllm_models import write_model_with_tokenizer

SEPARATOR = " w300 w301 "  # the model knows only such words


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    (path := tmp_path_factory.mktemp("node") / "node.toml").touch()
    return path


@pytest.fixture(scope="module")
def node(config):
    with LocalNode("--dram-bytes", "64MiB", "--config", str(config)) as node:
        yield node


@pytest.fixture(scope="module")
def server(node, tmp_path_factory):
    assert pathlib.Path(__file__).parents[2] not in pathlib.Path(terrace.__file__).parents
    model = write_model_with_tokenizer(tmp_path_factory.mktemp("model"))
    patient = {"always_load": True, "find_deadline": 10, "load_deadline": 10}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("VLLM_CACHE_ROOT", str(cache := tmp_path_factory.mktemp("cache")))
        compiled = VllmServer(model, 512, node.endpoint, patient, arguments=["--no-enforce-eager"])
    with compiled as server:
        assert any(cache.glob("torch_compile_cache/*"))
        yield server


def test_the_server_loads_what_it_stored(server):
    prompt = vllm_engine.prompt(1)["prompt_token_ids"]
    computed = server.complete(prompt, 8)
    assert computed["cached_tokens"] == 0
    assert computed["answer"]
    for _ in range(100):  # until the saves have arrived
        server.forget()
        loaded = server.complete(prompt, 8)
        assert loaded["answer"] == computed["answer"]
        if loaded["cached_tokens"] == vllm_engine.FULL:
            return
    raise AssertionError(f"the last request found {loaded['cached_tokens']} tokens")


def test_try_shows_a_hit(server, node):
    before = server.counter("blocks_loaded")
    command = [path_of("terrace"), "try", server.url, "--node", node.endpoint, "--yes", "--json"]
    said = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout)
    assert said["ok"], said
    assert (said["tiers"], said["first"]["external_tokens"]) == (["dram"], 0)
    assert said["hit_tokens"] == (server.counter("blocks_loaded") - before) * BLOCK_TOKENS


def words(first, count):
    return " ".join(f"w{10 + (first + 7 * i) % 280}" for i in range(count))


def ingest(folder, server):
    command = [sys.executable, "-m", "terrace", "ingest", folder, "--server", server.url, "--json"]
    command += ["--system", words(0, 9), "--separator", SEPARATOR]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.returncode, json.loads(done.stdout)


def test_an_openai_client_reuses_an_ingested_folder(server, node, tmp_path):
    texts = [words(number, 40) for number in (1, 2, 3)]
    (tmp_path / "one.txt").write_text(texts[0] + "\n")
    (tmp_path / "the same.txt").write_text(texts[0], encoding="utf-16")
    code, totals = ingest(tmp_path, server)
    assert (code, totals["computed"], totals["found"], totals["tokens_computed"]) == (0, 1, 1, 40)
    (tmp_path / "more.jsonl").write_text("".join(json.dumps({"text": t}) + "\n" for t in texts[1:]))
    (tmp_path / "long.txt").write_text(words(4, 600))
    code, totals = ingest(tmp_path, server)
    assert (code, totals["computed"], totals["found"]) == (1, 2, 2)
    assert "512 tokens" in totals["failures"][str(tmp_path / "long.txt")]

    client = openai.OpenAI(base_url=f"{server.url}/v1", api_key="none")
    question = words(5, 4) + SEPARATOR + words(6, 4)
    request = terrace.rag.chat_request(words(0, 9), texts[::-1], question, separator=SEPARATOR)
    model = client.models.list().data[0].id
    response = client.chat.completions.create(model=model, max_tokens=4, **request)
    assert response.kv_transfer_params["reuse"] == {
        "exact": False, "documents_found": 3, "tokens_loaded": 120, "tokens_repaired": 34,
        "tokens_computed": 0, "error": "",
    }  # fmt: skip

    node.kill()
    code, totals = ingest(tmp_path / "one.txt", server)
    assert (code, totals["computed"], totals["found"]) == (1, 0, 0)
    node.start()


def test_the_answer_stays_when_the_node_is_killed_during_a_load(server, node, config):
    config.write_text('shm = false\n[[tenant]]\nname = "default"\nbytes_per_s_max = "1MiB"\n')
    prompt = vllm_engine.prompt(2, 100)["prompt_token_ids"]
    right = server.complete(prompt, 8)["answer"]

    def hits():
        return not server.forget() and server.complete(prompt, 1)["cached_tokens"] >= 96

    def kill_meets_a_load():
        until(hits, "the server finds the node again", 60, pause=0.5)
        server.forget()
        failed = server.counter("blocks_load_failed")
        ask = functools.partial(server.complete, prompt, 8)
        assert during_load(node.endpoint, node.metrics_port, ask, node.kill)["answer"] == right
        node.start()
        return server.counter("blocks_load_failed") > failed

    node.restart()
    assert any(kill_meets_a_load() for _ in range(5))
