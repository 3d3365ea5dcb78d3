"""The client against a node that works: each way to wait, threads, errors, and memory."""

import asyncio
import ctypes
import os
import select
import signal
import threading
import time

import pytest
import terrace
from terrace import Status

FILES = terrace.Fingerprint(model_id="files")
TOKENS_PER_CHUNK = 16
BLOCKS = 32
OPERATIONS = 10_000


@pytest.fixture
def files(client):
    return client.namespace("files", FILES)


@pytest.fixture
def keys(files):
    """Of an object that the node has."""
    keys = files.raw_keys([b"stored"])
    files.put(keys, [b"some bytes"], names=[b"stored"]).wait().check()
    return keys


def test_round_trip(files, keys):
    into, began = bytearray(10), time.monotonic()
    result = files.fetch(keys, [into]).wait().check()
    assert into == b"some bytes"
    assert result.bytes == 10
    assert result.tier_bytes["dram"] == 10
    assert result.elapsed > 0
    assert began + result.elapsed <= time.monotonic()


def test_lookup_match_list_erase(files, keys):
    missing = files.raw_keys([os.urandom(8)])
    found = files.lookup(keys + missing).wait()
    assert list(found.codes) == [Status.OK, Status.NOT_FOUND]
    assert found.infos[0].tiers == ("dram",)
    assert found.infos[0].bytes == 10
    assert files.match(keys + missing).wait().longest == 1
    assert files.match([keys + missing, missing + keys]).wait().longest == 0
    entries = {entry.name: entry for entry in files.list().wait().check().entries}
    assert entries[b"stored"].key == keys
    assert entries[b"stored"].bytes == 10
    files.erase(keys).wait().check()
    assert list(files.lookup(keys).wait().codes) == [Status.NOT_FOUND]


def test_a_second_put_finds_the_object(files, keys):
    result = files.put(keys, [b"some bytes"]).wait()
    assert result.ok
    assert list(result.codes) == [Status.ALREADY_EXISTS]


@pytest.mark.parametrize("by_object", [False, True])
def test_paged_cache_layer_by_layer(client, by_object):
    layers = [terrace.Layer(2, 8, "f32", joined=True)] * 4
    fingerprint = terrace.Fingerprint("tiny", tokens_per_chunk=TOKENS_PER_CHUNK, layers=layers)
    ns = client.namespace(f"chunks-{by_object}", fingerprint)
    block = 2 * 2 * 8 * 4 * TOKENS_PER_CHUNK
    cache = [bytearray(os.urandom(block * BLOCKS)) for _ in layers]
    expected = [bytes(plane[: block * BLOCKS // 2]) for plane in cache]
    address = [ctypes.addressof(ctypes.c_char.from_buffer(plane)) for plane in cache]
    pool = terrace.Pool(
        [terrace.Plane(at, block, block, BLOCKS, i) for i, at in enumerate(address)]
    )
    keys = ns.prefix_keys(range(TOKENS_PER_CHUNK * BLOCKS // 2))
    ns.put_blocks(keys, pool, range(BLOCKS // 2)).wait().check()
    fetch = ns.fetch_blocks(keys, pool, range(BLOCKS // 2, BLOCKS), by_object=by_object)
    for layer, plane in enumerate(expected):
        fetch.wait_layer(layer, 10)
        assert cache[layer][block * BLOCKS // 2 :] == plane
    assert fetch.wait().ok
    with pytest.raises(terrace.Error, match="block 32 of a cache with 32 blocks"):
        ns.fetch_blocks(keys, pool, range(BLOCKS // 2 + 1, BLOCKS + 1))


async def test_asyncio(files, keys):
    results = await asyncio.gather(*[files.lookup(keys) for _ in range(200)])
    assert all(result.ok for result in results)
    done = files.lookup(keys)
    assert done.wait() is await done


def test_an_operation_outlives_the_event_loop_that_awaited_it(files):
    put = files.put(
        files.raw_keys([os.urandom(8)]), [b"x"], later=True
    )  # ends by its deadline only

    async def wait_briefly():
        await asyncio.wait_for(put, 0.05)

    with pytest.raises(asyncio.TimeoutError):
        asyncio.run(wait_briefly())
    put.source_ready(0, 0, 1)
    assert put.wait(10).ok


def test_a_poll_loop_over_the_descriptor(client, files, keys):
    poller = select.poll()
    poller.register(client, select.POLLIN)
    waiting = {files.lookup(keys).id for _ in range(100)}
    while waiting:
        assert poller.poll(10_000)
        waiting -= {operation.id for operation in client.poll()}
    assert client.poll() == []


def test_threads_share_a_client(files, keys):
    failures = []

    def work():
        into = bytearray(10)
        for _ in range(200):
            if not files.fetch(keys, [into]).wait(10).ok or into != b"some bytes":
                failures.append(into)

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not failures


def test_several_threads_wait_for_one_operation(files):
    put = files.put(files.raw_keys([os.urandom(8)]), [b"x"], later=True)
    results = []
    threads = [threading.Thread(target=lambda: results.append(put.wait(10))) for _ in range(4)]
    for thread in threads:
        thread.start()
    put.source_ready(0, 0, 1)
    for thread in threads:
        thread.join()
    assert results == [put.result] * 4


def test_other_threads_run_while_one_waits(files):
    put = files.put(files.raw_keys([os.urandom(8)]), [b"x"], later=True)
    steps = 0
    ended = threading.Event()

    def count():
        nonlocal steps
        while not ended.is_set():
            steps += 1
            time.sleep(0.001)

    counter = threading.Thread(target=count)
    counter.start()
    with pytest.raises(TimeoutError, match="is not complete after"):
        put.wait(0.5)
    ended.set()
    counter.join()
    put.source_ready(0, 0, 1)
    assert put.wait(10).ok
    assert steps > 50  # of about 450; 2 if wait() kept the interpreter


def test_interrupted_wait_loses_no_result(files):
    """Python handles Ctrl-C when the blocked call returns, here with the result."""
    put = files.put(files.raw_keys([os.urandom(8)]), [b"x"], later=True)

    def interrupt():
        time.sleep(0.05)
        os.kill(os.getpid(), signal.SIGINT)
        put.source_ready(0, 0, 1)

    thread = threading.Thread(target=interrupt)
    thread.start()
    with pytest.raises(KeyboardInterrupt):
        put.wait()
    thread.join()
    assert put.wait(10).ok


def test_cancel(files):
    put = files.put(files.raw_keys([os.urandom(8)]), [b"x"], later=True)
    put.cancel()
    assert put.wait(10).status is Status.CANCELLED


def test_errors_name_the_limit_and_the_cure(client, files, keys):
    for text, call in {
        "1024": lambda: files.raw_keys([b"x" * 1025]),
        "512": lambda: files.lookup(keys * 513),
        "0 bytes": lambda: files.put(keys, [b""]),
        "3 equal sections": lambda: files.put(keys, [b"some bytes"], sections=3),
    }.items():
        with pytest.raises(terrace.Error, match=text) as refused:
            call()
        assert refused.value.status is Status.INVALID_ARGUMENT
    for text, call in {
        "multiple of 32": lambda: files.lookup(b"short"),
        "2 buffers for 1 keys": lambda: files.put(keys, [b"a", b"b"]),
        "names: 2 values; 1 needed": lambda: files.put(keys, [b"a"], names=[b"a", b"b"]),
        "equal length": lambda: files.match([keys, keys * 2]),
        "trailing: 1 values; 2 needed": lambda: files.match([keys, keys], trailing=[1]),
        "memory, nvme, shared": lambda: files.put(keys, [b"a"], durability="disk"),
        "automatic, tcp, shm, rdma": lambda: terrace.Client(data_path="udp"),
        "bf16": lambda: client.namespace(
            "n", terrace.Fingerprint(layers=[terrace.Layer(1, 1, "b")])
        ),
    }.items():
        with pytest.raises(ValueError, match=text):
            call()


def test_another_fingerprint_is_refused_by_field(client, files):
    with pytest.raises(terrace.Error, match="model_id") as refused:
        client.namespace("files", terrace.Fingerprint(model_id="others"))
    assert refused.value.status is Status.FAILED_PRECONDITION


def resident_bytes():
    with open("/proc/self/statm") as statm:
        return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


@pytest.fixture
def small_pages():
    """The kernel may join pages to a huge one at any time, which adds up to 2 MiB."""
    prctl, set_thp_disable = ctypes.CDLL(None).prctl, 41
    prctl(set_thp_disable, 1, 0, 0, 0)
    yield
    prctl(set_thp_disable, 0, 0, 0, 0)


@pytest.mark.usefixtures("small_pages")
def test_memory_stays_flat(files, keys):
    def run(count):
        into = bytearray(10)
        for i in range(count):
            files.fetch(keys, [into]).wait().check()
            files.lookup(files.raw_keys([b"%d" % i])).wait()
            files.put(keys, [b"some bytes"], names=[b"stored"]).wait().check()

    run(OPERATIONS // 10)
    before = resident_bytes()
    run(OPERATIONS // 3)
    grown = resident_bytes() - before
    assert grown < 1 << 20, f"{grown} bytes more after {OPERATIONS} operations"


def test_an_argument_wins_over_both_variables_of_the_token(node, monkeypatch, tmp_path):
    monkeypatch.setenv("TERRACE_TOKEN_FILE", str(tmp_path / "absent"))
    terrace.Client(node.endpoint, token="any", wait_for_node=True).close()
    monkeypatch.setenv("TERRACE_TOKEN", "any")
    (tmp_path / "token").write_text("any")
    terrace.Client(node.endpoint, token_file=str(tmp_path / "token"), wait_for_node=True).close()


def test_variables_as_people_type_them(node, monkeypatch):
    monkeypatch.setenv("TERRACE_ENDPOINTS", f" grpc://{node.endpoint}/, ")
    for word, paths in (("TCP", {"tcp"}), ("auto", {"tcp", "shm"})):
        monkeypatch.setenv("TERRACE_DATA_PATH", word)
        with terrace.Client(wait_for_node=True) as client:
            (found,) = client.nodes()
            assert found.endpoint == node.endpoint
            assert found.data_path in paths
