"""A full cluster of an earlier release is upgraded node by node, while an engine uses it.
`tools/check-long upgrade` builds that release, and names its folder in TERRACE_EARLIER_BUILD."""

import contextlib
import os
import random
import threading
import time
from unittest import mock

import pytest
import terrace
from cluster_rig import BLOCKS, Cluster, Engine
from support.waiting import until

EARLIER = os.environ["TERRACE_EARLIER_BUILD"]
READY_SECONDS = 10  # minReadySeconds of the chart


@pytest.mark.parametrize("controller_first", [True, False])
def test_it_keeps_the_hits_and_the_purges(tmp_path, controller_first):
    earlier = mock.patch.dict(os.environ, TERRACE_LIBRARY=f"{EARLIER}/libterrace.so")
    with earlier:
        cluster = Cluster("--data-directory", str(tmp_path / "controller"))
    with cluster:
        with earlier:
            for i in range(6):
                cluster.add("--data-directory", str(tmp_path / f"n{i}"), "--nvme-bytes", "16MiB")
        engine, purged = Engine(cluster, node_patience=0.04), range(5000, 5060)
        chats = range(2000, 2300)
        engine.turn([*chats, *chats, *range(1500)])
        until(lambda: engine.turn(chats) > 0.95, "the policy keeps what returns")
        engine.turn(purged, retention=terrace.Retention(cache_salt="gone"), durability="nvme")
        before = engine.turn(chats, store=False)
        away = cluster.nodes[-1]  # it learns of the purge only after its upgrade
        away.stop()
        with earlier:
            cluster.terrace("--timeout-ms", "2000", "purge", "--cache-salt", "gone", "--yes")
        away.start()
        engine = Engine(cluster, node_patience=0.04)
        stop, hits, revived, draw = threading.Event(), [], [], random.Random(1)

        def serve():
            while not stop.wait(0.005):
                hits.append(engine.request(draw.choice(chats)) / BLOCKS)
                revived.append(engine.request(draw.choice(purged), store=False))

        load = threading.Thread(target=serve)
        load.start()
        try:
            order = [cluster.controller, *cluster.nodes[:-1]]
            for server in order if controller_first else reversed(order):
                server.stop()
                server.start()
                time.sleep(READY_SECONDS)
                assert cluster.terrace("purge", "--cache-salt", "meanwhile", "--yes")["ok"]
            assert load.is_alive()
        finally:
            stop.set()
            load.join()
        during, after = sum(hits) / len(hits), engine.turn(chats, store=False)
        print(f"hits before {before:.3f}, during {during:.3f} of {len(hits)}, after {after:.3f}")
        assert min(during, after) >= 0.95 * before > 0.8
        assert not any(revived)
        assert engine.turn(purged, store=False) == 0
        until(lambda: cluster.terrace("cluster", "status")["ok"], "all is well")


@pytest.mark.parametrize("controller_is_earlier", [True, False])
def test_nodes_of_both_releases_share_a_quota(controller_is_earlier):
    def await_halves():
        def used():
            return [node["used_bytes"] for node in cluster.terrace("cluster", "status")["nodes"]]

        def fit():
            return all(quota * 0.4 < each <= quota / 2 for each in used())

        until(fit, "each node has half of the quota", details=used)

    earlier = mock.patch.dict(os.environ, TERRACE_LIBRARY=f"{EARLIER}/libterrace.so")
    with earlier if controller_is_earlier else contextlib.nullcontext():
        cluster = Cluster()
    with cluster:
        with earlier:
            cluster.add(dram="16MiB")
        cluster.add(dram="16MiB")
        Engine(cluster).turn(range(160))
        for quota in (8 << 20, 4 << 20):
            limits = ("--bytes-max", str(quota))
            assert cluster.terrace("cluster", "tenant", "set", "default", *limits)["ok"]
            await_halves()
        listed = cluster.terrace("cluster", "tenant", "ls")
        assert listed["uncounted_nodes"] == (2 if controller_is_earlier else 1)
        with earlier:
            assert cluster.terrace("cluster", "tenant", "ls")["tenants"][0]["bytes_max"] == quota


def test_nodes_of_both_releases_share_a_medium(tmp_path):
    options = "--shared-directory", str(tmp_path), "--shared-bytes-max", "1GiB"
    options += "--shared-list-period-ms", "200"
    earlier = mock.patch.dict(os.environ, TERRACE_LIBRARY=f"{EARLIER}/libterrace.so")
    with Cluster() as old_cluster, Cluster() as new_cluster:
        with earlier:
            old_cluster.add(*options)
        new_cluster.add(*options)
        old, new = Engine(old_cluster), Engine(new_cluster)
        kept, purged, erased, of_new = (range(first, first + 5) for first in (0, 10, 20, 30))
        old.turn([*kept, *erased], durability="shared")
        old.turn(purged, durability="shared", retention=terrace.Retention(session="gone"))
        new.turn(of_new, durability="shared")
        all_old = [*kept, *purged, *erased]
        until(lambda: new.turn(all_old, store=False) == 1, "the new node reads the earlier copies")
        assert new_cluster.terrace("purge", "--session", "gone", "--yes")["ok"]
        for chat in erased:
            new.worker.erase(new.keys(chat)).wait().check()
        for cluster in old_cluster, new_cluster:
            with earlier if cluster is old_cluster else contextlib.nullcontext():
                cluster.nodes[0].restart()
            engine = Engine(cluster)
            until(lambda own=engine: own.turn(kept, store=False) == 1, "the others remain")
            assert engine.turn([*purged, *erased], store=False) == 0
        assert engine.turn(of_new, store=False) == 1
