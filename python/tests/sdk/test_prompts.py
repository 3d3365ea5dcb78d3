"""Prompts on several real nodes: one lookup for each, and its place in other clients."""

import pickle

import pytest
import terrace
from several_nodes import each_key, holders, homes, options_for, running
from support.waiting import until
from terrace import Part, Status, _library
from terrace.engines.core.engine_store import Contents, EngineStore
from terrace.engines.core.options import read_options
from terrace.engines.core.prompts import Prompt

FINGERPRINT = terrace.Fingerprint(model_id="prompts", tokens_per_chunk=16)
PROMPTS = 20  # all are on one of three nodes once in 10**9 runs


@pytest.fixture(scope="module")
def nodes():
    with running(3) as nodes:
        yield nodes


@pytest.fixture
def opened(nodes, request):
    """A namespace in each of two clients."""
    with (
        terrace.Client(**options_for(nodes)) as first,
        terrace.Client(**options_for(nodes)) as second,
    ):
        yield [each.namespace(request.node.name, FINGERPRINT) for each in (first, second)]


def names(prompt, rank=0, blocks=range(4)):
    return [f"{prompt} {rank} {block}".encode() for block in blocks]


def put(namespace, names, **options):
    namespace.put(namespace.raw_keys(names), names, **options).wait().check()


def test_a_place_keeps_the_ranks_together_in_another_client(nodes, opened):
    scheduler, worker = opened

    def look_up(prompt):
        parts = [Part(scheduler, scheduler.raw_keys(names(prompt, rank))) for rank in range(2)]
        tags = terrace.Retention(type="history", turn=2, session="chat")
        return scheduler.client.lookup_prompt(parts, prompt_tokens=70, tags=tags).wait().check()

    for prompt in range(PROMPTS):
        found = look_up(prompt)
        assert list(found.codes) == [Status.NOT_FOUND] * 8
        place = pickle.loads(pickle.dumps(found.place))
        put(worker, names(prompt, 0), place=place)
        put(worker, names(prompt, 1, range(3)), place=place)
    stored = [names(prompt, 0) + names(prompt, 1, range(3)) for prompt in range(PROMPTS)]
    homes(holders(nodes, worker, stored))

    found = look_up(0)
    assert list(found.codes) == [Status.OK] * 7 + [Status.NOT_FOUND]
    assert [info.bytes for info in found.first(4).infos] == [5] * 4
    into = [bytearray(5) for _ in range(4)]
    worker.fetch(worker.raw_keys(names(0)), into, place=found.place).wait().check()
    assert into == names(0)


def test_ranks_with_the_same_seed_choose_the_same_node(nodes, opened):
    for prompt in range(PROMPTS):
        for rank, namespace in enumerate(opened):
            part = Part(namespace, namespace.raw_keys(names(prompt, rank)))
            namespace.client.lookup_prompt([part], seed=(1 << 63) + prompt).wait().check()
            put(namespace, names(prompt, rank))
    homes(holders(nodes, opened[0], [names(each, 0) + names(each, 1) for each in range(PROMPTS)]))


def test_blocks_follow_their_parent(nodes, opened):
    namespace = opened[0]
    for prompt in range(PROMPTS):
        put(namespace, names(prompt))
        parent = namespace.raw_keys(names(prompt)[-1:])
        put(namespace, names(prompt, blocks=range(4, 8)), parent=parent)
    stored = [names(prompt, blocks=range(8)) for prompt in range(PROMPTS)]
    where = homes(holders(nodes, namespace, stored))

    members = namespace.client.nodes()
    assert [(each.endpoint, each.state) for each in members] == [(n.endpoint, "up") for n in nodes]
    keys = namespace.raw_keys(stored[0])
    for index, member in enumerate(members):
        here = index == where[0]
        found = namespace.lookup(keys, node=member.id).wait().check()
        assert list(found.codes) == [Status.OK if here else Status.NOT_FOUND] * 8
        listed = {entry.key for entry in namespace.list(node=member.id).wait().check().entries}
        assert (set(each_key(keys)) <= listed) == here


@pytest.mark.parametrize("buffer_bytes", [0, 1 << 20])
def test_the_home_of_a_prompt_gets_its_stored_prefix(nodes, buffer_bytes):
    with terrace.Client(**options_for(nodes), copy_buffer_bytes=buffer_bytes) as client:
        namespace = client.namespace(f"copies-{buffer_bytes}", FINGERPRINT)
        put(namespace, names("system"))
        for prompt in range(PROMPTS + 10):
            keys = namespace.raw_keys(names("system") + names(prompt))
            client.lookup_prompt([Part(namespace, keys)]).wait().check()
        if buffer_bytes:
            until(lambda: client.statistics()["bytes_copied"] > 0, "copied")
        assert (len(holders(nodes, namespace, [names("system")])[0]) > 1) == bool(buffer_bytes)


def test_an_engine_finds_a_prompt_beyond_the_limits_of_a_lookup(nodes, monkeypatch):
    """With small limits. A part that is longer than a lookup loses its end."""
    store = EngineStore(Contents("test", "model", {}, 16), read_options(options_for(nodes)))
    mixed = [name for block in range(6) for rank in range(5) for name in names(0, rank, [block])]
    ranks = [name.split()[1] for name in mixed]
    assert all(store.store(mixed[:-1], [*map(memoryview, mixed[:-1])], [None] * 29).wait())
    for keys_max, parts_max, found in ((13, 1024, 29), (100, 2, 29), (4, 1024, 20)):
        monkeypatch.setattr(_library, "PROMPT_KEYS_MAX", keys_max)
        monkeypatch.setattr(_library, "PROMPT_PARTS_MAX", parts_max)
        assert store.find(mixed, Prompt(ranks)).wait() == [True] * found + [False] * (30 - found)
    store.close()


def test_wrong_arguments_are_refused(opened):
    namespace = opened[0]
    client, key = namespace.client, namespace.raw_keys([b"key"])
    for parts, message in (
        ([Part(namespace, key)] * (_library.PROMPT_PARTS_MAX + 1), "1025 parts; at most 1024"),
        ([Part(namespace, key * (_library.PROMPT_KEYS_MAX + 1))], "1048576"),
    ):
        with pytest.raises(terrace.Error, match=message):
            client.lookup_prompt(parts)
    for call, message in (
        (lambda: client.lookup_prompt([Part(namespace, key)], seed=-1), "seed is -1"),
        (lambda: client.lookup_prompt([Part(namespace, key[1:])]), "keys of 31 bytes"),
        (lambda: namespace.put(key, [b"x"], place=b"here"), "Result.place"),
        (lambda: namespace.put(key, [b"x"], parent=key * 2), "parent has 2 keys"),
        (lambda: terrace.Client(node_patience=40), "0.001 to 10 seconds"),
        (lambda: terrace.Client(copy_buffer_bytes=-1), "copy_buffer_bytes is -1"),
    ):
        with pytest.raises(ValueError, match=message):
            call()
