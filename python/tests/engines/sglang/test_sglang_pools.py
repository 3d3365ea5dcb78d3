"""The linker under SGLang's real tree and pools, without a model. The oracle for the bytes of a
page is the description by which SGLang sends them from a prefill engine to a decode engine."""

from sglang_tree import Tree, be_the_only_rank  # before sglang

# isort: split
import ctypes
import random
import types

import pytest
import torch
from deadlines import PATIENT
from full_node import fill
from several_nodes import NODE
from sglang.srt.mem_cache import memory_pool
from sglang.srt.mem_cache.deepseek_v4_memory_pool import DeepSeekV4TokenToKVPool
from sglang.srt.mem_cache.minimax_m3_nvfp4_pool import MiniMaxM3Nvfp4KVPool
from sglang.srt.mem_cache.swa_memory_pool import SWAKVPool
from sglang.srt.runtime_context import get_context
from slow_link import SlowLink
from support.waiting import until
from terrace.engines.core.features import Refusal
from terrace.engines.sglang.internals import hidden_state
from terrace.engines.sglang.linker import saves
from terrace.local_node import LocalNode

TOKENS, FP8, BF16 = 8192, torch.float8_e4m3fn, torch.bfloat16
PROMPT = list(range(1100))


@pytest.fixture(autouse=True)
def _default_options():
    with get_context().override_server_args():
        be_the_only_rank()
        yield


def dense(page=1, dtype=BF16, **more):
    return memory_pool.MHATokenToKVPool(TOKENS, page, dtype, 2, 32, 3, "cpu", False, **more)


def heads_first():
    pool = dense(16, FP8, kv_cache_layout="hnd")
    rows = [(t.data_ptr(), t.nbytes, t[0].nbytes) for t in (*pool.k_buffer, *pool.v_buffer)]
    pool.get_contiguous_buf_infos = lambda: zip(*rows, strict=True)  # SGLang does not send these
    return pool


def sparse(layers=3, **more):
    return memory_pool.DSATokenToKVPool(
        TOKENS, 64, 512, FP8, 64, layers, "cpu", 128, False, 656, **more
    )


def windowed(page):
    return SWAKVPool(TOKENS, TOKENS, page, FP8, 2, 32, [0, 2], [1, 3], "cpu")


def deepseek_v4():
    return DeepSeekV4TokenToKVPool(
        4, TOKENS, TOKENS // 4, TOKENS // 128, TOKENS // 16, TOKENS, 256, 256, FP8, torch.float32,
        torch.float32, 448, 64, 128, 4, "cpu", False, [0, 4, 128, 4],
    )  # fmt: skip


def minimax(kind=memory_pool.MiniMaxSparseKVPool, dtype=BF16, dense_layers=1):
    others = list(range(dense_layers, 3))
    return kind(
        size=TOKENS, page_size=128, dtype=dtype, head_num=2, head_dim=128, idx_head_dim=128,
        dense_layer_ids=list(range(dense_layers)), sparse_layer_ids=others, device="cpu",
        disable_value_sparse_layer_ids=others, start_layer=0, end_layer=3,
    )  # fmt: skip


# The pool, and further arguments of Tree.
POOLS = {
    "DeepSeek V3.2": lambda: (sparse(), {}),
    "shared indexers and a draft": lambda: (
        sparse(skip_topk_layers=[False, True, False]),
        {"drafts": (sparse(1),)},
    ),
    "DeepSeek V4": lambda: (deepseek_v4(), {"window": 128}),
    "MiniMax M3": lambda: (minimax(), {}),
    "MiniMax M3.1": lambda: (minimax(MiniMaxM3Nvfp4KVPool, torch.float4_e2m1fn_x2, 0), {}),
    "fp8 with windows": lambda: (windowed(16), {"window": 128}),
    "heads first": lambda: (heads_first(), {}),
}


class Engine(Tree):
    def __init__(self, endpoint, pool, more=(), **options):
        super().__init__(pool, TOKENS, **dict(more), endpoints=endpoint, **options)
        self._pools = [pool, *dict(more).get("drafts", ())]

    def _pieces(self, tokens, slots, *, last_window):
        """The address and the right bytes of each page of each buffer. Its last token decides."""
        names = ("get_contiguous_buf_infos", "get_state_buf_infos", "get_index_k_state_buf_infos")
        for number, pool in enumerate(self._pools):
            for name in (each for each in names if hasattr(pool, each)):
                own, first = slots, 0
                if self._window and name != names[0]:
                    own = self.allocator.translate_loc_from_full_to_swa(slots)
                    first = last_window * max(0, len(slots) - self._window) // self.page
                pages = (own[:: self.page] // self.page).tolist()
                for i, (address, length, size) in enumerate(
                    zip(*getattr(pool, name)(), strict=True)
                ):
                    for at in range(first, len(pages) if length else 0):
                        seed = f"{number} {name} {i} {tokens[(at + 1) * self.page - 1]}"
                        yield address + pages[at] * size, random.Random(seed).randbytes(size)

    def compute(self, tokens):
        """SGLang's tree keeps the pages that it has, and frees their duplicates."""
        tokens = tokens[: len(tokens) // self.page * self.page]
        slots = self.allocate(len(tokens))
        for address, data in self._pieces(tokens, slots, last_window=False):
            ctypes.memmove(address, data, len(data))
        self.insert(tokens, slots)
        self.until_unlocked()

    def checked_hit(self, tokens, **how):
        slots = self.hit(tokens, **how)
        for address, data in self._pieces(tokens, slots, last_window=True):
            assert ctypes.string_at(address, len(data)) == data
        return len(slots)

    def statistics(self):
        return self.linker._caches.client.statistics()


@pytest.mark.parametrize("name", POOLS)
def test_every_byte_returns_from_a_full_node_and_faults_are_misses(name, caplog):
    with LocalNode(*NODE) as node:
        fill(node)
        for fault, mend in ((node.freeze, node.thaw), (node.kill, node.start)):
            with Engine(node.endpoint, *POOLS[name](), **PATIENT) as writer:
                writer.allocate(3 * writer.page)
                # SGLang looks a request up before it computes it. A full node then expects its KV.
                writer.request(PROMPT).init_next_round_input(writer.cache)
                writer.compute(PROMPT)
            with Engine(node.endpoint, *POOLS[name](), find_deadline=30) as reader:
                assert reader.checked_hit(PROMPT) == len(PROMPT) // reader.page * reader.page
                caplog.clear()
                assert reader.checked_hit(PROMPT, between=fault) == 0
                assert "whose load has failed" in caplog.text
                mend()


@pytest.mark.parametrize("page", [1, 4])
def test_every_path_of_a_growing_tree_hits_in_another_engine(own_node, page):
    draw, numbers, paths = random.Random(page), iter(range(100, 9999)), [list(range(40))]
    with Engine(own_node.endpoint, dense(page), run_tokens=16, **PATIENT) as engine:
        engine.compute(paths[0])
        for _ in range(25):
            shared = draw.choice(paths)[: page * draw.randrange(56 // page)]
            paths.append(
                shared + [next(numbers) for _ in range(page * draw.randint(1, 40 // page))]
            )
            engine.compute(paths[-1])
    with Engine(own_node.endpoint, dense(page), run_tokens=16, **PATIENT) as other:
        for path in paths:
            assert other.checked_hit(path) == len(path) - page, "the last page may name a run"
            other.compute(path[: max(page, draw.randrange(len(path)))])
            assert other.checked_hit([*path, *[0] * 20]) == len(path)
            other.flush()


def test_a_hit_has_runs_and_views_and_is_not_saved_again(own_node):
    with Engine(own_node.endpoint, dense(), **PATIENT) as engine:
        engine.compute(PROMPT)
        engine.flush()
        single = engine.linker._caches.groups[0].own.shards[0].namespace
        assert [len(each.list().wait().entries) for each in (single.runs, single)] == [4, 76]

        def viewed():
            engine.insert(PROMPT, engine.hit([*PROMPT, 0]))
            engine.flush()
            return engine.statistics()["bytes_from_views"] > 0

        gathers = engine.statistics()["gathers"]
        until(viewed, "the device reads the node's memory")
        assert engine.statistics()["gathers"] == gathers


def test_a_window_far_before_the_end_of_a_prompt_is_found(own_node):
    with Engine(own_node.endpoint, windowed(1), {"window": 32}, **PATIENT) as engine:
        engine.compute(PROMPT)
        engine.flush()
        assert engine.checked_hit([*PROMPT, *[0] * 3000]) == len(PROMPT)


def test_a_later_edge_stores_what_a_node_has_lost(own_node, monkeypatch):
    monkeypatch.setattr(saves, "_REPEAT_SECONDS", 0)
    with Engine(own_node.endpoint, dense(16), **PATIENT) as engine:
        engine.compute(PROMPT[:800])
        runs = engine.linker._caches.groups[0].own.shards[0].namespace.runs
        until(lambda: len(runs.list().wait().entries) == 3, "the runs are stored")
        runs.erase(runs.list().wait().entries[0].key).wait().check()
        engine.compute(PROMPT)
        engine.flush()
        assert engine.checked_hit(PROMPT) == 1088


@pytest.mark.timed
def test_a_slow_node_delays_one_load_and_holds_no_pages(caplog):
    options = {"find_deadline": 30, "store_deadline": 600, "staging_mib": 1}
    with SlowLink(*NODE) as link, Engine(link.endpoint, dense(16), **options) as engine:
        until(lambda: (engine.compute(PROMPT), engine.flush(), len(engine.hit(PROMPT)))[2], "a hit")
        link.set_rate(200_000)
        assert [engine.checked_hit(PROMPT) for _ in range(3)] == [0, 0, 0]
        assert caplog.text.count("a load was late") == 1
        until(lambda: engine.statistics()["nodes_up"], "the client has its session")
        link.set_rate(20_000, inbound=True)
        engine.compute(list(range(2000, 8000)))  # returns when the pages are unlocked
        link.set_rate(1e12)
        engine.flush()
    assert engine.linker._guard.errors == 0


def test_engines_with_other_bytes_share_nothing(own_node):
    with Engine(own_node.endpoint, dense(16, FP8), **PATIENT) as engine:
        engine.compute(PROMPT)
    for pool, ours, theirs, hit in (
        (dense(16, FP8), {}, {"port": 4711}, 1088),
        (dense(16, FP8), {"namespace": "other weights"}, {}, 0),
        (dense(16, FP8), {}, {"kv_cache_dtype": "fp8_e5m2"}, 0),
        (heads_first(), {}, {}, 0),
    ):
        with get_context().override_server_args(**theirs):
            be_the_only_rank()
            with Engine(own_node.endpoint, pool, **ours, **PATIENT) as other:
                assert other.checked_hit(PROMPT) == hit


def test_an_unknown_pool_costs_only_the_cache(node, caplog):
    pool = dense(16)
    pool.__class__ = type("NewPool", (type(pool),), {})
    with Engine(node.endpoint, pool) as engine:
        engine.compute(PROMPT)
        engine.flush()
        assert engine.checked_hit(PROMPT) == 0
    assert "caches nothing: the linker does not support a NewPool" in caplog.text


def test_an_engine_with_state_outside_its_pools_is_refused():
    config = types.SimpleNamespace(architectures=["Step5ForCausalLM"])
    with pytest.raises(Refusal, match="Step5"):
        hidden_state.check_model(get_context().server_args, config)


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("speculative_algorithm", "DFLASH"),
        ("enable_megakernel", True),
        ("enable_amd_monokernel", True),
        ("model_forward_backend", "mono"),
    ],
)
def test_an_engine_with_an_unknown_draft_or_a_megakernel_is_refused(option, value):
    if not hasattr(get_context().server_args, option):
        pytest.skip(f"this release has no option {option}")
    with (
        get_context().override_server_args(**{option: value}),
        pytest.raises(Refusal, match=f"{option} = {value}"),
    ):
        hidden_state.check_engine(get_context().server_args)


@pytest.mark.parametrize("wrong", [{"endpoint": "x"}, {"run_tokens": -1}, {"kv_form": "exact"}])
def test_a_wrong_option_stops_the_start(node, wrong):
    with pytest.raises(ValueError, match=next(iter(wrong))):
        Tree(dense(), TOKENS, endpoints=node.endpoint, **wrong)
