"""The client of the index services, against real ones."""

import math
import os
import random
import threading
from array import array

import pytest
import several_nodes
import terrace
from support.waiting import until
from terrace import IndexEntry, Status

PATIENT = 30.0  # seconds


def vectors(count, dimensions, seed=1):
    source = random.Random(seed)
    return [[source.gauss(0, 1) for _ in range(dimensions)] for _ in range(count)]


def cosine(a, b):
    return sum(x * y for x, y in zip(a, b, strict=True)) / math.hypot(*a) / math.hypot(*b)


def ids_in(index, scope, vector=(1, 0)):
    return [found.id for found in index.search(scope, vector, 256, deadline=PATIENT)]


def failure(call):
    with pytest.raises(terrace.Error) as raised:
        call()
    return raised.value


@pytest.fixture
def index(client):
    return client.index()


@pytest.fixture
def scope(request):
    return request.node.name.encode()


def test_a_search_equals_a_plain_scan(index, scope):
    stored = vectors(200, 24)
    index.add(scope, [IndexEntry(i, v, b"k%d" % i, b"\0d%d" % i) for i, v in enumerate(stored)])
    for query in vectors(10, 24, seed=2):
        want = sorted(range(200), key=lambda i, query=query: -cosine(stored[i], query))[:5]
        found = index.search(scope, query, 5, deadline=PATIENT)
        assert [(n.id, n.key, n.data) for n in found] == [
            (i, b"k%d" % i, b"\0d%d" % i) for i in want
        ]
        assert found[0].similarity == pytest.approx(cosine(stored[want[0]], query), abs=1e-5)
    assert index.search(scope + b"2", stored[0], deadline=PATIENT) == []


def test_lists_beyond_one_request(index, scope):
    """Entries of the largest size, and more ids than 2 MiB hold."""
    wide = [array("f", [0]) * 4096 for _ in range(300)]
    for i, vector in enumerate(wide):
        vector[i] = 1
    index.add(scope, [IndexEntry(i, v, b"k" * 64, b"d" * 4096) for i, v in enumerate(wide)])
    assert [ids_in(index, scope, wide[i])[0] for i in (0, 150, 299)] == [0, 150, 299]
    assert index.remove(scope, range(300_000, 99, -1)) == 200
    assert index.clear(scope) == 100


def test_notes_and_uses(index, scope):
    index.add(scope, [IndexEntry(2**64 - 1, [1, 0])])
    index.update(scope, 2**64 - 1, used=True, entry_note=b"a\0", scope_note=b"one")
    notes, cursor = index.read_notes(scope)
    index.update(scope, scope_note=b"two")
    assert (notes, index.read_notes(scope, cursor)[0]) == ([b"one"], [b"two"])
    [found] = index.search(scope, [1, 1])
    assert (found.id, found.uses, found.notes) == (2**64 - 1, 1, [b"a\0"])


def test_forms_of_a_vector(index, scope):
    numpy = pytest.importorskip("numpy")
    index.add(scope, [IndexEntry(1, (3, 4)), IndexEntry(2, (4, -3))])
    forms = [[3, 4.0], array("f", [3, 4]), array("d", [3, 4]), array("f", [3, 4]).tobytes()]
    forms += [numpy.array([3, 4], kind) for kind in ("f2", "f4", "f8", ">f4", "i1")]
    forms += [numpy.array([3, 9, 4], "f4")[::2]]
    for form in forms:
        [found] = index.search(scope, form)
        assert (found.id, found.similarity) == (1, pytest.approx(1)), form
    with pytest.raises(ValueError, match=r"shape \(1, 2\)"):
        index.search(scope, numpy.ones((1, 2)))


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        (IndexEntry(7, []), "entry 7: the vector has 0 dimensions"),
        (IndexEntry(7, [1] * 4097), "it needs 1 to 4096"),
        (IndexEntry(7, [1, 2, 3]), "3 dimensions, and that of the first entry 2"),
        (IndexEntry(7, [1, math.nan]), "NaN at place 1"),
        (IndexEntry(7, [1e300, 1]), "an infinity at place 0"),
        (IndexEntry(7, [0, 0]), "all zero"),
        (IndexEntry(7, "ab"), "sequence of numbers"),
        (IndexEntry(-1, [1, 0]), "id -1"),
        (IndexEntry(7, [1, 0], key=b"k" * 65), "the key has 65 bytes; at most 64"),
        (IndexEntry(7, [1, 0], key="k"), "key is a str"),
        (IndexEntry(7, [1, 0], data=b"d" * 4097), "at most 4096"),
        (IndexEntry(7, [1, 0], ttl=0), "ttl is 0"),
        (IndexEntry(7, [1, 0], worth=math.nan), "the worth"),
    ],
)
def test_a_wrong_entry_is_named_and_none_is_added(index, scope, entry, message):
    with pytest.raises((terrace.Error, ValueError, TypeError), match=message):
        index.add(scope, [IndexEntry(1, [1, 0]), entry])
    assert ids_in(index, scope) == []


def test_wrong_searches(index, scope):
    index.add(scope, [IndexEntry(1, [1, 0])])
    with pytest.raises(terrace.Error, match=r"FAILED_PRECONDITION.*3 dimensions.* have 2"):
        index.search(scope, [1, 0, 0])
    for call, message in [
        (lambda: index.search(scope, [1, 0], 257), "1 to 256"),
        (lambda: index.search(b"s" * 1025, [1, 0]), "the scope has 1025 bytes"),
        (lambda: index.update(scope, scope_note=b"n" * 129), "at most 128"),
    ]:
        error = failure(call)
        assert (error.status, message in str(error)) == (Status.INVALID_ARGUMENT, True), error


def test_threads_share_an_index(index, scope):
    def work(first):
        for i in range(first, first + 25):
            index.add(scope, [IndexEntry(i, [1, i])])

    threads = [threading.Thread(target=work, args=(first,)) for first in range(0, 100, 25)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(ids_in(index, scope)) == list(range(100))


def test_a_forked_process_is_refused(index, scope):
    ids_in(index, scope)
    if (child := os.fork()) == 0:
        try:
            os._exit(failure(lambda: ids_in(index, scope)).status)
        finally:
            os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == Status.FAILED_PRECONDITION


def answers(index, scope):
    try:
        return ids_in(index, scope)
    except terrace.Error:
        return None


def test_a_frozen_service_is_skipped_and_then_used_again(own_node):
    with terrace.Client(own_node.endpoint) as client:
        index = client.index()
        index.add(b"s", [IndexEntry(1, [1, 0])])
        own_node.freeze()
        first = failure(lambda: index.search(b"s", [1, 0], deadline=0.5))
        second = failure(lambda: index.search(b"s", [1, 0], deadline=0.5))
        assert (first.status, second.status) == (Status.DEADLINE_EXCEEDED, Status.UNAVAILABLE)
        assert f"index service {own_node.endpoint} is skipped" in str(second)
        own_node.thaw()
        until(lambda: answers(index, b"s") == [1], "the service is used again")
        own_node.restart()
        until(lambda: answers(index, b"s") == [], "the new service is used")


def test_a_client_may_start_before_its_node(own_node):
    own_node.kill()
    with terrace.Client(own_node.endpoint) as client:
        index = client.index()
        assert failure(lambda: ids_in(index, b"s")).status == Status.UNAVAILABLE
        own_node.start()
        until(lambda: answers(index, b"s") == [], "the service is used")


def test_scopes_spread_stay_when_a_service_joins_and_fail_alone(client):
    scopes = [b"scope %d" % i for i in range(60)]
    with several_nodes.running(3) as nodes:
        endpoints = [node.endpoint for node in nodes]
        two, three = client.index(endpoints[:2]), client.index(reversed(endpoints))
        for i, scope in enumerate(scopes):
            (two if i < 30 else three).add(scope, [IndexEntry(i, [1, 0])])
        assert [ids_in(three, scope) for scope in scopes] == [[i] for i in range(60)]
        homes = [three.service_of(scope) for scope in scopes]
        assert (set(homes[:30]), set(homes[30:])) == (set(endpoints[:2]), set(endpoints))

        nodes[0].kill()
        for i, (scope, home) in enumerate(zip(scopes, homes, strict=True)):
            found = answers(client.index(endpoints), scope)
            assert found == [i] if home != endpoints[0] else not found
