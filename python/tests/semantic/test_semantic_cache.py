"""terrace.SemanticCache on a real node and index service, with vectors that the tests choose."""

import concurrent.futures
import itertools
import pickle
import random
import re
import subprocess
import sys
import time

import pytest
import terrace
from conftest import DRAM, ROOT
from terrace.local_node import LocalNode
from terrace.semantic import (
    FixedThreshold,
    FunctionEmbedding,
    SemanticCache,
    StoredKv,
    VCache,
)

_names = itertools.count()


def embed(text):
    """Texts with the same first word are near each other, and far from all others."""
    topic, own = random.Random(text.split()[0]), random.Random(text)
    return [topic.gauss(0, 1) + own.gauss(0, 0.1) for _ in range(48)]


def make(client, **options):
    defaults = {"name": f"semantic-{next(_names)}", "embedding": embed, "deadline": 10, "seed": 1}
    return SemanticCache(client, **defaults | options)


@pytest.fixture
def fixed(client):
    return make(client, decision=FixedThreshold(0.9))


def questions(topic, seed=0):
    rng = random.Random(seed)
    while True:
        yield f"{topic} q{''.join(rng.choices('bcdfghjk', k=10))}"


def teach(check, store, count=150):
    """Each question's answer is its first word."""
    asked = [questions(topic, 99) for topic in ("card", "loan", "fee")]
    for i in range(count):
        if not check(question := next(asked[i % 3])):
            assert store(question, question.split()[0])


def hits(cache, topic, seed, count=40):
    return [f for q in itertools.islice(questions(topic, seed), count) if (f := cache.check(q))]


def chat(*texts, system=None):
    roles = itertools.cycle(("user", "assistant"))
    first = [{"role": "system", "content": system}] if system else []
    return first + [
        {"role": role, "content": text} for text, role in zip(texts, roles, strict=False)
    ]


def test_the_identical_question_hits_from_a_cold_start_and_a_similar_one_does_not(client):
    cache = make(client)
    assert cache.check("card lost").reason == "empty"
    assert cache.store("card lost", "old")
    assert cache.store("card lost", "Block it \ud800.", data=b"\n\0", seconds=2, cost=0.5)
    found = cache.check(chat("card lost"))
    assert (found.reason, found.answer, found.data) == ("identical", "Block it \ud800.", b"\n\0")
    assert cache.check("card missing").reason == "uncertain"
    wanted = {
        "checks": 3,
        "hits": 1,
        "misses": 2,
        "stores": 2,
        "seconds_saved": 2,
        "cost_saved": 0.5,
    }
    assert wanted.items() <= cache.statistics().items()


@pytest.mark.parametrize("passed", [False, True])
def test_check_and_store_may_be_in_different_objects_and_a_new_one_knows_what_they_learned(
    client, passed
):
    checker, storer, late = (
        make(client, name=f"shared-{passed}", error_rate=0.2) for _ in range(3)
    )
    last = []

    def check(question):
        last[:] = [pickle.loads(pickle.dumps(checker.check(question))) if passed else None]
        return last[0] if passed else checker.check(question)

    teach(check, lambda *asked: storer.store(*asked, after=last[0]), count=300)
    assert storer.statistics()["audited"] > 10
    found = hits(late, "card", 1)
    assert len(found) > 25
    assert {(one.reason, one.answer) for one in found} == {("similar", "card")}


def test_what_was_learned_survives_a_kill(tmp_path):
    options = ("--data-directory", str(tmp_path), "--nvme-bytes", "256MiB")
    with LocalNode(*DRAM, *options) as node:
        with make(node.endpoint, name="kept", error_rate=0.2, durability="nvme") as cache:
            teach(cache.check, cache.store)
        node.restart()
        with make(node.endpoint, name="kept", error_rate=0.2) as cache:
            assert len(hits(cache, "loan", 1)) > 20


def test_audits_end_the_trust_when_answers_change(client):
    cache = make(client, error_rate=0.2)
    teach(cache.check, cache.store)
    served = []
    for i, question in enumerate(itertools.islice(questions("card", 1), 150)):
        served.append(cache.check(question).hit)
        if not served[-1]:
            cache.store(question, None if i % 2 else f"answer {i}")
    assert any(served[:10])
    assert not any(served[-50:])
    assert cache.statistics()["audited_wrong"] > 0


def test_numbers_and_negations_do_not_hit_after_the_cache_has_learned_to_trust(client):
    cache = make(client, error_rate=0.2)
    teach(cache.check, cache.store)
    vector = embed("card limit")  # an embedding that sees no difference
    assert cache.store("card limit from 3 to 5 is safe", "card", vector=vector)

    def reasons(question):
        return {cache.check(question, vector=vector).reason for _ in range(20)}

    assert "similar" in reasons("card limit from three to five is safe")
    for other in ("3 to 6 is safe", "5 to 3 is safe", "3 to 5 is not safe", "3 to 5 is unsafe"):
        assert reasons(f"card limit from {other}") - {"audit"} == {"guard"}


def test_the_callers_comparison_joins_answers_in_other_words(client):
    def run(**options):
        cache, counter = make(client, error_rate=0.2, **options), itertools.count()
        teach(cache.check, lambda q, answer: cache.store(q, f"{answer} {next(counter)}"))
        return cache.statistics()["similar"]

    assert run() == 0
    assert run(same_answer=lambda a, b: a.split()[0] == b.split()[0]) > 30


def test_no_hit_across_scopes(client, node):
    shared = {"name": "scopes", "decision": FixedThreshold(0.5)}
    cache, tool = make(client, **shared), [{"name": "a", "type": "function"}]
    base = {"prompt": chat("card lost", system="s"), "model": "m", "tools": tool, "scope": "u"}
    assert cache.store(answer="mine", **base)
    assert cache.check(**base | {"tools": [{"type": "function", "name": "a"}]})
    for change in (
        {"model": "mu", "scope": ""},
        {"model": "n"},
        {"tools": None},
        {"scope": ["u"]},
        {"prompt": chat("card lost", system="s ")},
        {"prompt": "card lost"},
        {"prompt": [base["prompt"][0], base["prompt"][1] | {"name": "ann"}]},
    ):
        assert cache.check(**base | change).reason == "empty"
    assert make(client, **shared).check(**base)
    assert not make(client, **shared | {"name": "others"}).check(**base)
    assert not make(client, **shared, embedding=FunctionEmbedding(embed, "v2")).check(**base)
    with terrace.Client(node.endpoint, tenant="another") as another:
        assert make(another, **shared).check(**base).reason == "empty"


@pytest.mark.parametrize(
    "message",
    [
        {"role": "tool", "content": "card 7"},
        {"role": "assistant", "content": "card", "tool_calls": [{"id": "1"}]},
        {"role": "user", "content": [{"type": "text", "text": "card"}, {"type": "image_url"}]},
    ],
)
def test_tool_calls_and_images_are_not_cached(fixed, message):
    for prompt in ([message], [message, *chat("card lost")]):
        assert not fixed.store(prompt, "answer")
        assert fixed.check(prompt).reason == "unsupported"


def test_the_dialogue_must_be_similar_in_each_message(fixed):
    for i in range(40):  # more than a search returns
        assert fixed.store(chat(f"topic{chr(65 + i)} please", "well then", "why so"), f"answer {i}")
    assert fixed.check(chat("topicC if you can", "well now", "why that")).answer == "answer 2"
    assert fixed.check(chat("other please", "well then", "why so")).reason == "dialogue"
    assert not fixed.check(chat("topicC not please", "well then", "why so"))
    assert not fixed.check("why so")
    filler = ["well then"] * 12
    assert fixed.store(chat("card a", "ok", *filler, "why so"), "long")
    assert fixed.check(chat("card a", "ok", *filler, "why that")).answer == "long"
    assert not fixed.check(chat("loan a", "ok", *filler, "why so"))


@pytest.mark.parametrize(("dialogue", "wanted"), [("exact", [1, 0, 0]), ("ignore", [1, 1, 1])])
def test_the_other_ways_to_treat_a_dialogue(client, dialogue, wanted):
    cache = make(client, decision=FixedThreshold(0.9), dialogue=dialogue)
    assert cache.store(chat("card a", "ok", "why so"), "answer")
    assert [cache.check(chat(t, "ok", "why that")).hit for t in ("card a", "card b", "x")] == wanted


@pytest.mark.parametrize("by_lookup", [False, True])
@pytest.mark.parametrize("asked", ["card lost", "card missing"])
def test_a_wrong_hit_is_not_served_again(client, asked, by_lookup):
    cache, other = (
        make(client, name=f"wrong{len(asked)}{by_lookup}", decision=FixedThreshold()) for _ in "ab"
    )
    assert not cache.feedback(cache.check(asked), False)
    for question in ("card lost", "card gone"):
        cache.store(question, "bad")
    assert other.feedback(cache.check(asked) if by_lookup else asked, True)
    assert (found := cache.check(asked))
    assert other.feedback(found if by_lookup else asked, False)
    assert cache.check(asked).reason == "rejected"
    assert cache.store(asked, "good")
    assert cache.feedback(found, False)  # a late report is about the old answer
    assert other.check(asked).answer == "good"


def test_reports_of_wrong_hits_teach_the_decision(client):
    cache = make(client, error_rate=0.2)
    teach(cache.check, cache.store)
    for found in hits(cache, "fee", 1):
        assert cache.feedback(found, False)
    assert cache.statistics()["reported_wrong"] > 25
    assert not hits(cache, "fee", 2)


def test_the_judge_can_refuse_a_similar_question(client):
    seen = []

    def judge(*texts):
        seen.append(texts)
        return "stolen" not in texts[0]

    cache = make(client, decision=FixedThreshold(), judge=judge)
    cache.store("card lost", "answer")
    reasons = [cache.check(f"card {word}").reason for word in ("lost", "gone", "stolen")]
    assert reasons == ["identical", "similar", "judge"]
    assert seen == [("card gone", "card lost", "answer"), ("card stolen", "card lost", "answer")]


def test_an_answer_that_is_less_static_expires_sooner(fixed):
    assert fixed.store("rate today", "1.1", ttl=10, staticity=1)
    assert fixed.store("pi value", "3.14", ttl=10, staticity=10)
    assert fixed.check("rate today")
    time.sleep(1.1)
    assert (fixed.check("rate today").hit, fixed.check("pi value").hit) == (False, True)


def test_a_hit_names_kv_only_for_an_approximate_request(fixed, client):
    blocks = client.namespace("turns", terrace.Fingerprint(model_id="any"))
    keys, into = blocks.raw_keys([b"turn"]), bytearray(2)
    blocks.put(keys, [b"kv"]).wait().check()
    fixed.store("card lost", "answer", kv=StoredKv("turns", keys, 16))
    assert fixed.check("card gone").hit
    assert fixed.check("card gone").kv is None
    kv = fixed.check("card gone", quality="approximate").kv
    assert (kv.namespace, kv.tokens, kv.quality) == ("turns", 16, "approximate")
    blocks.fetch(kv.keys, [into]).wait().check()
    assert into == b"kv"


def test_an_entry_whose_object_is_gone_is_a_miss_and_is_removed(client):
    cache = make(client, name="gone")
    for answer in ("first", "second"):
        cache.store("card lost", answer)
    objects = client.namespace("gone", terrace.Fingerprint(model_id="semantic cache"))
    (only,) = objects.list().wait().check().entries
    objects.erase(only.key).wait().check()
    assert [cache.check("card lost").reason for _ in range(2)] == ["gone", "empty"]


def test_clear_empties_all_scopes_of_one_name(client, fixed):
    cache, other = (make(client, name="cleared", error_rate=0.2) for _ in range(2))
    teach(other.check, other.store)
    for i in range(520):  # more than a page of the list
        cache.store(f"x {i}", "answer", scope=i % 3)
    fixed.store("card lost", "stays")
    assert hits(other, "card", 1)
    cache.clear()
    assert {other.check("x 519", scope=scope).reason for scope in (0, 1, 2, None)} == {"empty"}
    other.store("card lost", "card")
    assert not hits(other, "card", 1)
    assert fixed.check("card lost")


@pytest.mark.parametrize("fault", ["kill", "freeze"])
@pytest.mark.timed
def test_a_node_that_fails_is_a_quick_miss(own_node, fault, caplog):
    with make(own_node.endpoint, deadline=0.25) as cache:
        assert any(cache.store("card lost", "answer") for _ in range(5))
        found = cache.check("card lost")
        getattr(own_node, fault)()
        begin = time.monotonic()
        for _ in range(20):
            assert cache.check("card lost").reason == "unavailable"
            assert not cache.store("card gone", "answer")
        assert not cache.feedback(found, False)
        assert time.monotonic() - begin < 5  # 41 deadlines would be 10 s
        assert 1 <= len(caplog.records) <= 3


def test_dear_answers_stay_in_a_full_index_and_a_service_that_is_down_is_a_miss(client):
    with LocalNode("--tenant-bytes-max", "1MiB", program="terrace-index") as service:
        cache = make(client, decision=FixedThreshold(), index_endpoints=service.endpoint)
        wide = [[0] * i + [1] + [0] * (4095 - i) for i in range(80)]  # 64 fill the quota
        for i, vector in enumerate(wide):
            assert cache.store(f"q{i}", "answer", vector=vector, cost=0.01 * (i == 0))
        assert [cache.check(f"q{i}", vector=wide[i]).hit for i in (0, 1, 79)] == [1, 0, 1]
        service.kill()
    assert cache.check("q0", vector=wide[0]).reason == "unavailable"
    assert not cache.store("q0", "answer", vector=wide[0])


def test_threads_share_one_cache(client):
    cache = make(client, error_rate=0.2)

    def ask(topic):
        for question in itertools.islice(questions(topic), 60):
            found = cache.check(question)
            assert found.answer == topic if found else cache.store(question, topic)

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(ask, ("card", "loan", "fee", "pin")))
    assert cache.statistics()["checks"] == 240
    assert cache.statistics()["similar"] > 50


def test_answers_outlive_the_kv_on_their_node():
    with (
        LocalNode("--dram-bytes", "64MiB", "--slab-bytes", "32MiB") as node,
        terrace.Client(node.endpoint) as client,
    ):
        cache, kv = make(client), client.namespace("kv", terrace.Fingerprint("model"))
        asked = [f"{number} is the topic" for number in range(96)]
        for question in asked:
            names = [question.encode()]
            kv.lookup(kv.raw_keys(names)).wait()
            kv.put(kv.raw_keys(names), [bytes(2 << 20)], names=names).wait().check()
            kv.lookup(kv.raw_keys(names)).wait()
            assert cache.store(question, "an answer")
            time.sleep(0.04)  # KV that is reused hundreds of times a second is worth more
        first = kv.raw_keys([asked[0].encode()])
        assert kv.fetch(first, [bytearray(2 << 20)]).wait().status is terrace.Status.NOT_FOUND
        assert all(cache.check(question) for question in asked)


def test_small_scopes_share_what_they_learn_and_never_their_answers(client, node):
    cache, asked, served = make(client, name="pooled", error_rate=0.05), questions("card"), []
    for i in range(300):
        user, question = i % 50, next(asked)
        if found := cache.check(question, scope=user):
            served.append(found.answer == f"user {user}")
        else:
            cache.store(question, f"user {user}", scope=user)
    assert len(served) > 150
    assert all(served)

    def hits_of_a_newcomer(cache, **options):
        assert cache.check("card lost", scope="new", **options).reason == "empty"
        cache.store("card lost", "answer", scope="new", **options)
        return sum(cache.check(next(asked), scope="new", **options).hit for _ in range(20))

    assert hits_of_a_newcomer(make(client, name="pooled", error_rate=0.05)) > 10
    assert hits_of_a_newcomer(cache, model="another") == 0
    with terrace.Client(node.endpoint, tenant="another") as another:
        assert hits_of_a_newcomer(make(another, name="pooled", error_rate=0.05)) == 0


def test_what_small_scopes_learned_stays_in_a_full_index(client):
    with LocalNode("--tenant-bytes-max", "1MiB", program="terrace-index") as service:
        cache = make(client, error_rate=0.2, index_endpoints=service.endpoint)
        teach(cache.check, cache.store)
        for i in range(80):  # 64 fill the quota
            assert cache.store("q", "answer", vector=[1] * 48, scope=i)
            client.index(service.endpoint).add(b"filler", [terrace.IndexEntry(i, [1] * 4096)])
        assert cache.check("q", vector=[1] * 48, scope=0).reason == "empty"
        cache.store("card lost", "card", scope="new")
        asked = itertools.islice(questions("card"), 20)
        assert sum(cache.check(question, scope="new").hit for question in asked) > 10


def test_vcache_keeps_only_the_answers_that_its_entries_got_wrong(client):
    cache = make(client, name="vcache", decision=VCache(0.2))
    teach(cache.check, cache.store)
    objects = client.namespace("vcache", terrace.Fingerprint(model_id="semantic cache"))
    assert len(objects.list().wait().check().entries) == 3
    assert cache.statistics()["similar"] > 50


@pytest.mark.parametrize(
    ("advice", "ask"),
    [
        ("0 of 2.. fresh answers agreed", lambda cache, q, i: cache.check(q) or cache.store(q, q)),
        ("'empty'.*system messages", lambda cache, q, i: cache.check(chat(q, system=str(i)))),
        ("call store", lambda cache, q, i: cache.check(q) or i or cache.store(q, "a")),
        ("'guard'", lambda cache, q, i: cache.check(f"{q} {i}") or cache.store(f"{q} {i}", "a")),
        (None, lambda cache, q, i: cache.check(q) or cache.store(q, "a")),
    ],
)
def test_the_log_says_why_hits_stay_low(client, caplog, advice, ask):
    cache = make(client)
    for i, question in enumerate(itertools.islice(questions("card"), 260)):
        ask(cache, question, i)
    assert [bool(re.search(advice, text)) for text in caplog.messages] == [True] * bool(advice)


FORKS = """
import os, sys, terrace
cache = terrace.SemanticCache(sys.argv[1], name="forks", embedding=lambda t: [1, 2], deadline=10)
for worker in range(3):
    assert cache.store(f"Hello {worker}?", "Hi")
    if os.fork() == 0:
        os._exit(cache.check(f"Hello {worker}?").hit + cache.store(f"Bye {worker}", "Bye"))
    print(os.waitstatus_to_exitcode(os.wait()[1]), cache.check(f"Bye {worker}").answer)
"""


def test_a_forked_worker_and_its_parent_both_connect_again(node):
    command = [sys.executable, "-c", FORKS, node.endpoint]
    output = subprocess.check_output(command, cwd=ROOT / "python", text=True, timeout=60)
    assert output == "2 Bye\n" * 3
