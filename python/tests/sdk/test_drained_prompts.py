"""A drain keeps each conversation on one node, with its runs, single chunks and checkpoints. The
oracle is the set of stored blocks."""

import time

import pytest
import terrace
from cluster_rig import Cluster
from named_groups import Group, look_up
from support.metrics import scrape
from support.waiting import until

pytestmark = pytest.mark.thorough

NODES = 4
RUN = 4
WINDOW = 2
CHATS_OF_KIND = 4  # a hash may choose the right node by chance
COPY_SECONDS = 0.5  # in which the client makes the copies that a lookup has planned
CHECKPOINT = terrace.Retention(type="checkpoint")
# The blocks of each save of a conversation. A range that is shorter than a run makes single chunks.
SAVES = {
    "runs": [range(12)],
    "runs and a tail": [range(14)],
    "two turns": [range(10), range(8, 19)],
    "a run of single chunks": [range(8), range(8, 10), range(10, 12), range(12, 14)],
    "only a tail": [range(3)],
}


class Chat:
    """A conversation of its own model. A hybrid model saves a window after each turn."""

    def __init__(self, client, name, is_hybrid):
        self.client = client
        self.lead = Group(client, f"{name}, lead", run=RUN)
        self.windows = [Group(client, f"{name}, window", model=self.lead.model)] * is_hybrid

    def look_up(self, blocks):
        windows = [w.part(blocks, trailing=WINDOW, checkpoint_blocks=WINDOW) for w in self.windows]
        return look_up(self.client, [self.lead.part(blocks), *windows])

    def store(self, saves):
        _, place = self.look_up(saves[-1].stop)
        for blocks in saves:
            self.lead.store(blocks, place, parent=blocks.start - 1 if blocks.start else None)
            for window in self.windows:
                earlier = max(window.stored, default=None)
                window.store(range(blocks.stop - WINDOW, blocks.stop), place, earlier, CHECKPOINT)

    def assert_hit(self, stored, new_blocks):
        (lead, *windows), _ = self.look_up(stored + new_blocks)
        assert lead == set(range(stored)), self.lead.model
        for window in windows:
            assert window >= set(range(stored - WINDOW, stored)), self.lead.model


def chats_of(client, is_hybrid):
    """Each chat with its saves."""
    return [
        (Chat(client, f"{kind} {number}", is_hybrid), saves)
        for kind, saves in SAVES.items()
        for number in range(CHATS_OF_KIND)
    ]


def fill_first_node(cluster, is_hybrid, is_local=False):
    """Returns the client that has stored the chats, with these."""
    cluster.add(dram="32MiB", own_host=is_local)
    client = cluster.client(device="cpu")
    chats = chats_of(client, is_hybrid)
    for chat, saves in chats:
        chat.store(saves)
    for _ in range(NODES - 1):
        cluster.add(dram="32MiB")
    until(lambda: sum(node.up for node in client.nodes()) == NODES, "all nodes are up")
    return client, chats


@pytest.mark.parametrize("is_hybrid", [False, True])
def test_the_next_turns_hit_after_two_nodes_have_left(is_hybrid):
    with Cluster() as cluster:
        fill_first_node(cluster, is_hybrid)
        for number in 0, 1:  # no request comes between the drains
            drained = cluster.terrace("cluster", "drain", f"n{number}")
            assert drained["tenants"][0]["copied"] > 0
            assert cluster.terrace("cluster", "remove", f"n{number}")["ok"]
            cluster.nodes[number].kill()
        for chat, saves in chats_of(cluster.client(device="cpu"), is_hybrid):
            chat.assert_hit(saves[-1].stop, 2 * RUN)


@pytest.mark.parametrize(("is_hybrid", "is_local"), [(False, False), (False, True), (True, True)])
@pytest.mark.parametrize("new_blocks", [0, 2 * RUN])
def test_a_lookup_uses_the_drains_copy_and_makes_no_second_one(is_hybrid, is_local, new_blocks):
    with Cluster() as cluster:
        client, chats = fill_first_node(cluster, is_hybrid, is_local)
        assert cluster.terrace("cluster", "drain", "n0")["ok"]
        for chat, saves in chats:
            chat.assert_hit(saves[-1].stop, new_blocks)
        time.sleep(COPY_SECONDS)
        assert client.statistics()["bytes_copied"] == 0


def test_conversations_of_one_length_go_to_all_targets():
    share = 16  # conversations
    with Cluster() as cluster:
        cluster.add(dram="32MiB")
        client = cluster.client(device="cpu")
        for number in range(share * (NODES - 1)):
            Chat(client, f"chat {number}", is_hybrid=False).store(SAVES["runs and a tail"])
        targets = [cluster.add(dram="32MiB") for _ in range(NODES - 1)]
        until(lambda: sum(node.up for node in client.nodes()) == NODES, "all nodes are up")
        copied = cluster.terrace("cluster", "drain", "n0")["tenants"][0]["copied"]
        objects = [scrape(node.metrics_port).total("terrace_storage_objects") for node in targets]
        assert objects == [copied // len(targets)] * len(targets)
