"""Nodes count the miss of an engine's prompt by its reason. The oracle is what the test removed."""

import pytest
import terrace
from cluster_rig import Cluster
from coded_pool import CodedPool, computed
from named_groups import Group, batch_of, look_up, names_of
from support.metrics import scrape
from support.waiting import until

RUN, SHARDS = 4, 8


@pytest.fixture(scope="module", params=[1, 3])
def cluster(request):
    with Cluster() as started:
        for _ in range(request.param):
            started.add(dram="32MiB")
        yield started


@pytest.fixture(scope="module")
def client(cluster):
    with cluster.client(device="cpu") as opened:
        yield opened


def counted(cluster):
    pages = [scrape(node.metrics_port) for node in cluster.nodes]
    counts = {"asked": sum(page.total("terrace_server_requested_objects_total") for page in pages)}
    for page in pages:
        for each in page.series("terrace_storage_key_misses_total"):
            counts[each.labels["reason"]] = counts.get(each.labels["reason"], 0) + each.value
    return counts


def ask(cluster, client, parts):
    """Returns the misses that the nodes count for one lookup, and the prompt's place."""
    before = counted(cluster)
    _, place = look_up(client, parts)
    until(lambda: counted(cluster)["asked"] > before["asked"], "a node has the client's report")
    gained = {name: count - before[name] for name, count in counted(cluster).items()}
    return {name: count for name, count in gained.items() if count and name != "asked"}, place


def stored(cluster, client, name, blocks):
    lead = Group(client, name, shards=SHARDS, run=RUN)
    misses, place = ask(cluster, client, [lead.part(blocks)])
    assert misses == {"unknown": 1}
    lead.store(range(blocks), place)
    return lead, place


def erase(namespace, name, is_run=False):
    holder = namespace.runs if is_run else namespace
    holder.erase(namespace.raw_keys([name])).wait().check()


def test_a_hit_is_no_miss_and_a_new_turn_is_one(cluster, client):
    lead, _ = stored(cluster, client, "turns", 14)
    assert ask(cluster, client, [lead.part(14)])[0] == {}
    assert ask(cluster, client, [lead.part(30)])[0] == {"unknown": 1}


@pytest.mark.parametrize("shard", [0, SHARDS - 1])
@pytest.mark.parametrize("asked", [14, 30], ids=["same-prompt", "next-turn"])
@pytest.mark.parametrize("block", [3, 7, 11, 12, 13])
def test_the_object_that_ends_the_hit_gives_the_reason(cluster, client, block, asked, shard):
    lead, _ = stored(cluster, client, f"erased-{block}-{asked}-{shard}", 14)
    erase(lead.namespace, b"block %d/%d" % (block, shard), is_run=block < 14 // RUN * RUN)
    assert ask(cluster, client, [lead.part(asked)])[0] == {"erased": 1}


def test_a_lost_checkpoint_gives_the_reason(cluster, client):
    lead, place = stored(cluster, client, "hybrid", 14)
    window = Group(client, "hybrid-window", shards=SHARDS)
    window.store(range(11, 14), place)

    def turn(blocks):
        parts = [lead.part(blocks), window.part(blocks, trailing=3, checkpoint_blocks=3)]
        return ask(cluster, client, parts)[0]

    assert (turn(14), turn(30)) == ({}, {"unknown": 1})
    erase(window.namespace, b"block 12/5")
    assert (turn(14), turn(30)) == ({"erased": 1}, {"erased": 1})


def test_a_lost_cold_part_gives_the_reason(cluster, client):
    coded = CodedPool(client, "coded", 8)
    runs = coded.namespace.open_runs(RUN)
    coded.bits[:] = computed(0, 8)
    shards = terrace.Shards([terrace.Shard(coded.namespace, b"", coded.pool)])
    parts = [terrace.NamedPart(shards, names_of(range(8)))]
    _, place = ask(cluster, client, parts)
    client.save_named([batch_of(shards, range(8), RUN, place)]).wait().check()
    runs.erase(terrace.cold_keys(coded.namespace.raw_keys([b"block 7"]))).wait().check()
    assert ask(cluster, client, parts)[0] == {"erased": 1}


def test_a_full_node_counts_its_evictions():
    with Cluster() as cluster:
        cluster.add(dram="32MiB")
        client = cluster.client(device="cpu")
        lead, _ = stored(cluster, client, "evicted", 14)
        files = client.namespace("files", terrace.Fingerprint("files"))
        for number in range(128):
            files.put(files.raw_keys([b"%d" % number]), [bytes(1 << 20)]).wait().check()
        assert ask(cluster, client, [lead.part(30)])[0] == {"evicted": 1}
