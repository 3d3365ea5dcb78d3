"""Prefetch on a real node whose objects are only on NVMe."""

import pytest
import terrace
from terrace import Status
from terrace.local_node import LocalNode

FINGERPRINT = terrace.Fingerprint(model_id="prefetch", tokens_per_chunk=16)
NAMES = [f"chunk {number}".encode() for number in range(40)]


def test_a_prefetch_brings_objects_to_dram(tmp_path):
    sizes = ("--dram-bytes", "32MiB", "--nvme-bytes", "80MiB")
    with LocalNode("--data-directory", str(tmp_path), *sizes) as node:
        with terrace.Client(node.endpoint) as client:
            chunks = client.namespace("chunks", FINGERPRINT)
            chunks.put(chunks.raw_keys(NAMES), NAMES, durability="nvme").wait().check()
        node.restart()
        with terrace.Client(node.endpoint) as client:
            chunks = client.namespace("chunks", FINGERPRINT)

            def fastest_tiers():
                return [
                    info.tiers[0] for info in chunks.lookup(chunks.raw_keys(NAMES)).wait().infos
                ]

            assert fastest_tiers() == ["nvme"] * 40
            result = chunks.prefetch(chunks.raw_keys([*NAMES[:30], b"absent"]), deadline=30).wait()
            assert list(result.codes) == [Status.OK] * 30 + [Status.NOT_FOUND]
            assert fastest_tiers() == ["dram"] * 30 + ["nvme"] * 10
            with pytest.raises(terrace.Error, match="512"):
                chunks.prefetch(bytes(32 * 513))
