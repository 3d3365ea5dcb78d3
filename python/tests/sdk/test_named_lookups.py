"""Lookups of named blocks with runs, windows and states. The oracle is the set of stored blocks."""

import contextlib
import dataclasses
import itertools
import operator
import random
import time

import pytest
import terrace
from cluster_rig import Cluster
from coded_pool import TOKENS, CodedPool, computed
from named_groups import DEADLINE_SECONDS, POOL_BLOCKS, Group, batch_of, look_up, names_of
from support.metrics import scrape
from support.waiting import until
from terrace import Status
from terrace.named import place_on

BLOCKS_MAX = 256
KEYS_LOOKED_UP = "terrace_server_lookup_keys_total"
RING_BYTES = 1 << 20


@pytest.fixture(scope="module", params=[1, 3])
def cluster(request):
    with Cluster() as started:
        for _ in range(request.param):
            started.add(dram="32MiB")
        yield started


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client(device="cpu")


def keys_by_node(cluster):
    return [scrape(node.metrics_port).total(KEYS_LOOKED_UP) for node in cluster.nodes]


def keys_looked_up(cluster):
    return sum(keys_by_node(cluster))


@pytest.mark.parametrize("seed", range(40))
def test_a_lookup_finds_the_checkpoints_at_the_end_of_the_stored_prefix(client, seed):
    chance = random.Random(seed)
    shards = chance.choice([1, 2, 8])
    run = chance.choice([0, 4, 16])
    lead = Group(client, f"lead-{seed}", shards=shards, run=run)
    windows = [
        Group(client, f"window-{seed}-{each}", tokens=chance.choice([8, 16, 64]), shards=shards)
        for each in range(chance.randint(1, 3))
    ]
    blocks = chance.randint(1, BLOCKS_MAX // 2)
    width = chance.choice([1, 3, 40, 70])
    counts = [blocks * lead.tokens // window.tokens for window in windows]
    parts = [lead.part(blocks)] + [
        window.part(count, trailing=width, checkpoint_blocks=width)
        for window, count in zip(windows, counts, strict=True)
    ]
    found, place = look_up(client, parts)
    assert not any(found)

    hit = chance.randint(1, blocks)
    lead.store(range(hit), place)
    if run and hit + 2 * run <= blocks and chance.random() < 0.5:  # a run behind a gap
        behind_gap = hit - hit % run + run
        lead.store(range(behind_gap, behind_gap + run), place)
    for window, count in zip(windows, counts, strict=True):
        for begin in chance.sample(range(count), min(count, 6)):
            window.store(range(begin, min(begin + 12, count)), place)

    (in_lead, *in_windows), _ = look_up(client, parts)
    assert in_lead == lead.stored
    for window, count, its in zip(windows, counts, in_windows, strict=True):
        end = hit * lead.tokens // window.tokens
        needed = {*range(end - width, end), *range(count - width, count)}
        assert needed & window.stored <= its <= window.stored


def test_the_prefix_may_begin_with_blocks_that_only_the_engine_has(client):
    lead, window = Group(client, "cached-lead", run=4), Group(client, "cached-window")
    parts = [lead.part(100), window.part(100, first=40, trailing=2, checkpoint_blocks=2)]
    _, place = look_up(client, parts)
    lead.store(range(40, 62), place)
    window.store(range(60, 62), place)
    assert look_up(client, parts)[0] == [lead.stored, window.stored]


@pytest.mark.parametrize("run", [0, 4])
def test_a_next_turn_asks_once_for_its_last_blocks_and_its_checkpoint(cluster, client, run):
    lead, window = Group(client, f"turn-lead-{run}", run=run), Group(client, f"turn-window-{run}")

    def turn(blocks):
        parts = [lead.part(blocks), window.part(blocks, trailing=3, checkpoint_blocks=3)]
        return look_up(client, parts)

    _, place = turn(60)
    lead.store(range(62), place)
    window.store(range(59, 62), place)
    before = keys_looked_up(cluster)
    assert turn(100)[0] == [lead.stored, window.stored]
    of_lead = 100 // run + run if run else 100
    at_hit, at_end = 3 + max(0, run - 1), 3
    assert keys_looked_up(cluster) - before == 2 * (of_lead + at_hit + at_end)


def store_with_gaps(window, blocks, chance, place):
    """The gaps show an answer whose order is wrong."""
    cuts = sorted(chance.sample(blocks, 6))
    for begin, end in zip([blocks.start, *cuts], [*cuts, blocks.stop + 1], strict=True):
        if end - 1 > begin:
            window.store(range(begin, end - 1), place)


@pytest.mark.parametrize("seed", range(10))
def test_a_next_turn_finds_a_window_that_exceeds_a_message(client, seed):
    chance = random.Random(seed)
    lead = Group(client, f"long-lead-{seed}", tokens=1, run=256)
    window = Group(client, f"long-window-{seed}", tokens=1)
    width, first = chance.choice([300, 512, 1100]), chance.randint(1200, 2000)

    def turn(blocks):
        parts = [lead.part(blocks), window.part(blocks, trailing=width, checkpoint_blocks=width)]
        return look_up(client, parts)

    _, place = turn(first)
    hit = first + chance.randrange(600)
    lead.store(range(hit), place)
    store_with_gaps(window, range(hit - width, hit), chance, place)
    assert turn(hit + chance.randint(1, 1400))[0] == [lead.stored, window.stored]


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_a_next_turn_sends_its_home_the_names_of_a_long_answer(cluster, client):
    """SGLang has such names, and pages of one token. The client of a single node would remember
    no turns until it has a cluster view."""
    lead = Group(client, "long-answer", tokens=1, shards=1, run=256)
    names = [b"%064x" % each for each in range(POOL_BLOCKS)]

    def turn(blocks):
        part = terrace.NamedPart(lead.shards, terrace.Names.of(names[:blocks]))
        return look_up(client, [part])

    _, place = turn(600)
    objects = [*names[255:3072:256], *names[3072:3100]]
    sizes = [256] * 12 + [0] * 28
    stored = terrace.Names.of(objects)
    batch = terrace.NamedBlocks(lead.shards, stored, sizes, range(3100), place=place)
    client.save_named([batch], deadline=DEADLINE_SECONDS).wait().check()
    before = keys_by_node(cluster)
    assert turn(POOL_BLOCKS)[0] == [set(range(3100))]
    *others, home = sorted(map(operator.sub, keys_by_node(cluster), before))
    # A second question would add the pages of another run.
    assert home == POOL_BLOCKS // 256 + 256
    # The prompt has grown so much that the client asks them for its runs too, without waiting.
    assert set(others) <= {0, POOL_BLOCKS // 256}


def test_a_next_turn_finds_the_hot_and_cold_parts_of_a_long_window(client):
    lead, coded = Group(client, "long-coded-lead", run=4), CodedPool(client, "long-coded", 400)
    coded.bits[:] = computed(0, 400)
    shards = terrace.Shards([terrace.Shard(coded.namespace, b"", coded.pool)])

    def turn(blocks):
        names = names_of(range(blocks))
        window = terrace.NamedPart(shards, names, trailing=300, checkpoint_blocks=300)
        return look_up(client, [lead.part(blocks), window])

    _, place = turn(390)
    lead.store(range(398), place)
    stored = [*range(98, 150), *range(160, 370), *range(371, 398)]
    client.save_named([batch_of(shards, stored, 0, place)]).wait().check()
    assert turn(450)[0] == [lead.stored, set(stored)]


@pytest.mark.parametrize("seed", range(8))
def test_a_next_turn_finds_runs_that_have_left_its_home(cluster, client, seed):
    lead = Group(client, f"gap-{seed}", shards=1, run=4)
    _, place = look_up(client, [lead.part(40)])
    lead.store(range(40), place)
    look_up(client, [lead.part(40)])
    home = int.from_bytes(place[:8], "little")
    other = next((node.id for node in client.nodes() if node.id != home), home)
    run = range(4 * seed, 4 * seed + 4)
    with cluster.client(device="cpu") as mover:
        moved = Group(mover, f"gap-{seed}", shards=1, run=4)
        key = moved.namespace.raw_keys([b"block %d/0" % run[-1]])
        moved.namespace.runs.erase(key).wait().check()
        moved.store(run, place_on(other))
    assert look_up(client, [lead.part(48)])[0] == [lead.stored]


@pytest.mark.parametrize("split", ["shards", "checkpoint"])
@pytest.mark.parametrize("first", [0, -1])
def test_a_checkpoint_is_found_on_any_holder_of_its_run(cluster, client, split, first):
    nodes = [node.id for node in client.nodes()]
    places = place_on(nodes[first]), place_on(nodes[-1 - first])
    names = f"split-lead-{split}{first}", f"split-window-{split}{first}"
    for shard, place in enumerate(places):
        writer = cluster.client(device="cpu")
        lead, window = Group(writer, names[0], run=4), Group(writer, names[1])
        if split == "shards":
            for group in lead, window:
                group.shards = terrace.Shards([group.shards.shards[shard]])
        lead.store(range(60), place)
        if split == "shards" or shard == 0:
            window.store(range(58, 60), place)
    lead, window = Group(client, names[0], run=4), Group(client, names[1])
    parts = [lead.part(100), window.part(100, trailing=2, checkpoint_blocks=2)]
    assert look_up(client, parts)[0] == [set(range(60)), {58, 59}]


def test_a_run_of_single_blocks_does_not_make_a_next_turn_ask_other_nodes(cluster, client):
    lead = Group(client, "single-run", run=4)
    _, place = look_up(client, [lead.part(40)])
    for blocks in range(16), range(16, 18), range(18, 20), range(20, 40):
        lead.store(blocks, place)
    assert look_up(client, [lead.part(44)])[0] == [lead.stored]
    before = keys_by_node(cluster)
    assert look_up(client, [lead.part(48)])[0] == [lead.stored]
    assert sum(map(operator.ne, before, keys_by_node(cluster))) == 1


def test_ranks_that_ask_for_the_first_shard_choose_one_home_behind_a_shared_prefix(cluster):
    first, other = (Group(cluster.client(device="cpu"), "ranks", shards=3, run=4) for _ in range(2))
    other.shards = terrace.Shards(other.shards.shards[::2])
    first.store(range(20))
    homes = []
    for seed in range(1, 31):
        names = names_of([*range(20), *range(100 * seed, 100 * seed + 20)])
        lookups = (
            rank.namespace.client.lookup_named(
                [terrace.NamedPart(rank.shards, names)], seed=seed, counted=rank is first
            )
            for rank in (first, other)
        )
        (home,) = {each.wait().check().place[:8] for each in lookups}
        homes.append(home)
    assert len(set(homes)) >= min(2, len(cluster.nodes))


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_a_rank_that_asks_before_the_first_one_chooses_the_same_home_for_a_short_turn(cluster):
    clients = small_client(cluster), small_client(cluster)
    for prefix in range(8):
        other, first = (Group(each, f"early-{prefix}", run=4) for each in clients)
        first.store(range(21), look_up(clients[1], [first.part(21)])[1])
        for branch in range(3):  # the runs then count as shared
            own = range(1000 + 100 * branch, 1020 + 100 * branch)
            look_up(clients[1], [terrace.NamedPart(first.shards, names_of([*range(20), *own]))])
        for chat in range(1, 10):
            names = names_of([*range(21), 100 * chat, 100 * chat + 1])
            homes = {
                rank.namespace.client.lookup_named(
                    [terrace.NamedPart(rank.shards, names)], seed=chat, counted=rank is first
                ).wait().check().place[:8]
                for rank in (other, first)
            }  # fmt: skip
            assert len(homes) == 1, (prefix, chat)


def small_client(cluster):
    rings = {"load_ring_bytes": RING_BYTES, "save_ring_bytes": RING_BYTES}
    return cluster.client(device="cpu", **rings)


class Chats:
    """An engine whose conversations begin with a system prompt of so many blocks."""

    def __init__(self, client, name, system_blocks, run=16):
        self.client, self.system_blocks = client, system_blocks
        self.lead = Group(client, name, run=run)

    def blocks(self, chat, own_blocks):
        first = BLOCKS_MAX * (1 + chat)
        return [*range(self.system_blocks), *range(first, first + own_blocks)]

    def hit(self, blocks):
        (found,), place = look_up(
            self.client, [terrace.NamedPart(self.lead.shards, names_of(blocks))]
        )
        return min(set(range(len(blocks) + 1)) - found), place

    def serve(self, chat, own_blocks):
        """Returns the hit's blocks behind the system prompt."""
        blocks = self.blocks(chat, own_blocks)
        hit, place = self.hit(blocks)
        run_begin = hit - hit % self.lead.run
        completes_run = run_begin + self.lead.run <= len(blocks)
        if hit < len(blocks):
            self.lead.store(blocks[run_begin if completes_run else hit :], place)
        self.home = home_of(place)
        return hit - self.system_blocks

    def share_system_prompt(self):
        for chat, own_blocks in enumerate([1, 2, 3, 4, 20, 20, 20], 8):
            self.serve(chat, own_blocks)

    def has_stopped_copying(self):
        before = self.client.statistics()["bytes_copied"]
        time.sleep(0.2)
        return self.client.statistics()["bytes_copied"] == before


each_system_prompt = pytest.mark.parametrize("system_blocks", [0, 3, 48, 53])
each_addition = pytest.mark.parametrize("added_blocks", [2, 11], ids=["in the run", "beyond it"])


def home_of(place):
    return int.from_bytes(place[:8], "little")


@pytest.mark.parametrize("cluster", [3], indirect=True)
@each_system_prompt
@each_addition
@pytest.mark.parametrize("own_blocks", [6, 40])
def test_a_next_turn_waits_for_no_other_node_than_its_home(
    cluster, system_blocks, added_blocks, own_blocks
):
    client = small_client(cluster)
    chats = Chats(client, f"only-home-{system_blocks}-{added_blocks}-{own_blocks}", system_blocks)
    chats.share_system_prompt()
    homes = {}
    for chat in range(8):
        chats.serve(chat, own_blocks)
        homes[chat] = chats.home
    until(chats.has_stopped_copying, "the homes have the system prompt")
    names = {node.id: node.node_id for node in client.nodes()}
    for chat, home in homes.items():
        others = [node for i, node in enumerate(cluster.nodes) if f"n{i}" != names[home]]
        with contextlib.ExitStack() as stack:
            for node in others:
                node.freeze()
                stack.callback(node.thaw)
            hit, place = chats.hit(chats.blocks(chat, own_blocks + added_blocks))
        assert (hit, home_of(place)) == (system_blocks + own_blocks, home)
        assert client.statistics()["nodes_late"] == 0


@pytest.mark.parametrize("cluster", [3], indirect=True)
@each_system_prompt
@pytest.mark.parametrize("added_blocks", [2, 14, 200])
@pytest.mark.parametrize("own_blocks", [6, 20, 40])
def test_any_engine_finds_a_shard_that_the_home_of_a_conversation_lacks(
    cluster, client, system_blocks, added_blocks, own_blocks
):
    name = f"lacking-shard-{system_blocks}-{added_blocks}-{own_blocks}"
    chats = Chats(client, name, system_blocks)
    chats.share_system_prompt()
    blocks = chats.blocks(0, own_blocks)
    _, place = chats.hit(blocks)
    other = next(node.id for node in client.nodes() if node.id != home_of(place))
    for shard, its_place in zip(chats.lead.shards.shards, [place, place_on(other)], strict=True):
        batch = batch_of(terrace.Shards([shard]), blocks, chats.lead.run, its_place)
        client.save_named([batch]).wait().check()
    next_turn = chats.blocks(0, own_blocks + added_blocks)
    with small_client(cluster) as second:
        assert chats.hit(next_turn)[0] == len(blocks)
        assert Chats(second, name, system_blocks).hit(next_turn)[0] == len(blocks)


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_the_tail_of_a_prompt_is_found_on_a_node_without_its_runs(cluster, client):
    writer = small_client(cluster)
    for with_runs, with_tail in itertools.permutations(client.nodes(), 2):
        name = f"apart-{with_runs.id}-{with_tail.id}"
        Group(writer, name, run=4).store(range(20), place_on(with_runs.id))
        Group(writer, name, run=4).store(range(20, 22), place_on(with_tail.id))
        assert look_up(client, [Group(client, name, run=4).part(23)])[0] == [set(range(22))]


def test_a_conversation_with_only_its_first_shard_is_a_miss_in_a_large_cluster():
    with Cluster() as cluster:
        for _ in range(17):
            cluster.add()
        first, second = (Chats(small_client(cluster), "one-shard", 0) for _ in range(2))
        one_shard = terrace.Shards(first.lead.shards.shards[:1])
        for chat in range(10):
            blocks = first.blocks(chat, 80)
            batch = batch_of(one_shard, blocks, first.lead.run, first.hit(blocks)[1])
            first.client.save_named([batch]).wait().check()
            assert second.hit(second.blocks(chat, 100))[0] == 0


@pytest.mark.parametrize("cluster", [3], indirect=True)
@pytest.mark.parametrize("seed", range(12))
def test_short_turns_on_changing_engines_find_all_that_their_conversation_has_stored(cluster, seed):
    chance = random.Random(seed)
    system_blocks = chance.choice([0, 3, 16, 53])
    engines = [Chats(small_client(cluster), f"changing-{seed}", system_blocks) for _ in range(3)]
    stored = [0] * 14
    for _ in range(120):
        chat = chance.randrange(len(stored))
        blocks = min(stored[chat] + chance.choice([1, 1, 2, 5, 20]), BLOCKS_MAX // 2)
        hit = chance.choice(engines).serve(chat, blocks)
        assert max(hit, 0) == stored[chat], chat
        stored[chat] = blocks


def test_the_window_of_a_turn_that_is_shorter_than_a_run_is_found_on_any_node(cluster):
    for node in cluster.client().nodes():
        writer, reader = (small_client(cluster) for _ in range(2))
        names = f"short-lead-{node.id}", f"short-window-{node.id}"
        Group(writer, names[0], run=16).store(range(10), place_on(node.id))
        Group(writer, names[1]).store(range(7, 10), place_on(node.id))
        lead, window = Group(reader, names[0], run=16), Group(reader, names[1])
        found, _ = look_up(reader, [lead.part(40), window.part(40, trailing=3)])
        assert found == [set(range(10)), {7, 8, 9}]


def test_a_hit_within_the_first_run_has_a_lease(client):
    lead = Group(client, "short", run=16)
    lead.store(range(10))
    found = client.lookup_named([lead.part(40)], lease=5).wait().check()
    assert list(found.codes).count(Status.OK) == 10
    assert found.lease


def test_a_next_turn_asks_once_for_hot_and_cold_parts(cluster, client):
    coded = CodedPool(client, "coded", 20)
    coded.namespace.open_runs(4)
    coded.bits[:] = computed(0, 20)
    shards = terrace.Shards([terrace.Shard(coded.namespace, b"", coded.pool)])
    _, place = look_up(client, [terrace.NamedPart(shards, names_of(range(9)))])
    client.save_named([batch_of(shards, range(10), 4, place)]).wait().check()
    before = keys_looked_up(cluster)
    part = terrace.NamedPart(shards, names_of(range(20)))
    found = client.lookup_named([part], prompt_tokens=20 * TOKENS).wait().check()
    assert list(found.codes) == [Status.OK] * 10 + [Status.NOT_FOUND] * 10
    assert found.infos[9].bytes < coded.chunk_bytes
    assert keys_looked_up(cluster) - before == 2 * (20 // 4 + 4)


def test_parts_that_break_the_rules_of_checkpoints_are_refused(client):
    lead, window = Group(client, "order-lead", run=4), Group(client, "order-window")
    checkpoints = window.part(8, trailing=1, checkpoint_blocks=1)
    finer = Group(client, "order-finer", tokens=8)
    mixed = terrace.Shards([window.shards.shards[0], finer.shards.shards[1]])
    for parts in (
        [lead.part(8), dataclasses.replace(checkpoints, shards=mixed)],
        [checkpoints],
        [checkpoints, lead.part(8)],
        [lead.part(0), checkpoints],
        [lead.part(8), checkpoints, lead.part(8)],
        [lead.part(8, trailing=1), checkpoints],
        [lead.part(8), window.part(8, checkpoint_blocks=1)],
    ):
        with pytest.raises((ValueError, terrace.Error), match="checkpoint_blocks"):
            client.lookup_named(parts).wait().check()
