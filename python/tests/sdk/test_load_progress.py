"""What a load's progress means for its deadline and for the measured rates, in real time."""

import statistics

import pytest
import terrace
from slow_link import SlowLink
from support.waiting import until
from terrace import Status
from terrace.buffers import Held
from terrace.local_node import LocalNode

MIB = 1 << 20
RATE = 8 * MIB  # of the slow link
DEADLINE = 0.5


class Prompt:
    """Stored blocks in runs and a tail, and room for several loads of them."""

    def __init__(
        self, client, block_bytes, *, runs, run_blocks, tail=0, loads=1, node=None, **save
    ):
        layers = [terrace.Layer.opaque(block_bytes // 16)]
        ns = client.namespace("any", terrace.Fingerprint("any", tokens_per_chunk=16, layers=layers))
        ns.open_runs(run_blocks)
        self._client = client
        self._place = node and 2 * node.id.to_bytes(8, "little") + bytes(16)  # home and holder
        self._blocks = runs * run_blocks + tail
        self._memory = bytearray(b"\1") * (loads * self._blocks * block_bytes)
        address, _ = Held().address_of(self._memory, writable=True)
        plane = terrace.Plane(address, block_bytes, block_bytes, loads * self._blocks, 0)
        self._shards = terrace.Shards([terrace.Shard(ns, b"", terrace.Pool([plane]))])
        self._objects = [run_blocks] * runs + [0] * tail
        client.save_named(self._batches(0), deadline=60, in_parts=True, **save).wait().check()

    def _batches(self, number):
        names = terrace.Names.of([b"%d" % each for each in range(len(self._objects))])
        suffix = self._place or b""
        ids = range(number * self._blocks, (number + 1) * self._blocks)
        return [
            terrace.NamedBlocks(self._shards, names, self._objects, ids, suffix, place=self._place)
        ]

    def load(self, number=0, deadline=DEADLINE, **options):
        return self._client.load_named(self._batches(number), deadline=deadline, **options)


@pytest.fixture
def slow():
    """The link, and a prompt that takes a second over it."""
    with (
        SlowLink("--dram-bytes", "64MiB") as link,
        terrace.Client(link.endpoint, device="cpu", load_ring_bytes=MIB) as client,
    ):
        prompt = Prompt(client, 32 << 10, runs=128, run_blocks=2, loads=4)
        link.set_rate(RATE)
        yield link, prompt


@pytest.mark.timed
@pytest.mark.parametrize(
    ("rate_min", "status"),
    [(0, Status.DEADLINE_EXCEEDED), (4 * RATE, Status.DEADLINE_EXCEEDED), (RATE // 2, Status.OK)],
)
def test_a_load_outlasts_its_deadline_only_at_its_least_rate(slow, rate_min, status):
    _, prompt = slow
    assert prompt.load(bytes_per_second_min=rate_min).wait().status is status


@pytest.mark.timed
def test_a_shared_link_is_not_a_late_link(slow):
    _, prompt = slow
    loads = [prompt.load(number, bytes_per_second_min=RATE // 2) for number in range(4)]
    results = [each.wait().check() for each in loads]
    assert max(each.elapsed for each in results) > 6 * DEADLINE


@pytest.mark.timed
def test_a_fast_node_does_not_hide_a_slow_one():
    options = {"device": "cpu", "data_path": "tcp", "load_ring_bytes": MIB}
    with (
        SlowLink("--dram-bytes", "64MiB") as link,
        LocalNode("--dram-bytes", "64MiB") as healthy,
        terrace.Client([link.endpoint, healthy.endpoint], **options) as client,
    ):
        until(lambda: all(node.up for node in client.nodes()), "both nodes are up")
        sizes = {"runs": 64, "run_blocks": 2, "loads": 16}
        slow, fast = (Prompt(client, 32 << 10, node=node, **sizes) for node in client.nodes())
        link.set_rate(RATE / 2)
        loads = [slow.load(number, bytes_per_second_min=2 * RATE) for number in range(16)]
        while not all(each.done for each in loads):
            fast.load(deadline=60).wait().check()
            client.poll()
    assert {each.result.status for each in loads} == {Status.DEADLINE_EXCEEDED}
    assert max(each.result.elapsed for each in loads) < 3 * DEADLINE


@pytest.mark.timed
def test_earlier_progress_does_not_prolong_the_wait_for_a_frozen_node(slow):
    link, prompt = slow
    load = prompt.load(bytes_per_second_min=1)
    with pytest.raises(TimeoutError):
        load.wait(DEADLINE)
    link.node.freeze()
    result = load.wait(3 * DEADLINE)
    assert result.status is Status.DEADLINE_EXCEEDED
    assert result.bytes > 0


def ratio_after_ten_loads(client, block_bytes):
    """Of the estimated to the measured time. The estimate follows the last parts of a load, so
    other jobs on the machine scatter it."""
    prompt = Prompt(client, block_bytes, runs=40, run_blocks=4, tail=2)
    ratios = []
    for _ in range(10):
        result = prompt.load(deadline=60).wait().check()
        (line,) = (each for each in client.rates().splitlines() if b" dram " in each)
        rate, delay = map(float, line.split()[4:6])
        ratios.append((delay + result.bytes / rate) / result.elapsed)
    print("estimated / measured:", *(f"{each:.2f}" for each in ratios))
    return statistics.median(ratios[-5:])


@pytest.mark.timed
@pytest.mark.parametrize("data_path", ["shm", "tcp"])
def test_ten_loads_show_their_rate(data_path):
    with (
        LocalNode("--dram-bytes", "1GiB") as node,
        terrace.Client(node.endpoint, device="cpu", data_path=data_path) as client,
    ):
        assert 0.7 < ratio_after_ten_loads(client, 2 * MIB) < 1.3
        assert (client.statistics()["bytes_from_views"] > 0) == (data_path == "shm")


@pytest.mark.parametrize("data_path", ["shm", "tcp"])
def test_a_load_from_the_shared_tier_measures_only_that_tier(data_path, tmp_path):
    shared = ("--shared-directory", str(tmp_path), "--shared-bytes-max", "1GiB")
    with (
        LocalNode("--dram-bytes", "64MiB", *shared) as node,
        terrace.Client(node.endpoint, device="cpu", data_path=data_path) as client,
    ):
        prompt = Prompt(client, 32 << 10, runs=8, run_blocks=2, durability="shared")
        node.restart()

        def loaded():
            try:
                return prompt.load(deadline=60).wait().check()
            except terrace.Error:
                return None

        first = until(loaded, "the node is back, and has listed the shared tier")
        assert first.tier_bytes["shared"] == first.bytes > 0
        assert b" shared " in client.rates()
        assert b" dram " not in client.rates()
        assert (client.statistics()["bytes_from_views"] > 0) == (data_path == "shm")
        assert prompt.load(deadline=60).wait().tier_bytes["dram"] == first.bytes
