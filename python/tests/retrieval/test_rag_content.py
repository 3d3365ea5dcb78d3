"""The index that finds documents by their content, on real nodes and without an engine."""

import random
from array import array

import pytest
import terrace
from terrace.engines.core.documents.content_index import ContentIndex
from terrace.engines.core.documents.matches import Anchor, Match, matches_of

MODEL = terrace.Fingerprint("tiny", tokens_per_chunk=32, layers=[terrace.Layer(1, 8, "f32")])
DEADLINE = 30


def text(seed, count):
    return random.Random(str(seed)).choices(range(50_000), k=count)


def name_of(tokens):
    return terrace.DocumentId.root([1]).then(tokens)


def run(steps):
    try:
        while True:
            for operation in next(steps):
                operation.wait()
    except StopIteration as end:
        return end.value


class Library:
    def __init__(self, client, name):
        self._index = ContentIndex(client, [client.documents(name, MODEL)], 0)

    def add(self, tokens, extra=b""):
        how = {"retention": terrace.Retention(), "durability": "memory", "deadline": DEADLINE}
        run(self._index.add(name_of(tokens), tokens, extra, **how))

    def find(self, prompt, extra=b""):
        return run(self._index.find(prompt, [range(len(prompt))], extra, DEADLINE))


@pytest.fixture
def library(client, request):
    return Library(client, request.node.originalname)


def test_each_document_of_39_tokens_is_found_although_its_edges_differ(library):
    documents = [text(i, 39) for i in range(200)]
    prompt = []
    expected = []
    for document in documents:
        library.add(document)
        expected.append(Match(len(prompt) + 1, len(prompt) + 36, name_of(document), 2))
        prompt += [50_001, *document[2:-2], 50_002, 50_003]
    assert library.find(prompt) == expected


def test_each_passage_of_80_tokens_is_found(library):
    library.add(document := text("long", 1000))
    for first in range(0, 920, 7):
        found = library.find([50_001, *document[first : first + 80], 50_001])
        assert found == [Match(1, 81, name_of(document), first)]


def test_an_edit_divides_a_document(library):
    library.add(document := text("edited", 400))
    found = library.find([*document[:200], 50_001, 50_002, *document[201:]])
    assert [(each.begin, each.end, each.offset) for each in found] == [(0, 200, 0), (202, 401, 201)]


def test_a_document_may_stand_twice_in_a_prompt(library):
    library.add(document := text("twice", 100))
    assert [(each.begin, each.end) for each in library.find(document * 2)] == [(0, 100), (100, 200)]


def test_salts_and_tenants_separate_documents(node):
    document = text("secret", 100)
    with (
        terrace.Client(node.endpoint, tenant="ann") as ann,
        terrace.Client(node.endpoint, tenant="bob") as bob,
    ):
        own = Library(ann, "documents")
        own.add(document, b"salt")
        assert len(own.find(document, b"salt")) == 1
        assert own.find(document) == []
        assert Library(bob, "documents").find(document, b"salt") == []


def test_a_client_finds_what_another_has_added_on_several_nodes(node, own_node):
    documents = [text(("spread", i), 100) for i in range(20)]
    endpoints = [node.endpoint, own_node.endpoint]
    with terrace.Client(endpoints) as writer, terrace.Client(endpoints[::-1]) as reader:
        for document in documents:
            Library(writer, "spread").add(document)
        found = Library(reader, "spread").find([token for each in documents for token in each])
    assert [each.document for each in found] == list(map(name_of, documents))


def test_the_longer_of_overlapping_matches_wins():
    prompt = array("I", range(100))
    texts = {name_of([1] * 40): prompt[:40], name_of([2] * 70): prompt[30:]}
    short, long = texts
    anchors = [Anchor(5, short, 5), Anchor(50, long, 20), Anchor(90, short, 0)]
    found = matches_of(prompt, [range(100)], anchors, texts)
    assert found == [Match(0, 30, short, 0), Match(30, 100, long, 0)]
