"""A quota is the tenant's sum over real nodes, and one tenant's limits move no other's prompts."""

import time

import pytest
from cluster_rig import BLOCKS, Cluster, Engine
from support.waiting import until

pytestmark = pytest.mark.thorough

CHAT_BYTES = BLOCKS * 16384  # with the headers
CHATS_IN_QUOTA = 32
QUOTA = CHATS_IN_QUOTA * CHAT_BYTES
GRANT_SECONDS = 3  # for which a grant holds, and for which a new controller makes none
HEARTBEAT_SECONDS = 1.1


@pytest.fixture
def cluster():
    with Cluster() as started:
        yield started


def add_hosts(cluster, *options):
    """The engines run on the host of n0."""
    for i in range(4):
        cluster.add(*options, "--slab-bytes", "2MiB", dram="32MiB", own_host=i == 0)


def await_grants(cluster):
    until(lambda: listing(cluster).get("uncounted_nodes") == 0, "all nodes report")
    time.sleep(GRANT_SECONDS + 2 * HEARTBEAT_SECONDS)


def limit(cluster, *limits):
    assert cluster.terrace("cluster", "tenant", "set", "acme", *limits)["ok"]
    await_grants(cluster)


def listing(cluster):
    return cluster.terrace("cluster", "tenant", "ls")


def used(cluster):
    return next(row for row in listing(cluster)["tenants"] if row["tenant"] == "acme")["used_bytes"]


def await_use(cluster, quota):
    """Each node may evict one conversation too many."""
    lowest = quota - len(cluster.nodes) * CHAT_BYTES
    until(lambda: lowest <= used(cluster) <= quota, "the sum fits", details=lambda: used(cluster))
    time.sleep(3 * HEARTBEAT_SECONDS)
    assert lowest <= used(cluster) <= quota


def test_one_host_gets_the_whole_quota_and_keeps_it_through_restarts(cluster, tmp_path):
    durable = ("--data-directory", str(tmp_path), "--nvme-bytes", "16MiB")
    own = cluster.add(*durable, own_host=True)
    for _ in range(3):
        cluster.add()
    engine, chats = Engine(cluster, tenant="acme"), range(CHATS_IN_QUOTA)
    limit(cluster, "--bytes-max", str(QUOTA))
    engine.turn(chats, durability="nvme")
    assert engine.turn(chats, store=False) == 1
    assert {engine.home_of(chat) for chat in chats} == {"n0"}
    until(lambda: used(cluster) == QUOTA, "the list shows it", details=lambda: listing(cluster))

    cluster.controller.kill()
    own.restart()
    time.sleep(GRANT_SECONDS)
    engine = Engine(cluster, tenant="acme")
    assert engine.turn(chats, store=False) == 1
    later = range(100, 100 + 2 * CHATS_IN_QUOTA)
    engine.turn(later)
    held = engine.turn(later, store=False)
    assert 0.4 < held <= 0.5

    cluster.controller.start()  # it has lost its data
    await_grants(cluster)
    assert engine.turn(later, store=False) == held


def test_the_sum_follows_writes_on_all_nodes_a_lower_quota_and_a_drain(cluster):
    for _ in range(4):
        cluster.add(dram="16MiB")
    engine = Engine(cluster, tenant="acme")
    limit(cluster, "--bytes-max", str(2 * QUOTA))
    chats = range(8 * CHATS_IN_QUOTA)
    engine.turn(chats)
    await_use(cluster, 2 * QUOTA)
    limit(cluster, "--bytes-max", str(QUOTA))
    await_use(cluster, QUOTA)
    hits = engine.turn(chats, store=False)
    assert hits * len(chats) * CHAT_BYTES == used(cluster)
    assert cluster.terrace("cluster", "drain", "n1")["ok"]
    time.sleep(3 * HEARTBEAT_SECONDS)
    assert engine.turn(chats, store=False) == hits
    await_use(cluster, QUOTA)
    # If the lookups had copied the drained prompts again, the nodes would have evicted others now.
    assert engine.turn(chats, store=False) == hits


def test_the_quota_follows_a_tenant_to_a_new_host(cluster):
    cluster.add()
    first = Engine(cluster, tenant="acme")
    limit(cluster, "--bytes-max", str(QUOTA))
    first.turn(range(CHATS_IN_QUOTA))
    cluster.add(own_host=True)
    engine, chats = Engine(cluster, tenant="acme"), iter(range(100, 10_000))

    def moved():
        engine.request(next(chats))
        old, new = (node["used_bytes"] for node in cluster.terrace("cluster", "status")["nodes"])
        return new > QUOTA / 2 > old

    until(moved, "the new host has most of the quota", pause=0.2)
    await_use(cluster, QUOTA)


@pytest.mark.parametrize(
    ("node_options", "limits"),
    [
        ((), ("--bytes-max", str(QUOTA))),
        ((), ("--max-age", "2s")),
        (("--namespace-bytes-max", str(QUOTA)), ()),
        (("--tenant-bytes-max", str(QUOTA)), ()),
    ],
    ids=["cluster", "age", "namespace", "node"],
)
def test_the_limit_of_a_tenant_moves_no_prompts_of_another(cluster, node_options, limits):
    add_hosts(cluster, *node_options)
    acme, other = Engine(cluster, tenant="acme"), Engine(cluster)
    if limits:
        limit(cluster, *limits)
    many = range(2 * CHATS_IN_QUOTA)
    acme.turn(many)
    until(lambda: acme.turn(many, store=False) < 1, "it has lost objects")
    if node_options:
        assert {acme.home_of(chat) for chat in many} > {"n0", None}, "other nodes have room for it"
    chats = range(20)
    other.turn(chats)
    assert {other.home_of(chat) for chat in chats} == {"n0"}
