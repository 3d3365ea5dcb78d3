"""A late load pauses only the part of a node that it has waited for."""

from types import SimpleNamespace
from unittest import mock

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.vllm.connector.scheduler.lookup import Answer, Choice
from terrace.engines.vllm.connector.scheduler.offers import Offers
from terrace.operation import TIERS_OF_MASK

BLOCK = 16
DRAM, NVME, SHARED = (
    next(mask for mask, tiers in enumerate(TIERS_OF_MASK) if list(tiers) == [tier])
    for tier in ("dram", "nvme", "shared")
)


def offer(offers, tiers, node=1):
    rule = mock.Mock(block_tokens=BLOCK, full=True, trailing=0)
    answer = Answer(
        missing={rule: bytes(len(tiers))},
        tiers=bytes(tiers),
        place=bytes(8) + node.to_bytes(8, "little"),
        hit_tokens=BLOCK * len(tiers),
        choice=Choice(token_seconds=0.01),
    )
    state = SimpleNamespace(remote_prefill=None, hashes=SimpleNamespace())
    return offers.make(state, None, answer, 0, overlaps=False)


@pytest.mark.parametrize("slow", [NVME, SHARED])
def test_a_slow_disk_hides_neither_memory_nor_other_nodes(slow):
    offers = Offers(None, mock.Mock(), tails=False)
    offers.load_ended(offer(offers, [slow] * 4), late=True)
    assert offer(offers, [DRAM] * 4).end == 4 * BLOCK
    assert offer(offers, [DRAM, DRAM, slow, slow]).end == 2 * BLOCK
    assert offer(offers, [slow] * 4, node=2).end == 4 * BLOCK


def test_a_late_load_from_memory_pauses_the_whole_node():
    offers = Offers(None, mock.Mock(), tails=False)
    offers.load_ended(offer(offers, [DRAM] * 4), late=True)
    assert offer(offers, [DRAM] * 4).end == offer(offers, [NVME] * 4).end == 0
