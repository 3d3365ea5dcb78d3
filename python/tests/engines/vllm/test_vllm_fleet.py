"""Two real vLLM servers, each with its node, behind the real vllm-router and Dynamo's indexer.
Every answer must be that of an engine without a cache. `pytest -s` prints the figures."""

import contextlib
import os
import random
import signal
import subprocess
import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor

import pytest
import repair_reference
import terrace
from fleet_hosts import HOSTS, NVME_BYTES, Fleet
from locate_service import locate
from network import NotPermittedError
from support.waiting import until
from terrace import programs
from terrace.evaluation.vllm_server import Router
from terrace.rag.generators import Generation, Generators, ingest_request
from terrace.rag.server import Server
from vllm_checks import engine_on, scheduler_of
from vllm_engine import BLOCK_TOKENS, Engine, write_model  # sets the environment
from vllm_reuse import joined, random_tokens, sampling

pytest.importorskip("vllm", reason="run it with tools/check-engines")

ANSWER_TOKENS, CONVERSATIONS, STORED = 6, 40, 5 * BLOCK_TOKENS
FOR_DECODE = {"do_remote_decode": True}


class Prompts:
    """Random prompts behind one system prompt, with the answers of an engine without a cache."""

    def __init__(self, model):
        self._model, self._oracle, self._draw = model, Engine(model), random.Random(1)
        self._system = self._draw.choices(range(3, 250), k=BLOCK_TOKENS)

    def new(self, tokens):
        return (self._system + self._draw.choices(range(3, 250), k=tokens))[:tokens]

    def check(self, prompt, reply):
        right = self._oracle.answer([{"prompt_token_ids": prompt}], ANSWER_TOKENS).tokens[0]
        assert reply["choices"][0]["logprobs"]["tokens"] == [f"token_id:{each}" for each in right]
        return right

    def close(self):
        self._oracle.close()

    @contextlib.contextmanager
    def paused(self):
        """A process has one engine at a time."""
        self.close()
        try:
            yield
        finally:
            self._oracle = Engine(self._model)


def ask(server, prompt, tokens=ANSWER_TOKENS, **more):
    request = {"model": "tiny", "prompt": prompt, "max_tokens": tokens, "temperature": 0}
    # The router would not route a request with return_token_ids by cache.
    request |= {"ignore_eos": True, "logprobs": 0}
    return server.call("/v1/completions", request | more)


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"))


@pytest.fixture(scope="module")
def prompts(model):
    with contextlib.closing(Prompts(model)) as prompts:
        yield prompts


@pytest.fixture(scope="module")
def fleet(model, prompts, tmp_path_factory):
    with contextlib.ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(terrace.__path__[0] + "/.."))
        try:
            fleet = Fleet(stack, tmp_path_factory.mktemp("nodes"), model)
        except NotPermittedError as refusal:
            pytest.skip(f"needs root for network namespaces: {refusal}")
        fleet.until_connected()
        yield fleet


class Routing:
    """What routers know, beside what lookups find."""

    def __init__(self, fleet, prompts, router, ask_locate):
        self._fleet, self._prompts, self._router = fleet, prompts, router
        self._indexed, self._ask_locate = fleet.start_indexer(), ask_locate

    def namespace(self):
        return self._ask_locate(token_ids=[])["namespace"]

    def looked_up(self, prompt):
        """For each host the first tokens in DRAM, and in any tier."""

        def of(tokens):
            return {each["node"]: each for each in self._ask_locate(token_ids=tokens)["nodes"]}

        found = {host: [0, each["tokens"]] for host, each in of(prompt).items()}
        for end in range(BLOCK_TOKENS, len(prompt) + 1, BLOCK_TOKENS):
            for host, each in of(prompt[:end]).items():
                if host in found and each["blocks_by_tier"]["dram"] * BLOCK_TOKENS == end:
                    found[host][0] = end
        return {host: tuple(tokens) for host, tokens in found.items()}

    def until_known(self, prompt, host, tokens):
        """Until the indexer and a lookup both give `tokens` for the host. Returns the seconds."""
        began = time.monotonic()
        until(lambda: self._indexed(prompt).get(host) == tokens, f"{host} is known at {tokens}", 20)
        seconds = time.monotonic() - began
        until(lambda: self.looked_up(prompt).get(host) == tokens, f"{host} has {tokens}", 20)
        return seconds

    def until_back(self, host):
        """After a restart of the host's node: until its engine stores there again."""
        self._fleet.until_connected(others=1)  # terrace locate

        def stores():
            # Without the system prompt, whose block would otherwise come back to DRAM.
            prompt = self._prompts.new(3 * BLOCK_TOKENS)[BLOCK_TOKENS:]
            ask(self._fleet.servers[host], prompt, 1)
            time.sleep(0.3)
            return self.looked_up(prompt).get(host, (0, 0))[1] == len(prompt)

        until(stores, f"the engine of {host} stores on its node")

    def empty_engines(self):
        for server in self._fleet.servers.values():
            server.forget()

    def route(self, prompt):
        """The host that got the request, and the tokens that it found."""
        name = "vllm:request_success_total"
        before = self._fleet.servers["a"].metric(name)
        reply = ask(self._router, prompt)
        self._prompts.check(prompt, reply)
        host = "a" if self._fleet.servers["a"].metric(name) > before else "b"
        return host, reply["usage"]["prompt_tokens_details"]["cached_tokens"]

    def begin(self, host, prompt):
        """A first turn. Returns the prompt of the second."""
        answer = self._prompts.check(prompt, ask(self._fleet.servers[host], prompt))
        return [*prompt, *answer, 5]


@pytest.fixture(scope="module")
def routing(fleet, prompts):
    with (
        Router.by_cache(list(fleet.servers.values()), "tiny") as router,
        locate(fleet.nodes["b"].endpoint, "--deadline-ms", "2s") as ask_locate,
    ):
        yield Routing(fleet, prompts, router, ask_locate)


def test_returning_conversations_reach_the_host_that_has_their_kv(routing, prompts):
    # The answer fills the last block.
    homes = [HOSTS[number % 2] for number in range(CONVERSATIONS)]
    talks = [(host, routing.begin(host, prompts.new(STORED - 3))) for host in homes]
    routing.empty_engines()
    for host, prompt in talks:
        routing.until_known(prompt, host, (STORED, STORED))
    random.Random(2).shuffle(talks)
    right = sum(routing.route(prompt) == (host, STORED) for host, prompt in talks)
    print(f"{right} of {CONVERSATIONS} conversations reached their KV")
    assert right >= 0.95 * CONVERSATIONS


def on_both_hosts(routing, prompts):
    """A prompt of which host a has all, and host b three blocks."""
    prompt = prompts.new(12 * BLOCK_TOKENS + 1)
    routing.begin("b", prompt[: 3 * BLOCK_TOKENS + 1])
    routing.until_known(prompt, "b", (3 * BLOCK_TOKENS,) * 2)
    routing.begin("a", prompt)
    routing.empty_engines()
    routing.until_known(prompt, "a", (12 * BLOCK_TOKENS,) * 2)
    return prompt


def test_routers_follow_an_eviction_while_the_engines_are_idle(fleet, routing, prompts):
    prompt, seconds = on_both_hosts(routing, prompts), None
    with terrace.Client(fleet.nodes["a"].endpoint, follow_cluster=False) as client:
        other = client.namespace("other", terrace.Fingerprint(model_id="any"))
        for number in range(2 * NVME_BYTES >> 20):
            key = other.raw_keys([b"%d" % number])
            other.put(key, [bytes(1 << 20)], durability="nvme").wait().check()
            if seconds is None and "a" not in routing.looked_up(prompt):
                seconds = routing.until_known(prompt, "a", None)
    routing.until_known(prompt, "a", None)
    print(f"known after an eviction: {seconds:.2f} s")
    assert routing.route(prompt) == ("b", 3 * BLOCK_TOKENS)
    # A node that has just evicted would send the prompts of the next tests to the other host.
    command = [programs.path_of("terrace"), "--node", fleet.nodes["a"].endpoint, "--scope", "named"]
    subprocess.run([*command, "clear", "--namespace", "other", "--yes"], check=True)
    fleet.nodes["a"].kill()
    fleet.nodes["a"].start()
    routing.until_back("a")


def test_routers_follow_a_node_that_freezes_and_restarts(fleet, routing, prompts):
    node, whole = fleet.nodes["a"], 12 * BLOCK_TOKENS
    first, second = (on_both_hosts(routing, prompts) for _ in range(2))
    command = [programs.path_of("terrace"), "--node", node.endpoint, "--scope", "named"]
    clear = ("clear", "--namespace", routing.namespace(), "--tier", "dram", "--yes")
    for words in (("tier", "drain", "dram"), clear):
        subprocess.run([*command, *words], check=True, capture_output=True)
    times = {"move to NVMe": routing.until_known(first, "a", (0, whole))}
    node.freeze()
    times["freeze"] = routing.until_known(first, "a", None)
    node.thaw()
    times["thaw"] = routing.until_known(first, "a", (0, whole))
    node.kill()
    times["kill"] = routing.until_known(first, "a", None)
    assert routing.route(first) == ("b", 3 * BLOCK_TOKENS)
    node.start()
    times["restart"] = routing.until_known(second, "a", (0, whole))
    routing.until_back("a")
    routing.empty_engines()
    routing.until_known(second, "a", (0, whole))
    assert routing.route(second) == ("a", whole)
    print("known after", ", ".join(f"{name}: {seconds:.2f} s" for name, seconds in times.items()))


def disaggregated(fleet, *, second_prefill=False):
    """Host a prefills, and b decodes."""
    prefill, decode = (fleet.servers[host].url for host in HOSTS)
    arguments = ["--vllm-pd-disaggregation", "--prefill", prefill, "--decode", decode]
    if second_prefill:  # the router knows a server by its URL, so b needs a second one
        address = fleet.nodes["b"].address
        arguments += ["--prefill", decode.replace(address, f"[::ffff:{address}]")]
    return Router([*arguments, "--policy", "round_robin"])


def computed_by_decode(fleet, prompts, prompt, send):
    """Checks the answer of send()."""
    name = "vllm:prompt_tokens_by_source_total"
    decode = fleet.servers["b"]
    before = decode.metric(name, 'source="local_compute"')
    prompts.check(prompt, send())
    return decode.metric(name, 'source="local_compute"') - before


def test_decode_computes_one_token_behind_the_router(fleet, prompts):
    with disaggregated(fleet) as router:
        for length in (40, 64, 65, 333, 1000):
            prompt = prompts.new(length)
            assert computed_by_decode(fleet, prompts, prompt, lambda p=prompt: ask(router, p)) == 1
    assert fleet.servers["b"].counter("handovers") == 5
    print(f"decode waited {fleet.servers['b'].counter('handover_seconds') / 5:.3f} s on average")


def while_decode_waits(fleet, prompt, event):
    """Decode gets the request before any block is stored, and `event` happens during its wait."""
    decode, said = fleet.servers["b"], {"terrace_prefill": {"tokens": len(prompt) - 1}}
    lookups = decode.counter("lookups")
    with ThreadPoolExecutor(1) as thread:
        reply = thread.submit(ask, decode, prompt, kv_transfer_params=said)
        until(lambda: decode.counter("lookups") > lookups, "decode has looked the request up")
        assert not reply.done()
        event()
        return reply.result()


def test_decode_waits_for_blocks_that_come_later(fleet, prompts):
    prompt = prompts.new(500)

    def prefill():
        ask(fleet.servers["a"], prompt, 1, kv_transfer_params=FOR_DECODE)

    def send():
        return while_decode_waits(fleet, prompt, prefill)

    assert computed_by_decode(fleet, prompts, prompt, send) == 1


def test_the_node_of_prefill_dies_at_any_moment(fleet, routing, prompts):
    node, decode = fleet.nodes["a"], fleet.servers["b"]
    with disaggregated(fleet) as router, ThreadPoolExecutor(1) as thread:
        prompt = prompts.new(900)  # at its first stored block, while the others are on their way
        with terrace.Client(node.endpoint, follow_cluster=False) as client:
            events = client.events(node.endpoint)
            events.read()
            reply = thread.submit(ask, router, prompt)
            while not (events.read(0).keys or reply.done()):
                pass
        node.kill()
        prompts.check(prompt, reply.result())
        prompt = prompts.new(300)  # before the request: prefill stores on the other node
        assert computed_by_decode(fleet, prompts, prompt, lambda: ask(router, prompt)) == 1
    node.start()
    routing.until_back("a")

    prompt, lost = prompts.new(300), decode.counter("handovers_incomplete")  # after its saves
    said = ask(fleet.servers["a"], prompt, 1, kv_transfer_params=FOR_DECODE)["kv_transfer_params"]
    until(lambda: routing.looked_up(prompt).get("a", (0, 0))[1] == 288, "prefill has stored")
    node.kill()
    prompts.check(prompt, ask(decode, prompt, kv_transfer_params=said))
    assert decode.counter("handovers_incomplete") == lost + 1
    node.start()
    routing.until_back("a")


@contextlib.contextmanager
def frozen(servers):
    try:
        for server in servers:
            os.killpg(server._process.pid, signal.SIGSTOP)
        yield
    finally:
        for server in servers:
            os.killpg(server._process.pid, signal.SIGCONT)


class FullBatch:
    """An engine in this process whose batch is full, so that requests with documents wait."""

    LEAD = random_tokens("lead", 45)

    def __init__(self, engine, model):
        from transformers import AutoModelForCausalLM

        self._core, self._prompts = engine.llm.llm_engine, {}
        self._model = AutoModelForCausalLM.from_pretrained(model)
        self.side = scheduler_of(engine).connector._scheduler

    def queue(self, *requests):
        for name in ("first", "second"):
            self._core.add_request(name, {"prompt_token_ids": [5]}, sampling(max_tokens=1000))
        while len(self._core.step()) < 2:
            pass
        self._prompts = {str(i): joined(self.LEAD, its, [8, 9]) for i, its in enumerate(requests)}
        for name, (tokens, ranges) in self._prompts.items():
            params = {"documents": ranges, "repair": "epic", "terrace": {"session": "waiting"}}
            how = sampling(params, logprobs=1)
            self._core.add_request(name, {"prompt_token_ids": tokens, "cache_salt": "user"}, how)

    def until_sent(self):
        """Returns the generations."""
        waiting = self.side._stage.watcher._waiting.values()
        until(lambda: self._core.step() and all(w.generations for w in waiting), "they are sent")
        return {generation for each in waiting for generation in each.generations}

    def make_room(self, steps=0):
        """Returns the outputs of so many steps."""
        self._core.abort_request(["first", "second"])
        return [output for _ in range(steps) for output in self._core.step()]

    def finish(self, method):
        """Checks the answers against the reference. Returns their `reuse`."""
        outputs = {}
        while self._core.has_unfinished_requests():
            outputs |= {output.request_id: output for output in self._core.step()}
        for name, (tokens, ranges) in self._prompts.items():
            right = repair_reference.next_token(self._model, tokens, ranges, method)[0]
            ((token, got),) = outputs[name].outputs[0].logprobs[0].items()
            assert token == right.argmax()
            assert abs(got.logprob - right.max()) < 1e-3
        return [outputs[name].kv_transfer_params["reuse"] for name in self._prompts]


def test_generators_compute_the_documents_of_waiting_requests_once(
    fleet, prompts, model, monkeypatch
):
    monkeypatch.setenv("no_proxy", "*")
    servers = list(fleet.servers.values())
    urls, documents = [each.url for each in servers], [random_tokens(i, 70) for i in range(12)]
    options = {"document_generators": ",".join(urls), "document_wait": 3600, "prefill_deadline": 60}
    sizes = {"max_num_seqs": 2, "max_num_inflight_kv_loads": 8}

    def generated():
        return sum(server.counter("document_tokens_computed") for server in servers)

    with prompts.paused(), engine_on(fleet.nodes["b"], model, options, **sizes) as engine:
        batch = FullBatch(engine, model)
        batch.queue(documents[:2])  # it does not wait long enough
        batch.make_room()
        assert [each["tokens_computed"] for each in batch.finish("full")] == [140]
        assert generated() == 0

        object.__setattr__(batch.side._options, "document_wait", 0.1)
        batch.queue(documents[2:6], documents[7:3:-1], documents[3:8:2])
        with frozen(servers), contextlib.closing(Generators(urls[::-1])) as of_another_engine:
            sent = batch.until_sent()
            again = [
                of_another_engine.start(Generation(each.namespace, each.name, each.request))
                for each in sent
            ]
            assert not batch.make_room(20)
        said = [(each["tokens_loaded"], each["tokens_computed"]) for each in batch.finish("epic")]
        assert said == [(280, 0), (280, 0), (210, 0)]
        until(lambda: all(each.done for each in again), "the other engine has its answers")
        assert [each.error for each in (*sent, *again)] == [""] * 12
        assert generated() == 6 * 70
        assert engine.counters()["documents_generated"] + sum(g.computed for g in again) == 6
        passed_on = (each.request["extra_body"]["kv_transfer_params"]["terrace"] for each in sent)
        assert {retention["session"] for retention in passed_on} == {"waiting"}

        object.__setattr__(batch.side._options, "prefill_deadline", 0.1)
        batch.queue(documents[8:10])
        with frozen(servers):
            batch.until_sent()
            batch.make_room()
            assert [each["tokens_computed"] for each in batch.finish("full")] == [140]

    with contextlib.closing(Generators(urls)) as generators:
        body = ingest_request(FullBatch.LEAD, documents[10], None)
        wrong = generators.start(Generation("of another model", again[0].name, body))
        until(lambda: wrong.done, "the generator answers")
        assert "shares no KV with this engine" in wrong.error


def test_a_server_tells_its_free_memory(fleet, prompts, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    server = Server(fleet.servers["a"].url)
    whole = (64 << 20) // (4 * 2 * 2 * 32 * 4)  # layers, K and V, heads, head size, float32
    until(lambda: 0 <= whole - server.free_tokens() <= BLOCK_TOKENS, "the cache is empty")
    with ThreadPoolExecutor(1) as thread:
        reply = thread.submit(ask, fleet.servers["a"], prompts.new(640), 60)
        while (used := whole - server.free_tokens()) <= BLOCK_TOKENS:
            assert not reply.done()
    assert 640 <= used <= 640 + 3 * BLOCK_TOKENS


def test_prefill_dies(fleet, prompts):
    """The last test, because the server stays dead."""
    prefill, decode = fleet.servers["a"], fleet.servers["b"]
    held, unsaved = prompts.new(300), prompts.new(300)
    lost, failures = decode.counter("handovers_incomplete"), []

    def with_one_retry():
        """vllm-router 0.1.17 does not repeat a prefill that fails. OpenAI's clients do."""
        try:
            return ask(router, held)
        except urllib.error.HTTPError as failure:
            failures.append(failure.code)
            return ask(router, held)

    with disaggregated(fleet, second_prefill=True) as router, ThreadPoolExecutor(1) as thread:
        for _ in range(2):  # until the next request is the turn of prefill a
            lookups = prefill.counter("lookups")
            ask(router, prompts.new(40))
            if prefill.counter("lookups") == lookups:
                break
        # One request is inside prefill, whose node holds it up. Decode waits for another one.
        fleet.nodes["a"].freeze()
        lookups, reply = prefill.counter("lookups"), thread.submit(with_one_retry)
        try:
            until(lambda: prefill.counter("lookups") > lookups, "prefill has the request")
            os.killpg(prefill._process.pid, signal.SIGSTOP)
            fleet.nodes["a"].thaw()
            prompts.check(unsaved, while_decode_waits(fleet, unsaved, prefill.kill))
        finally:
            prefill.kill()
        prompts.check(held, reply.result())
    assert failures == [500]
    assert decode.counter("handovers_incomplete") > lost
