"""The parts of a save, joined, are the save."""

import pytest
from terrace import Blocks
from terrace.batching import split_save
from terrace.hot_cold import Scores

KEYS = [bytes([i]) * 32 for i in range(5)]


@pytest.mark.parametrize("parent", [None, b"p" * 32])
def test_each_part_has_the_fields_of_its_chunks(parent):
    whole = Blocks(
        None, None, b"".join(KEYS), range(10), names=KEYS, recompute_us=range(5), parent=parent,
        exact_ends=(3, 0), scores=Scores(range(30), 2, 3),
    )  # fmt: skip
    parts = list(split_save(whole, 2))
    assert [part.keys for part in parts] == [b"".join(part.names) for part in parts]
    assert [part.names for part in parts] == [KEYS[:2], KEYS[2:4], KEYS[4:]]
    assert [part.ids for part in parts] == [range(4), range(4, 8), range(8, 10)]
    assert [part.recompute_us for part in parts] == [range(2), range(2, 4), range(4, 5)]
    assert [part.scores.values for part in parts] == [range(12), range(12, 24), range(24, 30)]
    assert [part.exact_ends[0] for part in parts] == [3, 1, 0]
    assert [part.parent for part in parts] == ([parent, KEYS[1], KEYS[3]] if parent else [None] * 3)
