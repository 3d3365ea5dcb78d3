"""The examples of the README, the quick start and the pages on vLLM run as pasted, and each one
uses the feature that it shows. tools/check-long runs this file."""

import contextlib
import functools
import importlib.metadata
import json
import os
import re
import shlex
import signal

import pytest
from manual_conversation import Launch, check_conversation
from manual_examples import ROOT, programs, scripts, words_of
from manual_reader import MODEL, NODE, Reader, install_wheel
from nixl_packages import ON_LOOPBACK, PACKAGES
from paced_loads import during_load
from support.waiting import until

SERVER, ROUTER = "127.0.0.1:8000", "127.0.0.1:30000"
BLOCK_TOKENS = 64  # vLLM's default on a GPU
RUN_BLOCKS = 4
SERVE = "VLLM_SERVER_DEV_MODE=1 vllm serve"
SLOW_NODE = 'shm = false\n[[tenant]]\nname = "default"\nbytes_per_s_max = "2MiB"\n'
ON_A_CPU = f"${{EAGER---enforce-eager}} --kv-cache-memory-bytes {256 << 20}"
COMMANDS = {"vllm": f'exec python -m vllm.entrypoints.cli.main "$@" {ON_A_CPU}'}


@pytest.fixture
def reader(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Reader(stack, tmp_path, COMMANDS)


def ask(reader, address, first=1, **more):
    """Sends the 300 tokens from `first` on. Returns the log-probabilities of the answer."""
    request = {"model": MODEL, "prompt": list(range(first, first + 300)), "max_tokens": 2}
    request |= {"temperature": 0, "logprobs": 0, **more}
    command = f"curl -sSf {address}/v1/completions -H 'Content-Type: application/json' -d "
    output = reader.paste(command + shlex.quote(json.dumps(request))).finish()
    return json.loads(output)["choices"][0]["logprobs"]["token_logprobs"]


def until_counted(reader, server, name, least=1):
    """An idle engine reports no counters, so it gets requests that are too short to store."""

    def counted():
        ask(reader, server, prompt=[1])
        return reader.metric(server, f"vllm:terrace_{name}_total") >= least

    until(counted, f"{name} is at least {least}")


def span(page, begin):
    """The page's first command in a sentence or a table that begins like this."""
    return re.search(f"`({begin}[^`]*)`", (ROOT / page).read_text())[1]


def json_in(output):
    """curl also prints its progress."""
    return json.JSONDecoder().raw_decode(output[output.rindex("\n{") + 1 :])[0]


@pytest.fixture
def installed(tmp_path):
    return install_wheel(tmp_path)


def test_a_restarted_server_hits_a_conversation(installed, reader):
    start = next(each for each in scripts("docs/engines/vllm.md") if "vllm serve" in each)
    launch = Launch.of(start, "vllm serve", installed, SERVER)
    check_conversation(reader, launch, "--enable-prompt-tokens-details")


def test_the_readme_with_a_compiled_engine_whose_node_is_killed(installed, reader, tmp_path):
    node, vllm, server = scripts("README.md")[1].partition(SERVE)
    (config := tmp_path / "slow.toml").write_text(SLOW_NODE)

    def start_node(options=""):
        script = installed + node.replace(" &", f" {options} >/dev/null 2>&1 & echo $!")
        return functools.partial(os.kill, int(reader.paste(script).finish()), signal.SIGKILL)

    def count(name):
        return reader.metric(SERVER, f"vllm:terrace_{name}_total")

    def answer():
        reader.paste(f"curl -sSf -X POST {SERVER}/reset_prefix_cache").finish()
        return ask(reader, SERVER, prompt=list(range(1, 71)))

    def hits():
        loaded, said = count("blocks_loaded"), answer()
        is_hit = count("blocks_loaded") > loaded
        assert said == (after_own_hit if is_hit else computed)
        return is_hit

    def kill_meets_a_load():
        kill = start_node(f"--config {config}")
        until(hits, "the server finds the new node", 300)
        failed, said = (
            count("blocks_load_failed"),
            during_load("127.0.0.1:7410", 7412, answer, kill),
        )
        has_met = count("blocks_load_failed") > failed
        assert said == computed or (said == after_own_hit and not has_met)
        return has_met

    kill = start_node()
    variables = {"EAGER": "", "VLLM_CACHE_ROOT": str(tmp_path)}
    terminal = reader.paste(installed + vllm + server, **variables).until_serving(SERVER)
    assert "Compiling a graph" in terminal.output()
    computed, after_own_hit = answer(), ask(reader, SERVER, prompt=list(range(1, 71)))
    until(hits, "the prompt hits", 300)
    kill()
    assert any(kill_meets_a_load() for _ in range(5))


def test_the_quick_start(reader):
    start, ask = scripts("docs/quick-start.md")[:2]
    assert scripts("README.md")[1:3] == [start, ask]
    assert f"vllm=={importlib.metadata.version('vllm')}" in words_of(start)
    node, vllm, server = start.partition(SERVE)
    nodes = reader.paste(node)
    nodes.finish()
    assert "Terrace features" in reader.paste(vllm + server).until_serving(SERVER).output()
    tokens = reader.tokens_that_try_loads(ask)
    assert tokens == reader.metric(SERVER, "vllm:external_prefix_cache_hits_total") >= 512
    nodes.close()
    missed = reader.paste(f"! {ask.strip()} --yes --tokens 80").finish()
    assert "A node does not answer" in missed


def test_a_full_cluster_with_tls_erases_one_customer(reader):
    page, admin = "docs/operate/cluster.md", ". terrace-cluster/admin.env\n"
    said = reader.paste(span(page, "terrace cluster init 127") + " --dram-bytes 64MiB").finish()
    start, _, status = said.partition("Next:")[2].partition(" terrace cluster status")
    assert not status.strip()
    nodes = reader.paste(f"{start}until terrace cluster status; do sleep 1; done")
    nodes.finish()
    fill = "for i in $(seq 60); do head -c 4M /dev/urandom >$i; terrace put $i || true; rm $i; done"
    reader.paste(admin + fill).finish()
    for metrics in ("127.0.0.1:7502", "127.0.0.1:7512"):
        assert reader.metric(metrics, "terrace_storage_evictions_total") > 0

    engine = "cp terrace-cluster/ca.pem terrace-cluster/engines/default.token .\n"
    engine += scripts(page)[1].replace("cache-1,cache-2,cache-3", "127.0.0.1:7500")
    server = reader.paste(engine).until_serving(SERVER)
    answers = {salt: ask(reader, SERVER, cache_salt=salt) for salt in ("gone", "kept", "lost")}
    until_counted(reader, SERVER, "blocks_saved", 3 * RUN_BLOCKS)
    server.close()

    def hit_tokens(salt):
        before = reader.metric(SERVER, "vllm:external_prefix_cache_hits_total")
        assert ask(reader, SERVER, cache_salt=salt) == pytest.approx(answers[salt], abs=0.1)
        return reader.metric(SERVER, "vllm:external_prefix_cache_hits_total") - before

    reader.paste(engine).until_serving(SERVER)
    purge = span("docs/operate/erase.md", "terrace purge --tenant chat --cache-salt")
    said = reader.paste(f"{admin}{purge.replace('chat', 'default')} --yes", SALT="gone").finish()
    assert re.search(r"(?m)^[1-9]\d* objects erased", said), said
    assert (hit_tokens("gone"), hit_tokens("kept")) == (0, RUN_BLOCKS * BLOCK_TOKENS)
    said = reader.paste(f"{admin}terrace node status\nterrace tier status").finish()
    assert "unlimited" in said
    assert "missed because" in said
    nodes.close()
    assert hit_tokens("lost") == 0


def test_retention_documents_and_events(reader):
    start, retain = scripts("docs/engines/vllm.md")
    reader.paste(start).until_serving(SERVER)
    command = reader.paste(scripts("docs/engines/routing.md")[-1])
    program = reader.python(*programs("docs/engines/routing.md"))

    assert json_in(reader.paste(retain).finish())["usage"]["prompt_tokens"] > 256
    until_counted(reader, SERVER, "blocks_saved", RUN_BLOCKS)
    reader.paste("terrace purge --session chat-17 --yes").finish()
    command.until(lambda: "removed" in command.output(), "the command prints the removal")

    reader.paste(*scripts("docs/engines/rag.md")).finish()
    output = reader.python(*programs("docs/engines/rag.md")).finish()
    assert "Oslo" in output
    assert "'documents_found': 2" in output
    program.until(lambda: "stored" in program.output(), "the program prints an event")


def test_compression(reader):
    reader.paste(scripts("docs/engines/compression.md")[0]).until_serving(SERVER)
    reader.python(programs("docs/engines/compression.md")[0]).finish()
    reader.until_metric(NODE, "terrace_server_put_bytes_total", 1 << 20)
    until_counted(reader, SERVER, "blocks_saved_as_parts", RUN_BLOCKS)


def test_routing(reader):
    server, by_cache, locate, _, _, handover, _ = scripts("docs/engines/routing.md")
    controller = reader.address("reader")
    reader.paste(f"terrace-controller --dev --listen-host {controller}")
    hosts = {host: reader.address(host) for host in ("gpu-1", "gpu-2")}
    node = f"terraced --dev --listen-host 0.0.0.0 --join {controller} --advertise"
    started = [reader.paste(f"{node} {host} &\n{server}", host) for host in hosts]
    first, second = (f"{address}:8000" for address in hosts.values())
    for terminal, address in zip(started, (first, second), strict=True):
        terminal.until_serving(address)

    router = reader.paste(by_cache).until_serving(ROUTER)
    ask(reader, second)
    until_counted(reader, second, "blocks_announced", 16)
    for _ in range(4):
        ask(reader, ROUTER)
    assert reader.metric(first, "vllm:request_success_total") == 0
    router.close()

    found = json_in(reader.paste(locate, "gpu-1").finish())["nodes"]
    assert [(each["host"], each["tokens"]) for each in found] == [(hosts["gpu-2"], 288)]

    reader.paste(handover).until_serving(ROUTER)
    ask(reader, ROUTER, first=1000)
    until_counted(reader, second, "handovers")
    until_counted(reader, second, "blocks_loaded", 16)


def test_nixl_beside_terrace(monkeypatch, request):
    monkeypatch.syspath_prepend(PACKAGES)  # for the reader's pip
    reader = request.getfixturevalue("reader")
    *servers, router = (
        script.replace("gpu-", "127.0.0.") for script in scripts("docs/engines/routing.md")[3:6]
    )
    reader.paste("terraced --dev")
    prefill, decode = "127.0.0.1:8000", "127.0.0.2:8000"
    with_nixl = f"export PYTHONPATH=$PYTHONPATH:{PACKAGES} VLLM_SERVER_DEV_MODE=1\n"
    for script, address in zip(servers, (prefill, decode), strict=True):
        reader.paste(with_nixl + script, **ON_LOOPBACK).until_serving(address)
    reader.paste(router).until_serving(ROUTER)

    first = ask(reader, ROUTER)
    until_counted(reader, prefill, "blocks_saved", RUN_BLOCKS)

    def hits():
        reader.paste(f"curl -sS -X POST {prefill}/reset_prefix_cache").finish()
        assert ask(reader, ROUTER) == pytest.approx(first, abs=0.1)
        return reader.metric(prefill, "vllm:terrace_bytes_loaded_total") > 0

    until(hits, "the prefill engine loads the prompt", 300)
    saved = reader.metric(prefill, "vllm:terrace_bytes_saved_total")
    assert reader.metric(decode, "vllm:nixl_bytes_transferred_sum") > saved > 0
    for name in ("bytes_loaded", "handovers_of_other_identity", "unexpected_errors"):
        assert reader.metric(decode, f"vllm:terrace_{name}_total") == 0


def test_the_offloading_tier(reader):
    # vLLM's own copies to host memory need a GPU.
    stand_in = '"CpuTieringSpec", "spec_module_path": "cpu_tiering"'
    start = scripts("docs/engines/others.md")[1].replace('"TieringOffloadingSpec"', stand_in)
    server = reader.paste(start)
    try:
        server.until_serving(SERVER)
        reader.ask_until_stored(SERVER)
    finally:  # vLLM leaves its 2 GiB of shared memory behind, also after Ctrl-C
        for path in re.findall(r"Created mmap file (\S+)", server.output()):
            os.unlink(path)
