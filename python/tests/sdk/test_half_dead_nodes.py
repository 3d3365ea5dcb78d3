"""One node of a full cluster is half dead. It may cost twice its share of the hits that do not need
its faulty part, and `cluster status` names the cause. A relay makes a link slow, and a preloaded
library makes a drive slow or full."""

import errno
import itertools
import os
import pathlib
import re
import subprocess
import time
from unittest import mock

import pytest
import slow_link
import terrace
from cluster_rig import BLOCKS, Cluster, Engine
from support.waiting import until
from terrace.local_node import LocalNode

NODES = 6
KEPT_MIN = 1 - 2 / NODES
FILL_BYTES = 60 << 10  # of a block; a node then has room for about 30 conversations
FILL_CHATS_MAX = 360
BLOCK_BYTES = 12 << 10  # so the measured conversations hardly displace each other
DEADLINE = 0.5
BAD = f"n{NODES - 1}"
NUMBERS = itertools.count(int(os.environ.get("TERRACE_SEED", "0")) * 10**6)
CAUSES = {
    "inbound": f"{BAD} has late saves .* check the link",
    "outbound": f"{BAD} delivers too slowly",
    "drive": f"{BAD} .*NVMe",
    "shared": "the shared tier reads too slowly",
    "full": f"{BAD} .*NVMe",
    "frozen": f"{BAD} is suspect",
}


@pytest.fixture(scope="module")
def faulty_files(tmp_path_factory):
    library = tmp_path_factory.mktemp("preload") / "faulty_files.so"
    source = pathlib.Path(__file__).parents[1] / "faulty_files.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    return library


class Fleet(Cluster):
    def __init__(self, folder, library, has_shared_tier):
        super().__init__()
        self.folder, self.library, self.shared = folder, library, []
        if has_shared_tier:
            self.shared += "--shared-directory", str(folder / "shared")
            self.shared += "--shared-bytes-max", "1GiB", "--shared-list-period-ms", "1000"
        (folder / "shared").mkdir()

    def grow(self, own_host=False):
        name = f"n{len(self.nodes)}"
        options = [*self.options(own_host=own_host), "--data-directory", str(self.folder / name)]
        options += "--nvme-bytes", "16MiB"
        options += self.shared
        fault = {"LD_PRELOAD": str(self.library), "TERRACE_FILE_FAULT": f"{self.folder}/{name}.is"}
        with mock.patch.dict(os.environ, fault):
            if name != BAD or self.shared:
                self.adopt(LocalNode(*options))
                return
            self.link = slow_link.SlowLink(*options, "--advertise", slow_link.RELAY)
        self.adopt(self.enter_context(self.link).node)

    def put_into_shared_tier(self, chats):
        """By a node of another cluster, so that these nodes have no copies."""
        with Cluster() as other:
            other.add(*self.shared)
            Engine(other, FILL_BYTES, namespace="fill").turn(chats, durability="shared")

    def is_full(self):
        nodes = self.terrace("cluster", "status")["nodes"]
        return all(node["used_bytes"] > 0.9 * node["capacity_bytes"] for node in nodes)

    def spoil(self, fault, is_common):
        """`is_common`: the shared tier is slow for all nodes."""
        if fault in ("inbound", "outbound"):
            self.link.set_rate(125_000, inbound=fault == "inbound")
        elif fault == "frozen":
            self.nodes[-1].freeze()
        elif fault == "shared":
            for i in range(NODES) if is_common else [NODES - 1]:
                (self.folder / f"n{i}.is").write_text(f"1000000 0 {self.folder}/shared/segments/")
        else:
            how = "1000000 0" if fault == "drive" else f"0 {errno.ENOSPC}"
            (self.folder / f"{BAD}.is").write_text(f"{how} {self.folder}/{BAD}/")

    def problems(self):
        return self.terrace("--timeout-ms", "2000", "cluster", "status")["problems"]


@pytest.mark.timed
@pytest.mark.parametrize("age", ["old", "joined"])
@pytest.mark.parametrize("fault", CAUSES)
def test_a_half_dead_node_costs_only_its_share(tmp_path, faulty_files, fault, age):
    with Fleet(tmp_path, faulty_files, has_shared_tier=fault == "shared") as fleet:
        for _ in range(NODES - (age == "joined")):
            fleet.grow()
        needy, old = new_chats(24 * (fault == "shared")), new_chats(234)
        if needy:
            fleet.put_into_shared_tier(needy)
        filler = Engine(fleet, FILL_BYTES, namespace="fill")
        for first in range(0, len(old), 18):
            filler.turn(old[first:][:18] * 2)
        while not fleet.is_full():  # the conversations are not spread evenly
            assert len(old) < FILL_CHATS_MAX
            old += new_chats(18)
            filler.turn(old[-18:] * 2)
        engine, recent = Engine(fleet, BLOCK_BYTES, node_patience=0.04), new_chats(36)
        second_turns(engine, recent)
        if age == "joined":
            fleet.grow(own_host=fault == "shared")  # so clients read the tier through it
            clients = [ns.client for e in (filler, engine) for ns in (e.scheduler, e.worker)]
            until(lambda: all(sum(n.up for n in c.nodes()) == NODES for c in clients), "it is up")
        until(lambda: not fleet.problems(), "all is well")
        recent = [chat for chat in recent if not needs_faulty_part(engine, chat, fault)]
        needy = needy or [chat for chat in old if filler.home_of(chat) == BAD]
        healthy = engine.turn(recent, store=False), second_turns(engine, new_chats(36))
        assert min(healthy) > 0.8

        fleet.spoil(fault, is_common=age == "old")
        for each in engine, filler:
            each.deadline = each.save_deadline = DEADLINE
        began, named, rounds = time.monotonic(), None, []
        while len(rounds) < 5 or not named:
            for chat in needy[len(rounds) * 2 :][:2]:
                filler.request(chat, store=False)
            rounds.append((engine.turn(recent, store=False), second_turns(engine, new_chats(12))))
            if not named and re.search(CAUSES[fault], "\n".join(problems := fleet.problems())):
                named = time.monotonic() - began
            assert named or time.monotonic() - began < 60, problems
        kept = [sum(each[i] for each in rounds[:5]) / 5 / healthy[i] for i in (0, 1)]  # the worst
        print(f"{fault}, {age}: {kept[0]:.2f} and {kept[1]:.2f} remain; named after {named:.0f} s")
        assert min(kept) >= KEPT_MIN, rounds
        assert named < 60
        if (fault, age) != ("shared", "old"):
            assert not [each for each in problems if re.search("node n[0-4] ", each)]


def new_chats(count):
    return [next(NUMBERS) for _ in range(count)]


def second_turns(engine, chats):
    engine.turn(chats)
    return engine.turn(chats, store=False)


def needs_faulty_part(engine, chat, fault):
    if engine.home_of(chat) != BAD:
        return False
    in_dram = all("dram" in info.tiers for info in engine.look_up(chat).infos)
    return fault in ("outbound", "frozen") or (fault == "drive" and not in_dram)


@pytest.mark.timed
def test_a_slow_node_leaves_room_in_the_load_ring():
    """The slow loads together have eight times the size of the ring."""
    with Cluster() as cluster:
        cluster.add(dram="256MiB")
        link = slow_link.SlowLink(*cluster.options("256MiB"), "--advertise", slow_link.RELAY)
        cluster.adopt(cluster.enter_context(link).node)
        engine = Engine(cluster, block_bytes=1 << 20)
        engine.turn(range(12))
        chat_on = {engine.home_of(chat): chat for chat in range(12)}

        def load(node, deadline):
            chat = chat_on[node]
            place = engine.look_up(chat).place
            blocks = engine.worker, engine.pool, engine.keys(chat), range(BLOCKS)
            batch = [terrace.Blocks(*blocks, place=place)]
            return lambda: engine.worker.client.load_blocks(batch, deadline=deadline)

        quick, slow = load("n0", 1), load("n1", 2)
        link.set_rate(1 << 20)
        waiting = [slow() for _ in range(32)]
        time.sleep(0.2)
        quick().wait().check()
        ends = [each.wait() for each in waiting]
        assert {each.status for each in ends} == {terrace.Status.DEADLINE_EXCEEDED}
        assert max(each.elapsed for each in ends) < 3
