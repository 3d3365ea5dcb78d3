"""An engine goes on without its cache: the node dies, freezes or was never there, the client
closes, or its process forks. Every operation ends, soon and with a reason."""

import os
import subprocess
import sys

import pytest
import terrace
from support.ports import closed_address
from support.waiting import until
from terrace import Status

FILES = terrace.Fingerprint(model_id="files")
# Seconds. An operation that ends during a test has not waited for this deadline.
NEVER = 3600


@pytest.fixture
def client(own_node):
    with terrace.Client(own_node.endpoint, deadline=NEVER) as client:
        yield client


@pytest.fixture
def files(client):
    return client.namespace("files", FILES)


def status_of(submit):
    """Of an operation, or of the refusal to start it."""
    try:
        return submit().wait(10).status
    except terrace.Error as error:
        return error.status


def until_status(expected, submit):
    seen = []

    def has_status():
        seen.append(status_of(submit))
        return seen[-1] is expected

    until(has_status, expected.name, 15, pause=0.02, details=lambda: f"still {seen[-1].name}")


def test_a_killed_node_misses_until_it_is_back(own_node, client, files):
    keys = files.raw_keys([b"a"])
    files.put(keys, [b"content"]).wait().check()
    own_node.kill()
    for _ in range(20):
        assert status_of(lambda: files.lookup(keys)) is Status.UNAVAILABLE
    assert [node.up for node in client.nodes()] == [False]
    own_node.start()
    until_status(Status.OK, lambda: files.lookup(keys))
    files.put(keys, [b"content"]).wait().check()


def test_a_frozen_node_costs_no_more_than_the_deadline(own_node, files):
    keys, into = files.raw_keys([b"a"]), bytearray(7)
    files.put(keys, [b"content"]).wait().check()
    own_node.freeze()
    fetched = files.fetch(keys, [into], deadline=0.3).wait(10)
    assert fetched.status is Status.DEADLINE_EXCEEDED
    assert into == bytes(7)
    own_node.thaw()
    until_status(Status.OK, lambda: files.fetch(keys, [into]))
    assert into == b"content"


def test_a_node_that_was_never_there():
    with closed_address() as endpoint:
        with terrace.Client(endpoint, open_timeout=0.5, deadline=NEVER) as client:
            files = client.namespace("files", FILES)
            keys = files.raw_keys([b"a"])
            assert status_of(lambda: files.lookup(keys)) is Status.UNAVAILABLE
        with pytest.raises(terrace.Error, match=endpoint) as refused:
            terrace.Client(endpoint, open_timeout=0.5, wait_for_node=True)
        assert refused.value.status is Status.UNAVAILABLE


def test_close_ends_operations_in_flight(client, files):
    source = bytearray(1000)
    puts = [files.put(files.raw_keys([b"%d" % i]), [source], later=True) for i in range(10)]
    client.close()
    assert {put.wait().status for put in puts} == {Status.CANCELLED}
    source.extend(b"free")
    with pytest.raises(terrace.Error, match="closed") as refused:
        files.lookup(files.raw_keys([b"a"]))
    assert refused.value.status is Status.FAILED_PRECONDITION
    client.close()


def test_a_forked_process_is_refused(client, files):
    keys = files.raw_keys([b"a"])
    calls = [lambda: files.lookup(keys), client.poll, client.nodes, client.statistics]
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        refused = 0
        for call in calls:
            try:
                call()
            except terrace.Error as error:
                refused += error.status is Status.FAILED_PRECONDITION and "fork" in str(error)
        client.close()
        os.write(writer, bytes([refused]))
        os._exit(0)
    os.waitpid(child, 0)
    assert os.read(reader, 1) == bytes([len(calls)])
    os.close(reader)
    os.close(writer)
    assert files.lookup(keys).wait().ok  # the parent's still works


OPENS_AFTER_A_FORK = """
import os, re, subprocess, sys, time, terrace
endpoint, state = sys.argv[1:]
if state != "none":
    parents = terrace.Client(endpoint)
if state == "closed":
    parents.close()
    threads = f"cat /proc/{os.getpid()}/task/*/comm"  # those of gRPC end in the background
    while not re.fullmatch(r".*(\\s(terrace|iou)-.*)*", subprocess.getoutput(threads)):
        time.sleep(0.01)
if os.fork() == 0:
    try:
        files = terrace.Client(endpoint).namespace("files", terrace.Fingerprint(model_id="files"))
        print(files.lookup(files.raw_keys([b"a"])).wait().status.name, flush=True)
    except terrace.Error as error:
        print(error, flush=True)
    os._exit(0)
os.wait()
"""


@pytest.mark.parametrize(
    ("parents_client", "answer"),
    [("none", "OK"), ("closed", "OK"), ("open", "FAILED_PRECONDITION: this process was forked")],
)
def test_a_forked_process_opens_a_client_or_learns_why_not(node, parents_client, answer):
    command = [sys.executable, "-c", OPENS_AFTER_A_FORK, node.endpoint, parents_client]
    beside_package = os.path.dirname(terrace.__path__[0])
    output = subprocess.check_output(command, cwd=beside_package, text=True, timeout=60)
    assert output.startswith(answer)
