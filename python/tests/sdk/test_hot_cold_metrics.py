"""A real node counts a block once, whatever its parts, and shows the quality of its hits."""

import pytest
import terrace
from coded_pool import TOKENS, CodedPool, computed
from support.metrics import scrape

BLOCKS = 6


def metrics_of(node, client):
    """By name, with the labels other than the tenant's and the client's."""
    found = {}
    for series in scrape(node.metrics_port).all_series():
        if series.labels.get("client") == client:
            others = [
                f'{label}="{value}"'
                for label, value in series.labels.items()
                if label not in ("client", "tenant")
            ]
            found[" ".join([series.name.removeprefix("terrace_server_"), *others])] = series.value
    return found


@pytest.mark.parametrize("device", ["cpu", "test:2"])
@pytest.mark.parametrize("form", ["exact", "hot"])
def test_a_block_counts_once_with_its_quality(node, form, device):
    name = f"metrics-{form}-{device}"
    rings = {"load_ring_bytes": 1 << 20, "save_ring_bytes": 1 << 20}
    with terrace.Client(node.endpoint, name=name, device=device, deadline=30, **rings) as client:
        pool = CodedPool(client, name, BLOCKS)
        keys = pool.keys(BLOCKS)
        pool.save(keys, computed(1, BLOCKS), form=form, recompute_us=[1000] * BLOCKS).check()
        found = pool.look_up(pool.keys(BLOCKS + 2), form)
        pool.load(keys, form=form, exact_ends=(1, 1))[0].check()
        pool.namespace.lookup(keys, counted=False).wait()  # the node has ended the load by then
    counted = metrics_of(node, name)
    for quality in ("plain", "exact", "hot"):
        assert counted[f'hit_blocks_total quality="{quality}"'] == BLOCKS * (quality == form)
    loaded = sum(info.bytes for info in found.infos)
    assert counted["saved_bytes_total"] == BLOCKS * pool.chunk_bytes - loaded > 0
    assert counted['requested_objects_total result="found"'] == BLOCKS
    assert counted['requested_objects_total result="missed"'] == 2
    assert counted["served_tokens_total"] == BLOCKS * TOKENS
    assert counted['served_objects_total tier="dram"'] == BLOCKS + (2 if form == "hot" else BLOCKS)
    assert counted['saved_computation_seconds_total source="stated"'] == pytest.approx(
        BLOCKS / 1000
    )
