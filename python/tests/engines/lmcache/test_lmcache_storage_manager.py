"""The LMCache connector under LMCache's own StorageManager: memory first, Terrace below."""

import hashlib
import itertools
import os

import pytest
from manual_examples import configurations
from support.waiting import until

os.environ.setdefault("LMCACHE_TRACK_USAGE", "false")
pytest.importorskip(
    "lmcache",
    reason="pip install --no-deps -r python/tests/requirements-engines.txt",
    exc_type=ImportError,
)
import torch
from deadlines import PATIENT, SHORT, waits_at_most
from lmcache.v1.distributed.api import (
    GroupedObjectKeys,
    MemoryLayoutDesc,
    ObjectKey,
    PrefetchTaskSpec,
)
from lmcache.v1.distributed.config import (
    EvictionConfig,
    L1ManagerConfig,
    L1MemoryManagerConfig,
    StorageManagerConfig,
)
from lmcache.v1.distributed.l2_adapters.config import L2AdaptersConfig
from lmcache.v1.distributed.l2_adapters.native_plugin_l2_adapter import NativePluginL2AdapterConfig
from lmcache.v1.distributed.storage_manager import StorageManager, l1_owners_of

LAYOUT = MemoryLayoutDesc([torch.Size([2, 4, 256, 64])], [torch.float32])  # 512 KiB
RANK = ObjectKey.ComputeKVRank(1, 0, 1, 0)
KEYS = [ObjectKey(hashlib.sha256(bytes([i])).digest(), "tiny", RANK) for i in range(6)]
DATA = [torch.randn(LAYOUT.shapes[0], generator=torch.Generator().manual_seed(i)) for i in range(6)]
managers = itertools.count()


(EXAMPLE,) = configurations("docs/engines/others.md", "--l2-adapter")


class Engine:
    """A StorageManager with nothing in memory yet."""

    def __init__(self, endpoint, deadlines=PATIENT):
        connector = NativePluginL2AdapterConfig.from_dict(
            EXAMPLE | {"adapter_params": {"endpoints": endpoint, **deadlines}}
        )
        memory = L1MemoryManagerConfig(
            size_in_bytes=64 << 20,
            use_lazy=False,
            shm_name=f"terrace_{os.getpid()}_{next(managers)}",
        )
        self.manager = StorageManager(
            StorageManagerConfig(
                l1_manager_config=L1ManagerConfig(memory),
                eviction_config=EvictionConfig("LRU"),
                l2_adapter_config=L2AdaptersConfig([connector]),
            )
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.manager.close()

    def store(self, keys):
        reserved = self.manager.reserve_write(keys, LAYOUT)
        for key, memory in reserved.items():
            memory.tensor.view(torch.float32).view(-1)[:] = DATA[KEYS.index(key)].view(-1)
        self.manager.finish_write(keys, l1_owners_of(reserved))

    def hits(self, keys):
        """The number of keys that a request finds. Checks their bytes."""
        task = self.manager.submit_prefetch_task(
            PrefetchTaskSpec([GroupedObjectKeys(keys, 0, LAYOUT)])
        )
        assert self.manager.wait_prefetch_status(task, 10)
        found = self.manager.query_prefetch_status(task).hit_cells[0].popcount()
        if found:
            with self.manager.read_prefetched_results(keys[:found]) as memory:
                for one, key in zip(memory, keys, strict=False):
                    stored = one.tensor.view(torch.float32).view(-1)
                    assert torch.equal(stored, DATA[KEYS.index(key)].view(-1))
            self.manager.finish_read_prefetched(keys[:found])
        return found


def wait_for_hits(endpoint, count):
    """Stores are in the background."""

    def hits():
        with Engine(endpoint) as engine:
            return engine.hits(KEYS) == count

    until(hits, f"{count} hits", 20, pause=0)


def test_another_engine_hits(own_node):
    with Engine(own_node.endpoint) as engine:
        assert engine.hits(KEYS) == 0
        engine.store(KEYS[:5])
        wait_for_hits(own_node.endpoint, 5)


def test_a_node_that_freezes_dies_and_comes_back(own_node):
    with Engine(own_node.endpoint) as first:
        first.store(KEYS)
        wait_for_hits(own_node.endpoint, len(KEYS))
        for fail in (own_node.freeze, own_node.kill):
            with Engine(own_node.endpoint, SHORT) as engine:
                fail()
                for _ in range(3):
                    with waits_at_most(SHORT["find_deadline"]):
                        assert engine.hits(KEYS) == 0
                if fail == own_node.freeze:
                    own_node.thaw()
                    wait_for_hits(own_node.endpoint, len(KEYS))
        with Engine(own_node.endpoint) as engine:  # the node is not there
            engine.store(KEYS)
            assert engine.hits(KEYS) == len(KEYS), "LMCache still has its own memory"
