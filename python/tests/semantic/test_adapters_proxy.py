"""LiteLLM's proxy with the manual's configuration file, in front of vLLM with a real model. A node
and an index service run beside them. Run it with tools/check-engines."""

import contextlib
import json
import os
import subprocess
import types
import uuid
from concurrent.futures import ThreadPoolExecutor

import adapter_rig as rig
import openai
import pytest
import vllm_engine  # noqa: F401 (sets vLLM's environment)
import yaml
from adapter_rig import PARAPHRASE, QUESTION, user
from conftest import ROOT
from support.waiting import until
from terrace.__main__ import main
from terrace.evaluation.demos.prefix import MODEL
from terrace.evaluation.vllm_server import CONNECTOR, OpenAiServer, VllmServer
from terrace.local_node import LocalNode

os.environ["PYTHONPATH"] = os.pathsep.join(str(ROOT / each) for each in ("python", "python/tests"))
KEY = "sk-red-ann"
SIMILARITY = "x-litellm-semantic-similarity"


class Vllm(VllmServer):
    def __init__(self, endpoint):
        path = {"kv_connector_module_path": "terrace.engines.vllm_connector"}  # not installed
        arguments = ("--kv-transfer-config", json.dumps(json.loads(CONNECTOR) | path))
        super().__init__(MODEL, 256, endpoint, arguments=arguments)
        engines = subprocess.check_output([ROOT / "tools/engine-environment"], text=True)
        self._command[0] = engines.strip()

    def requests(self):
        return self.metric("vllm:request_success_total")


class Proxy(OpenAiServer):
    def __init__(self, file):
        key = {"LITELLM_MASTER_KEY": f"sk-{uuid.uuid4().hex}"}
        super().__init__("litellm.proxy.proxy_cli", ["--config", str(file)], key, "127.0.0.1")

    def _wait_until_ready(self):
        """Its /health needs a key, and asks each model."""

        def ready():
            assert self._process.poll() is None, self.log_tail()
            with contextlib.suppress(OSError):
                return self.call("/health/readiness")

        until(ready, "the proxy serves", 300)


@pytest.fixture(scope="module")
def site(node, tmp_path_factory):
    folder = tmp_path_factory.mktemp("proxy")
    with contextlib.ExitStack() as stack:
        index = LocalNode("--data-directory", str(folder / "index"), program="terrace-index")
        vllm = Vllm(node.endpoint)
        stack.callback(index.kill)
        text = rig.examples("yaml")[0].replace("127.0.0.1:7410", node.endpoint)
        config = yaml.safe_load(text.replace("http://127.0.0.1:8000", vllm.url))
        # The default decision would need hundreds of answers before it serves a paraphrase.
        config["callback_settings"]["terrace"] |= {"error_rate": None, "threshold": 0.85}
        config["callback_settings"]["terrace"] |= {
            "index_endpoints": f"127.0.0.1:{index.control_port}", "deadline": 5, "wait": 10,
        }  # fmt: skip
        config["general_settings"]["custom_auth"] = "proxy_keys.authenticate"
        (folder / "config.yaml").write_text(yaml.safe_dump(config))
        proxy = Proxy(folder / "config.yaml")
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(stack.enter_context, (vllm, proxy)))
        stack.callback(vllm.kill)  # a clean stop takes seconds
        stack.callback(proxy.kill)
        client = openai.OpenAI(base_url=proxy.url, api_key=KEY, max_retries=0)
        yield types.SimpleNamespace(index=index, vllm=vllm, proxy=proxy, client=client)


@pytest.fixture
def ask(site):
    """Returns the answer's text, and whether the proxy calls it a hit. Each test has its scope."""
    namespace = uuid.uuid4().hex

    def ask(question, *, key=KEY, stream=False, cache=None, **body):
        raw = site.client.with_options(api_key=key).chat.completions.with_raw_response.create(
            model="chat", messages=[user(question)], temperature=0, stop=["."], stream=stream,
            extra_body={"max_tokens": 40, "cache": {"namespace": namespace} | (cache or {})} | body,
        )  # fmt: skip
        if stream:
            text = "".join(c.delta.content or "" for chunk in raw.parse() for c in chunk.choices)
        else:
            text = raw.parse().choices[0].message.content
        return text, SIMILARITY in raw.headers

    return ask


def computed_and_stored(ask, **options):
    """The proxy stores after it has answered."""
    answer, hit = ask(QUESTION, **options)
    assert "Paris" in answer
    assert not hit
    until(lambda: ask(QUESTION, cache={"no-store": True})[1], "the answer is stored")
    return answer


@pytest.mark.parametrize("stream", [False, True])
def test_a_paraphrase_does_not_reach_vllm(site, ask, stream):
    before = site.vllm.requests()
    answer = computed_and_stored(ask, stream=stream)
    computed = site.vllm.requests()
    assert computed > before
    assert ask(PARAPHRASE) == ask(PARAPHRASE, stream=True) == (answer, True)
    assert site.vllm.requests() == computed
    assert not ask("What is the capital of Spain?")[1]
    assert site.vllm.requests() == computed + 1


def test_keys_and_end_users_do_not_share(site, ask):
    computed_and_stored(ask)
    before = site.vllm.requests()
    assert not ask(QUESTION, key="sk-red-bob")[1]
    assert not ask(QUESTION, key="sk-blue-ann")[1]
    assert not ask(QUESTION, user="carol")[1]
    assert site.vllm.requests() == before + 3


def test_an_answer_cut_at_max_tokens_is_not_served(site, ask):
    before = site.vllm.requests()
    assert not any(ask(QUESTION, max_tokens=2, stream=each)[1] for each in (True, False, True))
    assert site.vllm.requests() == before + 3


def test_every_request_is_answered_while_the_index_service_is_killed(site, ask):
    answer = computed_and_stored(ask)
    before, answers = site.vllm.requests(), []

    def keep_asking(stream):
        """Until two of its requests have reached vLLM."""
        misses = 0
        while misses < 2:
            answers.append(ask(PARAPHRASE, stream=stream))
            misses += not answers[-1][1]

    with ThreadPoolExecutor(4) as threads:
        callers = [threads.submit(keep_asking, stream) for stream in (False, True) * 2]
        try:
            until(lambda: len(answers) >= 20, "the callers get hits")
            assert site.vllm.requests() == before
        finally:
            site.index.kill()
        for caller in callers:
            caller.result()
    assert all("Paris" in text for text, _ in answers)
    assert site.vllm.requests() == before + 8

    site.index.start()
    until(lambda: ask(QUESTION, cache={"no-store": True}) == (answer, True), "hits return")


def test_the_demo_times_the_real_model(site, node, tmp_path, capsys):
    (tmp_path / "one.csv").write_text(f"question,answer\n{QUESTION},Paris\n")
    before = site.vllm.requests()
    command = ["demo", "--semantic", "--questions", str(tmp_path / "one.csv"), "--json"]
    assert main([*command, "--server", site.vllm.url, "--endpoints", node.endpoint]) == 0
    assert MODEL in json.loads(capsys.readouterr().out)["model_seconds_source"]
    assert site.vllm.requests() == before + 2
