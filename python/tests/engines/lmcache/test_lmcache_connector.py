"""The LMCache connector as LMCache's adapter calls it, without LMCache."""

import os
import select
import time

import pytest
from deadlines import PATIENT, SHORT, never_blocks, waits_at_most
from full_node import full
from refusing_nodes import (
    FAILURES,
    names_limit_and_cure,
    namespaces_fail,
    node_with_room,
    node_with_token,
)
from several_nodes import holders, homes, options_for, running
from support.waiting import until
from terrace.engines.lmcache import TerraceConnector
from terrace.local_node import LocalNode


class Driver:
    """Submits, and waits for the completions as LMCache's thread does."""

    def __init__(self, endpoint, **options):
        self.connector = TerraceConnector(**{"endpoints": endpoint, **PATIENT, **options})
        self.poller = select.poll()
        self.poller.register(self.connector.event_fd(), select.POLLIN)

    def collect(self, ids):
        done, end = {}, time.monotonic() + 20
        while len(done) < len(ids) and time.monotonic() < end:
            if self.poller.poll(500):
                for id_, ok, error, good in self.connector.drain_completions():
                    assert id_ not in done
                    done[id_] = ok, good, error
        assert sorted(done) == sorted(ids)
        return [done[id_] for id_ in ids]

    def set(self, keys, data):
        return self.collect([self.connector.submit_batch_set(keys, [*map(memoryview, data)])])[0]

    def get(self, keys, into):
        return self.collect([self.connector.submit_batch_get(keys, [*map(memoryview, into)])])[0]

    def exists(self, keys):
        return self.collect([self.connector.submit_batch_exists(keys)])[0]

    def delete(self, keys):
        return self.collect([self.connector.submit_batch_delete(keys)])[0]


@pytest.fixture
def driver(own_node):
    driver = Driver(own_node.endpoint)
    yield driver
    driver.connector.close()


def test_stores_finds_loads_and_deletes(driver):
    keys = [f"model@01000100@0@{i:064x}" for i in range(3)]
    data = [os.urandom(100_000 + i) for i in range(2)]
    assert driver.exists(keys)[:2] == (True, [False] * 3)
    assert driver.set(keys[:2], data)[:2] == (True, [True] * 2)
    assert driver.set(keys[:2], data)[0], "a key that is stored already is no error"
    assert driver.exists(keys)[:2] == (True, [True, True, False])
    into = [bytearray(len(data[0])), bytearray(len(data[1])), bytearray(b"untouched")]
    assert driver.get(keys, into)[:2] == (True, [True, True, False])
    assert [bytes(one) for one in into] == [*data, b"untouched"]
    assert driver.delete(keys)[:2] == (True, [True, True, False])
    assert driver.exists(keys)[1] == [False] * 3


def test_an_object_of_another_length_is_a_miss(driver):
    driver.set(["key"], [bytes(1000)])
    for length in (999, 1001):
        assert driver.get(["key"], [bytearray(length)])[:2] == (True, [False])


def test_more_keys_than_a_request_takes(driver):
    keys = [f"key {i}" for i in range(1200)]
    assert driver.set(keys, [key.encode() for key in keys])[0]
    into = [bytearray(len(key)) for key in keys]
    assert driver.get(keys, into)[1] == [True] * 1200
    assert [one.decode() for one in into] == keys
    assert driver.exists([*keys, "absent"])[1] == [True] * 1200 + [False]


def test_each_submission_has_one_completion(driver):
    submit = driver.connector
    ids = []
    for i in range(100):
        keys, memory = [f"key {i}"], [memoryview(bytearray(1000))]
        ids += [submit.submit_batch_set(keys, memory), submit.submit_batch_exists(keys)]
        ids += [submit.submit_batch_get(keys, memory), submit.submit_batch_exists([])]
    driver.collect(ids)
    assert driver.connector.drain_completions() == []


def test_a_store_is_ok_only_if_all_keys_are_stored():
    with LocalNode("--dram-bytes", "64MiB") as node:
        driver = Driver(node.endpoint)
        ok, good, error = driver.set(["small", "huge"], [b"fits", bytes(200 << 20)])
        assert (ok, good) == (False, [True, False])
        assert error
        assert driver.exists(["small", "huge"])[1] == [True, False]
        driver.connector.close()


def test_a_node_that_is_full():
    data = bytes(100_000)
    with LocalNode("--dram-bytes", "64MiB") as node:
        driver = Driver(node.endpoint)
        with full(node):
            ok, good, error = driver.set(["key"], [data])
            assert (ok, good) == (False, [False])
            assert "no room" in error
            assert driver.exists(["key"])[:2] == (True, [False])
        wait_until_stored(driver, "key", data)
        driver.connector.close()


def check_misses(driver):
    """Quick misses and no exception, whatever the node does."""
    into = bytearray(b"untouched")
    for act, seconds in (
        (lambda: driver.exists(["key"]), 0.1),
        (lambda: driver.get(["key"], [into]), 2 * 0.3),  # the length and the bytes, side by side
        (lambda: driver.set(["other"], [b"data"]), 0.3),
    ):
        with waits_at_most(seconds), never_blocks():
            _, good, error = act()
        assert good == [False]
        assert error
    assert into == b"untouched"


def wait_for_hit(driver, key):
    until(lambda: driver.exists([key])[1] == [True], "a hit", 10)


def wait_until_stored(driver, key, data=b"data"):
    until(lambda: driver.set([key], [data])[0], "the chunk is stored", 10)


def test_a_node_that_freezes_dies_and_comes_back(own_node):
    driver = Driver(own_node.endpoint, **SHORT)
    wait_until_stored(driver, "key")
    for _ in range(2):
        own_node.freeze()
        check_misses(driver)
        check_misses(driver)
        own_node.thaw()
        wait_for_hit(driver, "key")
    own_node.kill()
    check_misses(driver)
    check_misses(driver)
    own_node.start()
    wait_until_stored(driver, "key")
    wait_for_hit(driver, "key")
    driver.connector.close()


def keys_of(conversation, chunks, ranks):
    return [
        f"model@02{rank:02x}0100@0@{conversation:032x}{chunk:032x}"
        for chunk in chunks
        for rank in ranks
    ]


@pytest.mark.parametrize("servers", [[[0, 1]], [[0], [1]]], ids=["one server", "two servers"])
def test_a_conversation_stays_on_one_node(servers):
    """LMCache looks up whole prompts, and stores the new chunks of all requests rank by rank. The
    last five conversations are stored without a lookup."""
    looked_up, others = range(20), range(20, 25)
    with running(3) as nodes:
        drivers = [(Driver("", **options_for(nodes)), ranks) for ranks in servers]
        for new in (range(2), range(2, 4)):
            for driver, ranks in drivers:
                for each in looked_up:
                    found = driver.exists(keys_of(each, range(new.stop), ranks))[1]
                    assert found == [i < new.start for i in range(new.stop) for _ in ranks]
                for rank in ranks:
                    keys = [key for each in looked_up for key in keys_of(each, new, [rank])]
                    assert driver.set(keys, [b"KV"] * len(keys))[0]
        for each in others:
            for driver, ranks in drivers:
                for rank in ranks:
                    with never_blocks():
                        assert driver.set(keys_of(each, range(4), [rank]), [b"KV"] * 4)[0]
        driver = drivers[0][0]
        whole = [keys_of(each, range(4), [0, 1]) for each in (*looked_up, *others)]
        names = [[key.encode() for key in keys] for keys in whole]
        where = homes(holders(nodes, driver.connector._store.namespace, names))
        nodes[where[0]].kill()
        for keys, home in zip(whole, where, strict=True):
            assert driver.exists(keys)[1] == [home != where[0]] * 8
        for driver, _ in drivers:
            driver.connector.close()


@pytest.mark.timed
def test_a_node_that_comes_later(own_node):
    own_node.kill()
    begin = time.monotonic()
    driver = Driver(own_node.endpoint, **SHORT)
    assert time.monotonic() - begin < 5
    check_misses(driver)
    own_node.start()
    wait_until_stored(driver, "key")
    wait_for_hit(driver, "key")
    driver.connector.close()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"endpoint": "127.0.0.1:1"}, 'no option "endpoint", only endpoints, '),
        ({"find_deadline": "1"}, "find_deadline is '1'; it must be a number of seconds"),
        ({"load_deadline": 0}, "load_deadline is 0"),
        ({"load_deadline": float("nan")}, "load_deadline is nan"),
        ({"namespace": 7}, "namespace is 7; it must be a text"),
        ({"node_patience": 40}, "node_patience is 40; it must be a number of seconds from 0.001"),
        ({"follow_cluster": "no"}, "follow_cluster is 'no'; it must be true or false"),
        ({"copy_buffer_bytes": 4096}, "copy_buffer_bytes is 4096; it must be a whole number"),
        ({"copy_buffer_bytes": "1GiB"}, "copy_buffer_bytes is '1GiB'; it must be a whole number"),
    ],
)
def test_a_wrong_option_is_refused(options, message):
    with pytest.raises(ValueError, match=message):
        TerraceConnector(**options)


def test_memory_that_cannot_be_used_is_a_miss(driver):
    scattered = memoryview(bytearray(100))[::2]
    ok, good, error = driver.collect([driver.connector.submit_batch_get(["key"], [scattered])])[0]
    assert (ok, good) == (True, [False])
    assert error


def test_close_completes_nothing_and_can_be_repeated(driver):
    driver.connector.submit_batch_exists(["key"])
    driver.connector.close()
    driver.connector.close()
    assert driver.connector.drain_completions() == []


def test_the_start_says_what_lmcaches_keys_do_not_cover(node, caplog):
    TerraceConnector(endpoints=node.endpoint).close()
    assert "not its weights, LoRA adapters" in caplog.text


def check_without_cache(node):
    driver = Driver(node.endpoint)
    assert driver.set(["key"], [b"value"])[:2] == (False, [False])
    for ended in (
        driver.exists(["key"]),
        driver.get(["key"], [bytearray(5)]),
        driver.delete(["key"]),
    ):
        assert ended[:2] == (True, [False])
    driver.connector.close()


def test_a_full_table_of_namespaces_leaves_a_connector_that_misses(caplog):
    with node_with_room(0) as node:
        check_without_cache(node)
    assert names_limit_and_cure(caplog.messages, "Terrace caches nothing", '"lmcache-all-models')


@pytest.mark.parametrize("error", FAILURES)
def test_no_failure_of_a_namespace_stops_the_start(node, error, caplog):
    with namespaces_fail(error):
        check_without_cache(node)
    assert "Terrace caches nothing" in caplog.text


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "token"),
        ({"token": "wrong"}, "token"),
        ({"token": "right", "tenant": "another"}, "tenant"),
        ({"token_file": "no-such-file"}, "no-such-file"),
        ({"tls_ca_file": "no-such-file"}, "no-such-file"),
        ({"data_path": "pigeon"}, "data_path"),
        ({"transport_options": "speed=1"}, "speed"),
        ({"endpoints": "127.0.0.1:port"}, "port"),
        ({"chunk_tokens": "256"}, "chunk_tokens"),
    ],
)
def test_a_refused_token_or_option_stops_the_start(tmp_path, options, message):
    with node_with_token(tmp_path) as node, pytest.raises(ValueError, match=message):
        Driver(node.endpoint, **options)
