"""After any changes, a router that follows the announcements knows each remembered prompt as the
nodes have it. The reference computes that from nothing each time."""

import random

import pytest
from terrace.engines.core.host_blocks import HostBlocks, Level

LIMIT = 40


class StrictRouter:
    """Refuses what some real router drops or counts twice."""

    def __init__(self):
        self.blocks = set()  # of hash and level

    def hear(self, changes):
        for change in changes:
            for before, block in zip([None, *change.blocks], change.blocks, strict=False):
                entry = (block.hash, change.level)
                assert change.stored == (entry not in self.blocks)
                if change.stored and block.parent is not None:
                    assert any((block.parent.hash, level) in self.blocks for level in Level)
                    assert before in (None, block.parent)
                self.blocks ^= {entry}


def prefixes(prompt):
    return [prompt[: end + 1] for end in range(len(prompt))]


def add(blocks, prompt, salt=b""):
    hashes = prefixes(prompt)
    blocks.add_prompt(hashes, [(each + salt,) for each in hashes], lambda index: index)


def settle(blocks, node, router):
    while stale := blocks.take_stale(7):
        for block in stale:
            blocks.found(block, node.get(block.keys[0], Level.ABSENT))
        router.hear(blocks.take_changes())
    router.hear(blocks.take_changes())


@pytest.mark.parametrize("seed", range(20))
def test_a_router_knows_each_prefix_in_its_slowest_tier(seed):
    draw, blocks, router = random.Random(seed), HostBlocks(LIMIT), StrictRouter()
    node, recent, seen = {}, [], set()
    for _ in range(300):
        prompt = bytes(draw.choices(b"abc", k=draw.randint(1, 6)))
        step = draw.choices(["ask", "move", "lose", "repeat", "forget"], [20, 30, 2, 2, 1])[0]
        if step == "ask":
            node.update(dict.fromkeys(prefixes(prompt), Level.MEMORY))
            blocks.changed(prefixes(prompt))
            add(blocks, prompt)
            recent = [*dict.fromkeys([*prefixes(prompt), *recent])][:LIMIT]
        elif step == "move":
            node[prompt] = draw.choice(list(Level))
            blocks.changed([prompt])
        elif step == "lose":
            node = {key: min(level, Level.DISK) for key, level in node.items()}
            blocks.doubt()
        elif step == "repeat":
            blocks.repeat()
        else:
            blocks.forget()
            recent = []
        if draw.random() < 0.5:
            settle(blocks, node, router)
            levels = {key: min(node[each] for each in prefixes(key)) for key in recent}
            assert router.blocks == {entry for entry in levels.items() if entry[1]}
            assert len(blocks) == len(recent)
            seen |= {*levels.values(), len(recent)}
    assert seen >= {*Level, LIMIT}


def test_a_gap_withdraws_all_before_any_lookup_and_a_repeat_needs_none():
    blocks, router = HostBlocks(LIMIT), StrictRouter()
    add(blocks, b"abc")
    settle(blocks, dict.fromkeys(prefixes(b"abc"), Level.MEMORY), router)
    blocks.repeat()
    assert [(c.stored, len(c.blocks)) for c in blocks.take_changes()] == [(False, 3), (True, 3)]
    blocks.doubt()
    router.hear(blocks.take_changes())
    assert not router.blocks


def test_a_block_with_other_keys_is_looked_up_again():
    blocks, router = HostBlocks(LIMIT), StrictRouter()
    node = dict.fromkeys(prefixes(b"ab"), Level.MEMORY)
    add(blocks, b"ab")
    settle(blocks, node, router)
    assert len(router.blocks) == 2
    add(blocks, b"ab", salt=b" of a changed adapter")
    settle(blocks, node, router)
    assert not router.blocks


def test_the_answer_for_a_forgotten_block_announces_nothing():
    blocks = HostBlocks(LIMIT)
    add(blocks, b"a")
    [block] = blocks.take_stale(1)
    blocks.forget()
    blocks.found(block, Level.MEMORY)
    blocks.ask_again([block])
    assert (blocks.take_changes(), blocks.take_stale(1)) == ([], [])


def test_a_run_announces_its_blocks_and_its_loss_leaves_the_single_ones():
    blocks, router = HostBlocks(LIMIT), StrictRouter()
    blocks.run_blocks = 4
    add(blocks, b"abcde")
    stale = blocks.take_stale(9)
    (last,) = filter(blocks.ends_run, stale)
    for block in stale:
        blocks.found(block, Level.MEMORY if block.hash in (b"a", b"abcde") else Level.ABSENT)
    for level, on_disk in ((Level.DISK, prefixes(b"abcde")[1:]), (Level.ABSENT, [])):
        blocks.found_run(last, level)
        router.hear(blocks.take_changes())
        assert router.blocks == {(b"a", Level.MEMORY), *((each, Level.DISK) for each in on_disk)}
