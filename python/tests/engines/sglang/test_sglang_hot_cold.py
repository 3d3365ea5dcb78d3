"""The option kv_form under SGLang's own controller. The oracles are the bits that were computed,
and for hot parts the largest error that their bits allow."""

import pytest
import terrace
from deadlines import SHORT, waits_at_most
from terrace.engines.core.options import read_options
from test_sglang_hicache import (
    HASHES,
    PAGE,
    PAGES,
    TOKENS,
    Engine,
    default_options,  # noqa: F401 (a fixture)
    wait_for_hits,
)

# isort: split
# The import above prepares SGLang.
import torch
from sglang.srt.mem_cache.hicache_storage import PoolHitPolicy, PoolName, PoolTransfer
from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool, MLATokenToKVPool
from sglang.srt.mem_cache.pool_host.base import host_memory_budget_scope
from sglang.srt.mem_cache.pool_host.mha import AsymmetricMHATokenToKVPoolHost, MHATokenToKVPoolHost
from sglang.srt.mem_cache.pool_host.mla import MLATokenToKVPoolHost

ALL = len(TOKENS)


class OtherPool(MHATokenToKVPoolHost):
    """Its pages have bytes beside K and V, as those with scales do."""

    scale = torch.zeros(64)

    def get_page_buffer_meta(self, indices):
        addresses, lengths = super().get_page_buffer_meta(indices)
        each, scale = len(addresses) * PAGE // len(indices), (self.scale.data_ptr(), 256)
        pieces = list(zip(addresses, lengths, strict=True))
        pages = [[*pieces[first : first + each], scale] for first in range(0, len(pieces), each)]
        return tuple(zip(*(piece for page in pages for piece in page), strict=True))


class KvEngine(Engine):
    """Its KV has a scale for each channel of K and each token of V, so hot parts are only close if
    the adapter has found the right axes."""

    def __init__(self, node, form, kind="mha", layout="page_first", dtype=torch.bfloat16, **more):
        self.kind, self.exact = kind, []
        super().__init__(node.endpoint, layout, dtype, kv_form=form, **more)
        self.backend = self.controller.storage_backend

    def pools(self, layout, dtype):
        more = {"device_capacity_tokens": 1024, "start_layer": 0, "end_layer": 3}
        if self.kind == "mla":
            device = MLATokenToKVPool(1024, PAGE, dtype, 160, 32, 3, "cpu", False)
            host, more["target_layer_num"] = MLATokenToKVPoolHost, 3
        else:
            v_size = 32 if self.kind == "narrow v" else 96
            device = MHATokenToKVPool(1024, PAGE, dtype, 2, 96, 3, "cpu", False, v_head_dim=v_size)
            hosts = {"narrow v": AsymmetricMHATokenToKVPoolHost, "other": OtherPool}
            host = hosts.get(self.kind, MHATokenToKVPoolHost)
        info = device.get_device_pool_infos()[0].buffer_info
        return device, host(info, 2, 0, PAGE, layout, pin_memory=False, **more)

    def planes(self, indices, number):
        """K and V of a page: its memory, its values, and their largest error in a hot part."""
        first, random = int(indices[number * PAGE]), torch.Generator().manual_seed(number)
        buffers = [self.memory.kv_buffer] if self.kind == "mla" else self.memory.kv_buffer
        for v, buffer in enumerate(buffers):
            if self.memory.layout in ("layer_first", "page_first"):
                page = buffer.narrow(int(self.memory.layout == "layer_first"), first, PAGE)
            else:
                page = buffer[first // PAGE]
            shared = -1 if v else page.shape.index(PAGE)  # no other axis has this size
            scale = 2 ** (8 * torch.rand(page.narrow(shared, 0, 1).shape, generator=random) - 4)
            values = (scale * torch.randn(page.shape, generator=random)).to(page.dtype)
            yield page, values, values.float().abs().amax(shared, True) / (8 if v else 32)

    def compute(self, indices, number):
        for page, values, _ in self.planes(indices, number):
            page.copy_(values)

    def has(self, indices, number):
        planes = list(self.planes(indices, number))
        self.exact.append(
            all(torch.equal(a.view(torch.uint8), b.view(torch.uint8)) for a, b, _ in planes)
        )
        return all(((a.float() - b.float()).abs() <= most).all() for a, b, most in planes)

    def loads(self):
        """For each page that a request loads, whether it is exact. All are close."""
        self.memory.alloc(PAGE)  # not the pages of the writer
        self.exact = []
        self.hits()
        return self.exact

    def chunks(self):
        counts = self.backend._store.client.statistics()
        return counts["chunks_coded"], counts["chunks_exact"], counts["chunks_hot"]

    def add_pool(self, name, kind):
        self.kind, own = kind, self.kind
        with host_memory_budget_scope(1 << 30):
            _, pool = self.pools("page_first", torch.bfloat16)
        self.kind = own
        self.backend.register_mem_host_pool_v2(pool, name)
        return pool


@pytest.fixture
def options(request):
    return {"namespace": request.node.name}


@pytest.mark.parametrize(
    ("kind", "layout", "dtype"),
    [
        ("mha", "layer_first", torch.bfloat16),
        ("mha", "page_first", torch.float16),
        ("mha", "page_first_direct", torch.bfloat16),
        ("mha", "page_head", torch.bfloat16),
        ("narrow v", "page_first", torch.bfloat16),
        ("mla", "layer_first", torch.float16),
        ("mla", "page_first", torch.bfloat16),
        ("mla", "page_first_direct", torch.bfloat16),
    ],
)
def test_exact_gives_the_bits_and_hot_is_close(node, options, monkeypatch, *, kind, layout, dtype):
    monkeypatch.setattr("sglang.srt.managers.cache_controller.STORAGE_BATCH_SIZE", 4)
    with KvEngine(node, "exact", kind, layout, dtype, **options) as exact:
        assert exact.store() == exact.store() == ALL
        assert exact.loads() == [True] * PAGES
        assert exact.chunks() == (2 * PAGES, PAGES, 0)
    with KvEngine(node, "hot", kind, layout, dtype, **options) as hot:
        assert hot.loads() == [True, False, False, False, False, True]
        assert hot.chunks() == (0, 2, 4)


def test_only_hot_engines_read_what_a_hot_engine_stores(node, options):
    """Beside the KV, each engine has a window that is coded and a state that stays plain."""
    pools = {PoolName.SWA: "mha", PoolName.MAMBA: "other"}
    wish = [PoolTransfer(name, hit_policy=PoolHitPolicy.ALL_PAGES) for name in pools]
    indices = torch.arange(ALL)

    def run(form, stores=0):
        """Stores so many pages. Returns how many each pool finds, and loads."""
        with KvEngine(node, form, **options) as engine:
            memory = {name: engine.add_pool(name, kind) for name, kind in pools.items()}
            memory[PoolName.KV] = engine.memory
            for name, pool in memory.items():
                pool.kv_buffer.fill_(1 if form == "hot" else 2)
                engine.backend.batch_set_v2(
                    [
                        PoolTransfer(
                            name, host_indices=indices[: stores * PAGE], keys=HASHES[:stores]
                        )
                    ]
                )
                pool.kv_buffer.zero_()
            got = engine.backend.batch_get_v2(
                [PoolTransfer(name, host_indices=indices, keys=HASHES) for name in memory]
            )
            writers = [
                pool.kv_buffer[0, : sum(got[name]) * PAGE : PAGE, 0, 0, 0].round().tolist()
                for name, pool in memory.items()
            ]
            assert writers[0] == writers[1] == writers[2]
            assert engine.backend.batch_exists_v2(HASHES, wish).kv_hit_pages == len(writers[0])
            assert engine.chunks()[0] == 2 * stores
            return writers[0]

    assert run("hot", stores=5) == [1] * 5
    assert run("auto") == run("plain") == []
    assert run("exact", stores=2) == run("auto") == [2, 2]
    assert run("hot") == [2, 2, 1, 1, 1]


def test_a_load_behind_the_first_page_and_before_the_last_is_all_hot(node, options):
    with KvEngine(node, "hot", **options) as engine:
        engine.store()
        longer = [*TOKENS[PAGE:], *TOKENS[:PAGE]]
        operation = engine.controller.prefetch("request", longer, HASHES[0])
        engine.controller.prefetch_hit_queue.get(timeout=10)
        operation.host_indices = engine.memory.alloc(ALL - PAGE)
        engine.controller.prefetch_buffer.put(operation)
        assert engine.controller.ack_prefetch_queue.get(timeout=10).completed_tokens == ALL - PAGE
        assert engine.chunks() == (PAGES, 0, PAGES - 1)


def test_a_missing_cold_part_is_a_miss_until_the_next_store(node, options):
    with KvEngine(node, "exact", **options) as engine:
        engine.store()
        coded = engine.backend._store._namespace_of(PoolName.KV)
        key = coded.raw_keys(engine.backend._names(PoolName.KV, HASHES[2:3]))
        coded.erase(terrace.cold_keys(key)).wait().check()
        assert engine.loads() == [True] * 2
        assert engine.backend.batch_get_v1(HASHES, torch.arange(ALL)) == [i != 2 for i in range(6)]
        with KvEngine(node, "hot", **options) as hot:
            assert len(hot.loads()) == PAGES
        engine.store()
        assert engine.loads() == [True] * PAGES
        engine.backend.clear()
        assert not coded.list().wait().check().entries


def test_pages_take_turns_in_the_ring_and_a_failed_node_is_a_miss(own_node, monkeypatch):
    monkeypatch.setattr("terrace.engines.core.coded_store._RING_BYTES_MIN", 0)
    monkeypatch.setattr("terrace.engines.core.coded_store._RING_PAGES", 5)
    with KvEngine(own_node, "hot", **SHORT) as engine:
        wait_for_hits(engine)
        for fail in (own_node.freeze, own_node.kill):
            fail()
            with waits_at_most(SHORT["find_deadline"]):
                assert engine.hits() == 0
            with waits_at_most(SHORT["store_deadline"] + 0.01):  # and a second for each GiB
                assert engine.store() == 0
            assert not any(engine.backend.batch_get_v1(HASHES, torch.arange(ALL)))
        own_node.start()
        wait_for_hits(engine)


def test_another_type_stays_plain_and_says_so(node, options, caplog):
    with KvEngine(node, "plain", dtype=torch.float32, **options) as plain:
        plain.store()
    with KvEngine(node, "hot", dtype=torch.float32, **options) as hot:
        hot.backend.register_mem_host_pool_v2(hot.memory, PoolName.KV)  # as with several pools
        assert hot.loads() == [True] * PAGES
    assert caplog.text.count("the pool kv stays plain: its type is torch.float32") == 1


def test_wrong_forms_are_refused(node):
    with pytest.raises(ValueError, match="kv_form is 'warm'; it must be one of plain, exact, hot"):
        KvEngine(node, "warm")
    with pytest.raises(ValueError, match=r'no option "kv_form" here.*opaque bytes'):
        read_options({"kv_form": "exact"})  # of the vLLM tier and LMCache
    with KvEngine(node, "hot") as engine:
        given = engine.controller.storage_config.extra_config | {"kv_form": "exact"}
        engine.controller.detach_storage_backend()
        with pytest.raises(ValueError, match='Restart it for the kv_form "exact"'):
            engine.controller.attach_storage_backend("dynamic", PAGE, "models/tiny", given)
