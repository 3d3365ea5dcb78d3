"""Whatever a request stores obeys its session, its salt and its retention. The node's own list of
objects is the oracle, so a new kind of object cannot escape these tests."""

import json
import subprocess

import pytest
from terrace import programs
from terrace.local_node import LocalNode
from vllm_checks import engine_on, scheduler_of, settle  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from support.waiting import until
from vllm_models import write_model_with_tokenizer
from vllm_reuse import forget, ingest, joined, random_tokens, sampling

SEPARATOR = (300, 301)
LEAD = random_tokens("lead", 45)
PLAIN_PROMPT, RANGES = joined(LEAD, [random_tokens(i, 70) for i in range(2)], [8, 9])
# Two turns. The user's message and the answer stand between the separators of their documents.
CHAT, _ = joined([*LEAD, *SEPARATOR], [random_tokens(i, 40) for i in range(3)], [8], SEPARATOR)
REQUESTS = {
    "handover": (PLAIN_PROMPT, {"do_remote_decode": True}),
    "chat": (CHAT, {}),
    "named": (PLAIN_PROMPT, {"documents": RANGES}),
    "stored": (PLAIN_PROMPT, {"documents": RANGES, "store": True}),
    "variants": (PLAIN_PROMPT, {"documents": RANGES, "repair": "cachecraft"}),
    "ingest": (PLAIN_PROMPT, {"documents": RANGES, "ingest": "memory"}),
}
STORING = ("stored", "variants", "ingest")  # the others store only their prefix
all_requests = pytest.mark.parametrize("kind", REQUESTS)


class Service:
    def __init__(self, engine, node):
        self.engine = engine
        self._node = node

    def command(self, *words):
        program = programs.path_of("terrace")
        return subprocess.check_output([program, "--node", self._node.endpoint, *words], text=True)

    def purge(self, *selection):
        self.command("purge", "--tenant", "default", *selection, "--yes")

    def stored(self):
        """The namespaces that have KV or notes on it."""
        listed = json.loads(self.command("ls", "--namespaces", "--json"))["namespaces"]
        names = (each["name"] for each in listed if int(each["bytes"]))
        return [name for name in names if name.startswith("vllm")]

    def serve(self, kind, params=(), salt=None, **request):
        tokens, own = REQUESTS[kind]
        prompt = {"prompt_token_ids": tokens} | ({"cache_salt": salt} if salt else {})
        how = sampling(own | dict(params))
        self.engine.llm.llm_engine.add_request(kind, prompt, how, **request)
        settle(self.engine)
        tasks = scheduler_of(self.engine).connector._scheduler._tasks
        until(lambda: tasks._in_flight == 0, "the notes of variants are stored")
        forget(self.engine)


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    folder = write_model_with_tokenizer(tmp_path_factory.mktemp("model"))
    options = {"document_separator": "w300 w301"}
    with (
        LocalNode("--dram-bytes", "64MiB") as node,
        engine_on(node, folder, options, skip_tokenizer_init=False) as engine,
    ):
        ingest(engine, [5], [[6, 7]])  # sets up the side passes
        yield Service(engine, node)


@pytest.fixture
def service(started):
    started.purge()
    assert not started.stored()
    return started


@all_requests
@pytest.mark.parametrize(
    ("option", "fields"),
    [
        ("--session", {"session_id": "customer"}),
        ("--session", {"params": {"terrace": {"session": "customer", "ttl": "1h", "prio": 1}}}),
        ("--cache-salt", {"salt": "customer"}),
    ],
    ids=["session", "session beside wrong fields", "salt"],
)
def test_a_purge_erases_all_that_a_request_has_stored(service, kind, option, fields):
    service.serve(kind, **fields)
    stored = service.stored()
    assert any("-documents-" in name for name in stored) == (kind in STORING)
    assert any(name.endswith("-index") for name in stored) == (kind == "ingest")
    assert any(name.endswith("-notes") for name in stored) == (kind == "variants")
    service.purge(option, "customer", "--overwrite")
    assert service.stored() == []


def test_a_purge_of_a_session_spares_documents_that_it_has_only_loaded(service):
    service.serve("ingest")
    loaded = service.engine.counters()["document_tokens_loaded"]
    service.serve("named", session_id="customer")
    service.purge("--session", "customer")
    service.serve("named")
    assert service.engine.counters()["document_tokens_loaded"] - loaded == 2 * 140


def test_all_that_requests_have_stored_ends_with_their_time_to_live(service):
    for kind in REQUESTS:
        saved = service.engine.counters()["bytes_saved"]
        service.serve(kind, {"terrace": {"ttl": 1}}, salt=kind)
        assert service.engine.counters()["bytes_saved"] > saved
    until(lambda: not service.stored(), "all objects have ended")


@all_requests
def test_a_request_that_forbids_saves_stores_nothing(service, kind):
    from vllm.v1.kv_hints import KvHintAction, KvHintsEnvelope

    action = KvHintAction("1", "cpu.invalidate", "1.0", {"scope": "request"})
    service.serve(kind, kv_hints=KvHintsEnvelope("0.1", "message", [action]))
    service.serve(kind, {"max_offload_tokens": 0})
    assert service.stored() == []
