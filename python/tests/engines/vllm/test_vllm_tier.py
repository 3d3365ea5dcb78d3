"""The secondary tier "terrace" under vLLM's own TieringOffloadingManager. No model, no GPU."""

import dataclasses
import hashlib
import inspect
import itertools
import time
import types

import numpy
import pytest
from support.waiting import step_until

pytest.importorskip(
    "vllm",
    reason="pip install --no-deps -r python/tests/requirements-engines.txt",
    exc_type=ImportError,
)
from deadlines import PATIENT, SHORT, never_blocks, operations, waits_at_most
from full_node import full
from hidden_names import chosen, hide, probed_names
from matrix.processes import in_own_process
from refusing_nodes import (
    FAILURES,
    names_limit_and_cure,
    namespaces_fail,
    node_with_room,
    node_with_token,
)
from several_nodes import holders, homes, options_for, running
from terrace.engines.core.engine_store import EngineStore
from terrace.engines.vllm import plugin as vllm_plugin
from terrace.engines.vllm import tier as vllm_tier
from terrace.engines.vllm.internals import tier as internals
from terrace.local_node import LocalNode
from vllm.v1.kv_offload import base
from vllm.v1.kv_offload import config as vllm_config
from vllm.v1.kv_offload.base import LookupResult, ReqContext, ScheduleEndContext, make_offload_key
from vllm.v1.kv_offload.tiering.factory import SecondaryTierFactory
from vllm.v1.kv_offload.tiering.spec import TieringOffloadingSpec
from vllm_checks import vllm_log

PAGE = 64 << 10  # one block of 32 tokens of a small model
CHUNKS = 8
KEYS = [make_offload_key(hashlib.sha256(bytes([i])).digest(), 0) for i in range(CHUNKS)]
ABSENT = make_offload_key(bytes(32), 0)
engines = itertools.count()
requests = itertools.count()


def make(kind, **values):
    """A dataclass of which this release of vLLM may have other fields."""
    names = {field.name for field in dataclasses.fields(kind)}
    return kind(**{name: value for name, value in values.items() if name in names})


def offloading_config(tier, dtype):
    return make(
        vllm_config.OffloadingConfig,
        groups=(
            make(
                vllm_config.OffloadingGroupConfig,
                tokens_per_block=32, layer_names=("layer",), group_id=0,
            ),
        ),
        worker_kv_bytes_per_block=PAGE,
        enable_kv_cache_events=False,
        extra_config={"cpu_bytes_to_use": 32 * PAGE, "secondary_tiers": [tier]},
        engine_id=f"terrace-test-{time.monotonic_ns()}-{next(engines)}",
        model=make(vllm_config.OffloadingModelConfig, name="models/tiny", dtype=dtype),
        cache=make(vllm_config.OffloadingCacheConfig, tokens_per_hash=32, blocks_per_chunk=1),
        parallel=make(
            vllm_config.OffloadingParallelConfig,
            rank=0, world_size=1, local_world_size=1, tp_size=1, pp_size=1, pcp_size=1, dcp_size=1,
            data_parallel_index=0, data_parallel_size=1, data_parallel_rank_local=None,
            is_parallelism_agnostic=True,
        ),
        kv_cache_layout="LBHNC",
    )  # fmt: skip


class Section:
    def __init__(self, **values):
        vars(self).update(values)


def engine_config():
    """What the tier reads of vLLM's configuration, for a text model with dummy weights."""
    model = Section(
        model="models/tiny", revision=None, model_weights="", is_multimodal_model=False,
        enable_prompt_embeds=False,
    )  # fmt: skip
    return Section(
        model_config=model, load_config=Section(load_format="dummy"), instance_id="",
        speculative_config=None, lora_config=None,
    )  # fmt: skip


class Scheduler:
    """Does with the manager what vLLM's scheduler and worker do. A new one has an empty pool."""

    def __init__(self, endpoint, dtype="float32", **options):
        tier = {"type": "terrace", "endpoints": endpoint, **PATIENT, **options}
        self.vllm_config = engine_config()  # the tier finds it on the stack
        self.manager = TieringOffloadingSpec(offloading_config(tier, dtype)).get_manager()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.manager.shutdown()

    def begin(self, request=None):
        """The tier finds vLLM's `request` on the stack."""
        context = ReqContext(f"request {next(requests)}")
        self.manager.on_new_request(context)
        return context

    def step(self):
        none = dict.fromkeys(inspect.signature(ScheduleEndContext).parameters, ())
        self.manager.on_schedule_end(ScheduleEndContext(**none))
        time.sleep(0.002)

    def rows(self):
        return numpy.asarray(self.manager.primary_tier.get_kv_memoryview()).view(numpy.uint8)

    def compute(self, keys=KEYS, request=None):
        """The model computes the KV of the keys, and vLLM offloads it."""
        request = request or self.begin()
        given = {}
        if "trigger" in inspect.signature(self.manager.prepare_store).parameters:  # since 0.35
            given["trigger"] = base.StoreTrigger.ON_COMPUTE
        store = self.manager.prepare_store(keys, request, **given)
        for key, slot in zip(store.keys_to_store, slots(store.store_spec), strict=True):
            self.rows()[slot] = row_of(key)
        self.manager.complete_store(keys, request, **given)
        self.manager.on_request_finished(request)
        while self.manager.has_pending_work():
            self.step()

    def empty_pool(self):
        """As eviction would. The manager's own reset_cache() may mean new weights."""
        self.manager.primary_tier.reset_cache()

    def look_up(self, keys, request):
        """Steps until vLLM knows which keys it can load."""
        end = time.monotonic() + 10
        while time.monotonic() < end:
            found = [self.manager.lookup(key, request) for key in keys]
            if LookupResult.RETRY not in found and hasattr(self.manager, "commit_hits"):
                hits = [
                    k for k, one in zip(keys, found, strict=True) if one is not LookupResult.MISS
                ]
                self.manager.commit_hits(hits, request)  # since 0.36 only this starts their loads
            if not {LookupResult.RETRY, LookupResult.HIT_PENDING} & set(found):
                return [one is LookupResult.HIT for one in found]
            self.step()
        raise AssertionError(f"requests wait for ever: {found}")

    def hits(self, keys):
        """Which keys a new request finds. Checks the bytes of those."""
        request = self.begin()
        found = self.look_up(keys, request)
        hit = [key for key, one in zip(keys, found, strict=True) if one]
        if hit:
            load = self.manager.prepare_load(hit, request)
            for key, slot in zip(hit, slots(load), strict=True):
                assert (self.rows()[slot] == row_of(key)).all()
            self.manager.complete_load(hit, request)
        self.manager.on_request_finished(request)
        return found


def row_of(key):
    return numpy.random.default_rng(list(key)).integers(0, 256, PAGE, numpy.uint8)


def slots(spec):
    return spec.chunk_ids if hasattr(spec, "chunk_ids") else spec.block_ids


@pytest.fixture(autouse=True)
def plugin():
    vllm_plugin.register()
    vllm_plugin.register()  # vLLM may load plug-ins twice
    assert "terrace" in SecondaryTierFactory._registry


@pytest.fixture(autouse=True)
def only_own_operations(monkeypatch):
    """Tests count operations. The records of identities would add some, and so would the former
    identity before vLLM 0.36."""
    monkeypatch.setattr(vllm_tier, "_LAST_FORMER_RELEASE", (0, 0))
    monkeypatch.setattr(EngineStore, "publish", lambda *_: None)


def test_another_engine_hits(own_node):
    with Scheduler(own_node.endpoint) as first:
        assert not any(first.hits(KEYS))
        first.compute()
    with Scheduler(own_node.endpoint) as second:
        assert second.hits([*KEYS, ABSENT]) == [True] * CHUNKS + [False]


def test_engines_with_other_bytes_share_nothing(own_node):
    with Scheduler(own_node.endpoint) as first:
        first.compute()
    for other in ({"dtype": "float16"}, {"namespace": "other weights"}):
        with Scheduler(own_node.endpoint, **other) as second:
            assert not any(second.hits(KEYS))


def test_after_a_reset_an_engine_shares_nothing_with_earlier_weights(own_node):
    with Scheduler(own_node.endpoint) as engine:
        engine.compute()
        engine.manager.reset_cache()
        getattr(engine.manager, "on_reset_flushed", lambda: None)()  # since 0.36
        assert not any(engine.hits(KEYS))
        engine.compute()
        engine.empty_pool()
        assert all(engine.hits(KEYS))


def test_a_node_that_freezes_dies_and_comes_back(own_node):
    with Scheduler(own_node.endpoint) as first:
        first.compute()
    for fail, mend in ((own_node.freeze, own_node.thaw), (own_node.kill, own_node.start)):
        with Scheduler(own_node.endpoint, **SHORT) as engine, never_blocks():
            fail()
            for _ in range(3):
                with waits_at_most(SHORT["find_deadline"]):
                    assert not any(engine.hits(KEYS))
            engine.compute()  # stores fail, but not the request
            engine.empty_pool()
            mend()
            wait_for_hits(engine)


def wait_for_hits(engine):
    def store():  # a new node is empty
        engine.compute()
        engine.empty_pool()

    step_until(lambda: all(engine.hits(KEYS)), store, "all keys hit", 10)


def test_a_node_that_is_full():
    with (
        LocalNode("--dram-bytes", "64MiB") as node,
        Scheduler(node.endpoint) as engine,
    ):
        with full(node):
            engine.compute()
            engine.empty_pool()
            assert not any(engine.hits(KEYS))
        wait_for_hits(engine)


def test_a_chunk_that_is_lost_after_the_lookup_is_a_miss(own_node):
    """Else its request would ask for ever."""
    with Scheduler(own_node.endpoint) as first:
        first.compute()
    with Scheduler(own_node.endpoint) as second:
        request = second.begin()
        while second.manager.lookup(KEYS[0], request) is LookupResult.RETRY:
            second.step()
        (tier,) = second.manager.secondary_tiers
        assert tier._store.erase([KEYS[0].hex().encode()]).wait() == [True]
        assert second.look_up([KEYS[0]], request) == [False]
        second.manager.on_request_finished(request)


def test_a_node_that_was_never_there(own_node):
    own_node.kill()
    with Scheduler(own_node.endpoint) as engine, never_blocks():
        engine.compute()
        engine.empty_pool()
        assert not any(engine.hits(KEYS))


def test_a_conversation_stays_on_one_node():
    """vLLM has the first turn in its own cache, so it names only the chunks of the second. Every
    second conversation is stored without a lookup."""
    hashes = [[hashlib.sha256(bytes([n, i])).digest() for i in range(4)] for n in range(20)]
    keys = [[make_offload_key(each, 0) for each in its] for its in hashes]
    with running(3) as nodes, Scheduler("", **options_for(nodes)) as engine:
        with operations() as started, never_blocks():
            for end in (2, 4):
                for number, its in enumerate(keys):
                    theirs = types.SimpleNamespace(
                        lora_request=None,
                        block_hashes=hashes[number][:end],
                        num_prompt_tokens=32 * end,
                    )
                    request = engine.begin(theirs)
                    if number % 2:
                        assert not any(engine.look_up(its[end - 2 : end], request))
                    engine.compute(its[end - 2 : end], request)
        assert [one.call for one in started] == ["lookup_prompt", "put"] * 2 * len(keys)
        (tier,) = engine.manager.secondary_tiers
        names = [[key.hex().encode() for key in its] for its in keys]
        where = homes(holders(nodes, tier._store.namespace, names))
        engine.empty_pool()
        nodes[where[0]].kill()
        assert [engine.hits(its) for its in keys] == [[home != where[0]] * 4 for home in where]


def test_an_unexpected_error_is_a_counted_miss(own_node, monkeypatch):
    with Scheduler(own_node.endpoint) as engine:
        engine.compute()
        (tier,) = engine.manager.secondary_tiers
        for method in ("_found", "_ask", "_start"):
            engine.empty_pool()
            with monkeypatch.context() as patch:
                patch.setattr(tier, method, lambda *_: 1 / 0)
                errors = tier._guard.errors
                assert not any(engine.hits(KEYS))
                assert tier._guard.errors > errors
        assert all(engine.hits(KEYS))


def test_each_missing_name_leaves_a_tier_that_misses(own_node):
    def without(name):
        hide(*name)
        with vllm_log() as log, Scheduler(own_node.endpoint) as engine:
            engine.compute()
            engine.empty_pool()
            return any(engine.hits(KEYS)), sum("Terrace caches nothing" in line for line in log)

    with probed_names() as probed, Scheduler(own_node.endpoint):
        assert len(probed) > 15
    for name in chosen(probed, 4):
        assert in_own_process(without, name) == (False, 1), name


def test_a_tier_that_finds_no_configuration_misses(own_node, monkeypatch):
    monkeypatch.setattr(internals, "find_in_callers", lambda *_: None)
    with vllm_log() as log, Scheduler(own_node.endpoint) as engine:
        engine.compute()
        engine.empty_pool()
        assert not any(engine.hits(KEYS))
    assert any("caches nothing" in line and "configuration" in line for line in log)


def test_an_unknown_option_is_refused(own_node):
    with pytest.raises(ValueError, match='no option "find_timeout"'):
        Scheduler(own_node.endpoint, find_timeout=1)


def test_a_full_table_of_namespaces_leaves_a_tier_that_misses():
    with node_with_room(0) as node, vllm_log() as log, Scheduler(node.endpoint) as engine:
        engine.compute()
        engine.empty_pool()
        assert not any(engine.hits(KEYS))
    assert names_limit_and_cure(log, "Terrace caches nothing")


@pytest.mark.parametrize("error", FAILURES)
def test_no_failure_of_a_namespace_stops_the_start(node, error):
    with namespaces_fail(error), vllm_log() as log, Scheduler(node.endpoint) as engine:
        assert not any(engine.hits(KEYS))
    assert any("Terrace caches nothing" in line and "as if by" in line for line in log)


def test_a_refused_token_stops_the_start(tmp_path):
    with node_with_token(tmp_path) as node, pytest.raises(ValueError, match="token"):
        Scheduler(node.endpoint, token="wrong")
