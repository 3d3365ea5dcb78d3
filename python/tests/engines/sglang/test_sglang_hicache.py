"""The HiCache backend under SGLang's own controller, threads and host pool. No model, no GPU."""

import contextlib
import copy
import threading

import pytest

# isort: split
import host_platform.sglang_device  # noqa: F401 (before sglang)

# isort: split
import torch
from deadlines import PATIENT, SHORT, operations, waits_at_most
from full_node import full
from refusing_nodes import (
    FAILURES,
    names_limit_and_cure,
    namespaces_fail,
    node_with_room,
    node_with_token,
)
from several_nodes import holders, homes, options_for, running
from sglang.srt.managers.cache_controller import HiCacheController
from sglang.srt.mem_cache.hicache_storage import (
    HiCacheFile,
    PoolHitPolicy,
    PoolName,
    PoolTransfer,
)
from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool, MLATokenToKVPool
from sglang.srt.mem_cache.memory_pool_host import LogicalHostPool
from sglang.srt.mem_cache.pool_host.base import host_memory_budget_scope
from sglang.srt.mem_cache.pool_host.mha import MHATokenToKVPoolHost
from sglang.srt.mem_cache.pool_host.mla import MLATokenToKVPoolHost
from sglang.srt.mem_cache.utils import get_hash_str
from sglang.srt.runtime_context import get_context, get_parallel
from support.waiting import until
from terrace.engines.sglang.hicache import TerraceHiCache
from terrace.engines.sglang.internals.weights import weights
from terrace.local_node import LocalNode

PAGE = 64  # tokens
PAGES = 6
TOKENS = [(7 * i) % 1000 for i in range(PAGES * PAGE)]
HASHES = get_hash_str(TOKENS, None, page_size=PAGE)  # first compiles its C++ code, for 10 s


@pytest.fixture(autouse=True)
def default_options():
    """SGLang's controller reads those of its server."""
    with get_context().override_server_args():
        yield


class Allocator:
    """What the controller asks of the allocator of GPU memory."""

    def __init__(self, pool):
        self.pool = pool

    def get_kvcache(self):
        return self.pool


class Engine:
    """HiCache of one SGLang, with nothing in its host memory."""

    def __init__(self, endpoint, layout="page_first", dtype=torch.float16, rank=(0, 1), **options):
        get_parallel().override_permanently(
            pp_rank=0,
            pp_size=1,
            attn_dcp_size=1,
            attn_dcp_rank=0,
            **dict.fromkeys(("tp_rank", "attn_tp_rank", "moe_tp_rank"), rank[0]),
            **dict.fromkeys(("tp_size", "attn_tp_size", "moe_tp_size"), rank[1]),
        )
        with host_memory_budget_scope(1 << 30):
            device, self.memory = self.pools(layout, dtype)
        self.controller = HiCacheController(
            Allocator(device), self.memory, PAGE, None, threading.Event(),
            storage_backend="dynamic", prefetch_threshold=PAGE, model_name="models/tiny",
            storage_backend_extra_config={
                "backend_name": "terrace", "interface_v1": 1,
                "module_path": "terrace.engines.sglang", "class_name": "TerraceHiCache",
                "endpoints": endpoint, **PATIENT, **options,
            },
        )  # fmt: skip

    def pools(self, layout, dtype):
        device = MHATokenToKVPool(1024, PAGE, dtype, 2, 32, 4, "cpu", False)
        return device, MHATokenToKVPoolHost(
            device.get_device_pool_infos()[0].buffer_info, 2, 0, PAGE, layout,
            pin_memory=False, device_capacity_tokens=1024, start_layer=0, end_layer=4,
        )  # fmt: skip

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.controller.detach_storage_backend()

    def kv(self, number):
        page = self.memory.get_dummy_flat_data_page()
        values = torch.arange(page.numel(), dtype=torch.float32) % 1000 + number
        return values.to(page.dtype)

    def compute(self, indices, number):
        """Puts the KV of a page into host memory."""
        self.memory.set_from_flat_data_page(int(indices[number * PAGE]), self.kv(number))

    def has(self, indices, number):
        page = self.memory.get_data_page(int(indices[number * PAGE]))
        return torch.equal(page.flatten(), self.kv(number))

    def store(self):
        """Returns how many tokens were stored."""
        indices = self.memory.alloc(len(TOKENS))
        for i in range(PAGES):
            self.compute(indices, i)
        self.controller.write_storage(indices, TOKENS, HASHES)
        done = self.controller.ack_backup_queue.get(timeout=10)
        self.memory.free(indices)
        return done.completed_tokens

    def hits(self):
        """How many tokens a request finds and loads. Checks the loaded KV."""
        operation = self.controller.prefetch("request", TOKENS)
        assert self.controller.prefetch_hit_queue.get(timeout=10) is operation
        if not operation.hash_value:
            return 0
        indices = self.memory.alloc(len(operation.hash_value) * PAGE)
        operation.host_indices = indices
        self.controller.prefetch_buffer.put(operation)
        loaded = 0
        while not (ack := self.controller.ack_prefetch_queue.get(timeout=10)).completed_req:
            loaded = ack.completed_tokens
        assert all(self.has(indices, i) for i in range(loaded // PAGE))
        self.memory.free(indices)
        return loaded


@pytest.mark.parametrize("layout", ["page_first", "layer_first", "page_first_direct"])
def test_another_engine_hits(own_node, layout):
    with Engine(own_node.endpoint, layout) as first:
        assert first.hits() == 0
        assert first.store() == len(TOKENS)
        assert first.store() == len(TOKENS), "pages that are stored already are no error"
    with Engine(own_node.endpoint, layout) as second:
        assert second.hits() == len(TOKENS)
        second.controller.storage_backend.clear()
        assert second.hits() == 0


def test_engines_with_other_bytes_share_nothing(own_node):
    with Engine(own_node.endpoint) as first:
        first.store()
    for other in (
        {"dtype": torch.bfloat16},
        {"layout": "layer_first"},
        {"namespace": "other weights"},
    ):
        with Engine(own_node.endpoint, **other) as second:
            assert second.hits() == 0


def test_a_node_that_freezes_dies_and_comes_back(own_node):
    with Engine(own_node.endpoint, **SHORT) as engine:
        wait_for_hits(engine)
        for fail, mend in (
            (own_node.freeze, own_node.thaw),
            (own_node.kill, own_node.start),
        ):
            fail()
            for _ in range(3):
                with waits_at_most(SHORT["find_deadline"]):
                    assert engine.hits() == 0
                with waits_at_most(SHORT["store_deadline"] + 0.01):  # and a second for each GiB
                    assert engine.store() == 0
            mend()
            wait_for_hits(engine)


@pytest.mark.parametrize("form", ["plain", "hot"])
def test_a_conversation_stays_on_one_node_with_all_ranks(monkeypatch, form):
    """Each rank has its own process and client. SGLang looks up what it lacks of a prompt, in
    batches, and stores the prompt and then the answer. It does not look up every second one."""
    monkeypatch.setattr("sglang.srt.managers.cache_controller.STORAGE_BATCH_SIZE", 2)
    tokens = [[number, *TOKENS[1:]] for number in range(20)]
    hashes = [get_hash_str(its, None, page_size=PAGE) for its in tokens]

    def look_up(engine, number, first, end):
        before = hashes[number][:first]
        rest = tokens[number][first * PAGE : end * PAGE]
        engine.controller.prefetch("request", rest, before[-1] if before else None, before)
        return len(engine.controller.prefetch_hit_queue.get(timeout=30).hash_value)

    def back_up(engine, number, first, end):
        indices, its = engine.memory.alloc((end - first) * PAGE), hashes[number]
        engine.controller.write_storage(indices, [], its[first:end], its[:first])
        assert engine.controller.ack_backup_queue.get(timeout=30).completed_tokens == len(indices)
        engine.memory.free(indices)

    with running(3) as nodes, contextlib.ExitStack() as stack:
        where, options = [], {"kv_form": form, **options_for(nodes)}
        for rank in range(2):
            engine = stack.enter_context(Engine("", rank=(rank, 2), **options))
            for number in range(len(tokens)):
                assert number % 2 or look_up(engine, number, 0, 3) == 0
                back_up(engine, number, 0, 3)
                back_up(engine, number, 3, 4)
                assert number % 2 or look_up(engine, number, 4, PAGES) == 0
                back_up(engine, number, 4, PAGES)
            backend = engine.controller.storage_backend
            store = backend._store
            names = [store._names_to_store(backend._names(PoolName.KV, its)) for its in hashes]
            where.append(homes(holders(nodes, store._namespace_of(PoolName.KV), names)))
        assert where[0] == where[1]
        nodes[where[0][0]].kill()
        with operations() as started:
            pages = [look_up(engine, number, 0, PAGES) for number in range(len(tokens))]
        assert pages == [PAGES * (home != where[0][0]) for home in where[0]]
        # After a miss, two more lookups try the former keys.
        assert len(started) == len(tokens) * (2 if form == "hot" else 1) + 2 * pages.count(0)


def test_a_node_that_comes_later(own_node):
    own_node.kill()
    with Engine(own_node.endpoint) as engine:
        assert engine.hits() == 0
        assert engine.store() == 0
        own_node.start()
        wait_for_hits(engine)


def test_a_node_that_is_full():
    with LocalNode("--dram-bytes", "64MiB") as node, Engine(node.endpoint) as engine:
        with full(node):
            assert engine.store() == 0
            assert engine.hits() == 0
        wait_for_hits(engine)


def wait_for_hits(engine):
    until(lambda: engine.store() + engine.hits() == 2 * len(TOKENS), "all tokens hit", 10)


def test_a_configuration_without_interface_v1_is_refused(own_node):
    with pytest.raises(ValueError, match="interface_v1"):
        Engine(own_node.endpoint, interface_v1=0)


def test_pools_of_mixed_attention(own_node, tmp_path):
    """SGLang's own backend for files says which prefixes are usable."""
    keys = [f"{i:064x}" for i in range(PAGES)]
    with Engine(own_node.endpoint) as engine:
        ours, memory = engine.controller.storage_backend, engine.memory
        theirs = HiCacheFile(engine.controller.storage_config, str(tmp_path))
        indices = memory.alloc(len(TOKENS))
        for backend in (ours, theirs):
            for pool in (PoolName.KV, PoolName.SWA):
                backend.register_mem_host_pool_v2(memory, pool)
        # The KV of five pages, but the window has holes.
        for pool, pages in ((PoolName.KV, range(5)), (PoolName.SWA, (0, 1, 3, 4))):
            for i in pages:
                engine.compute(indices, i)
                rows = indices[i * PAGE : (i + 1) * PAGE]
                transfer = PoolTransfer(pool, host_indices=rows, keys=[keys[i]])
                for backend in (ours, theirs):
                    assert backend.batch_set_v2([transfer]) == {pool: [True]}
        for policy in (PoolHitPolicy.ALL_PAGES, PoolHitPolicy.TRAILING_PAGES):
            for window in range(1, 4):
                wish = [PoolTransfer(PoolName.SWA, keys=keys[:window], hit_policy=policy)]
                assert ours.batch_exists_v2(keys, wish) == theirs.batch_exists_v2(keys, wish)
        assert ours.batch_exists_v2(keys, wish).restorable_prefix_pages == [1, 2]
        memory.kv_buffer.zero_()
        got = ours.batch_get_v2([PoolTransfer(PoolName.SWA, host_indices=indices, keys=keys)])
        assert got == {PoolName.SWA: [True, True, False, True, True, False]}
        assert engine.has(indices, 4)
        assert not engine.has(indices, 2)


def test_options_and_weights_in_effect_separate_engines(own_node, tmp_path):
    def hits(store=False, ours=(), **options):
        options = {"model_path": str(tmp_path), "kv_cache_dtype": "fp8_e4m3"} | options
        with (
            get_context().override_server_args(**options),
            Engine(own_node.endpoint, **dict(ours)) as engine,
        ):
            return engine.store() if store else engine.hits()

    adapter = tmp_path / "adapter"
    adapter.mkdir()
    with_adapter = {"lora_paths": [f"support={adapter}"]}
    for folder in (tmp_path, adapter):
        (folder / "model.safetensors").write_bytes(b"first")
    assert hits(store=True) == hits(store=True, **with_adapter) == len(TOKENS)
    assert hits(port=4711, random_seed=5) == hits(**with_adapter) == len(TOKENS)
    assert hits(kv_cache_dtype="fp8_e5m2") == 0
    assert hits(json_model_override_args='{"rope_theta": 5}') == 0
    if hasattr(get_context().server_args, "hicache_mamba_dtype"):  # since 1.0.2
        assert hits(hicache_mamba_dtype="int8") == 0
        assert hits(speculative_token_map_record_path="/a", mm_decode_slots=3) == len(TOKENS)
    ignoring = {"ours": {"ignore_options": ["--context-length"]}}
    assert hits(store=True, **ignoring) == hits(context_length=99, **ignoring) == len(TOKENS)
    assert hits(context_length=99) == 0
    (adapter / "model.safetensors").write_bytes(b"again")
    assert hits(**with_adapter) == 0
    (tmp_path / "model.safetensors").write_bytes(b"again")
    assert hits() == 0


def test_an_engine_whose_weights_are_unknown_says_so(own_node, caplog):
    with Engine(own_node.endpoint):
        assert "cannot tell which weights" in caplog.text


def test_new_weights_leave_the_old_keys(own_node, monkeypatch):
    from sglang.srt.model_executor.model_runner_components.weight_updater import WeightUpdater

    with Engine(own_node.endpoint) as engine:
        monkeypatch.setattr(weights(), "_own", copy.copy(weights()._own))
        engine.store()
        with contextlib.suppress(AttributeError):  # there is no model to update
            WeightUpdater.update_weights_from_tensor(None, [])
        assert engine.hits() == 0
        wait_for_hits(engine)


def test_ranks_with_the_same_kv_keep_their_own_heads_of_a_draft_model(own_node):
    """MLA with a draft model without it. SGLang asks the backend whether each rank may store."""
    keys, indices = [f"{i:064x}" for i in range(PAGES)], torch.arange(len(TOKENS))
    draft = [PoolTransfer(PoolName.DRAFT, host_indices=indices, keys=keys)]

    class MlaEngine(Engine):
        def __init__(self, rank):
            self.rank = rank
            super().__init__(own_node.endpoint, rank=(rank, 2))
            self.backend = self.controller.storage_backend
            _, self.memory = super().pools("page_first", torch.float16)
            self.backend.register_mem_host_pool_v2(self.memory, PoolName.DRAFT)

        def pools(self, layout, dtype):
            device = MLATokenToKVPool(1024, PAGE, dtype, 160, 32, 3, "cpu", False)
            return device, MLATokenToKVPoolHost(
                device.get_device_pool_infos()[0].buffer_info, 2, 0, PAGE, layout, pin_memory=False,
                device_capacity_tokens=1024, start_layer=0, end_layer=3, target_layer_num=3,
            )  # fmt: skip

        def kv(self, number):
            return super().kv(number + 50 * self.rank)

    for rank in range(2):
        with host_memory_budget_scope(1 << 30), MlaEngine(rank) as engine:
            assert engine.backend.rank_keyed_mha_drafts is True
            assert engine.backend.batch_get_v2(draft) == {PoolName.DRAFT: [False] * PAGES}
            for number in range(PAGES):
                engine.compute(indices, number)
            assert engine.backend.batch_set_v2(draft) == {PoolName.DRAFT: [True] * PAGES}
            engine.memory.kv_buffer.zero_()
            assert engine.backend.batch_get_v2(draft) == {PoolName.DRAFT: [True] * PAGES}
            assert all(engine.has(indices, number) for number in range(PAGES))
            assert engine.backend._names(PoolName.KV, ["page"]) == [b"page.kv"], "it is shared"


def test_an_unexpected_error_is_a_counted_miss(own_node, monkeypatch):
    with Engine(own_node.endpoint) as engine:
        backend = engine.controller.storage_backend
        engine.store()
        for method in ("_find", "_memory"):
            with monkeypatch.context() as patch:
                patch.setattr(backend, method, lambda *_: 1 / 0)
                assert engine.hits() == 0
        assert backend._guard.errors == 2
        assert engine.hits() == len(TOKENS)


def test_a_pool_without_addresses_is_refused_at_the_start(node, monkeypatch, caplog):
    def refuse(_indices):
        raise NotImplementedError("side states")

    with Engine(node.endpoint) as engine, host_memory_budget_scope(1 << 30):
        _, states = engine.pools("page_first", torch.float16)
        monkeypatch.setattr(states, "get_page_buffer_meta", refuse)
        engine.controller.storage_backend.register_mem_host_pool_v2(states, PoolName.MAMBA)
        assert "caches nothing: SGLang gives no addresses for its pool mamba" in caplog.text
        assert engine.store() == engine.hits() == 0


def test_a_kv_pool_without_bytes_and_pools_with_other_names(own_node):
    """As with DeepSeek V4, and with the windows of SGLang 1.0."""
    keys = [f"{i:064x}" for i in range(PAGES)]
    with Engine(own_node.endpoint) as engine:
        ours, indices = engine.controller.storage_backend, engine.memory.alloc(len(TOKENS))
        ours.register_mem_host_pool_v2(LogicalHostPool(1024, PAGE), PoolName.KV)
        ours.register_mem_host_pool_v2(engine.memory, "window_4096")
        wish = [PoolTransfer("window_4096", hit_policy=PoolHitPolicy.ALL_PAGES)]
        assert ours.batch_exists_v2(keys, wish).kv_hit_pages == 0
        assert ours.batch_set_v1(keys[:4], indices[: 4 * PAGE]) == [True] * 4
        stored = PoolTransfer("window_4096", host_indices=indices[: 4 * PAGE], keys=keys[:4])
        assert ours.batch_set_v2([stored]) == {"window_4096": [True] * 4}
        assert ours.batch_exists_v2(keys, wish).kv_hit_pages == 4
        assert ours.batch_get_v1(keys[:4], indices[: 4 * PAGE]) == [True] * 4


@pytest.mark.parametrize(("room", "form"), [(0, "plain"), (1, "plain"), (1, "exact")])
def test_a_table_of_namespaces_that_is_full_or_fills(room, form, caplog):
    """One namespace is enough for hits."""
    with node_with_room(room) as node, Engine(node.endpoint, kv_form=form) as engine:
        assert engine.store() == engine.hits() == room * len(TOKENS)
    assert names_limit_and_cure(caplog.messages)


@pytest.mark.parametrize("error", FAILURES[-3:])
def test_no_failure_of_a_namespace_stops_the_start(node, error, caplog):
    with namespaces_fail(error), Engine(node.endpoint) as engine:
        assert engine.store() == engine.hits() == 0
    assert "Terrace caches nothing" in caplog.text


@pytest.mark.parametrize("name", ["unified_suffixes", "unified_pool_plans", "kv_sharded_store"])
def test_a_kind_of_store_that_the_adapter_lacks_costs_only_the_cache(
    node, name, monkeypatch, caplog
):
    usual = TerraceHiCache.__init__

    def start(self, config, *more):
        setattr(config, name, ["set"])
        usual(self, config, *more)

    monkeypatch.setattr(TerraceHiCache, "__init__", start)
    with Engine(node.endpoint) as engine:
        assert engine.store() == engine.hits() == 0
    assert any("caches nothing" in line and name in line for line in caplog.messages)


def test_a_refused_token_stops_the_start(tmp_path):
    with node_with_token(tmp_path) as node, pytest.raises(ValueError, match="token"):
        Engine(node.endpoint, token="wrong")
