"""SGLang's real tree of prefixes, allocator and KV pools over the linker, without a model. The
methods make the calls that SGLang's scheduler makes for one request."""

import host_platform.sglang_device  # noqa: F401 (before sglang)

# isort: split
import functools
import itertools
import time
import types
from array import array

import torch
from sglang.srt.managers.req import Req
from sglang.srt.mem_cache import allocator
from sglang.srt.mem_cache.allocator.swa import SWATokenToKVPoolAllocator
from sglang.srt.mem_cache.base_prefix_cache import InsertParams
from sglang.srt.mem_cache.cache_init_params import CacheInitParams
from sglang.srt.mem_cache.kv.plan import TREE_TOKEN, TREE_WINDOW, TreeSlot
from sglang.srt.mem_cache.memory_pool import ReqToTokenPool
from sglang.srt.mem_cache.radix_cache import RadixKey
from sglang.srt.mem_cache.unified_cache.linker_attachment import LinkerAttachment
from sglang.srt.mem_cache.unified_cache.linker_factory import create_unified_cache_linker
from sglang.srt.mem_cache.unified_radix_cache import UnifiedRadixCache
from sglang.srt.runtime_context import get_parallel
from sglang.srt.sampling.sampling_params import SamplingParams
from support.waiting import step_until

_IDS = map(str, itertools.count())


def be_the_only_rank():
    kinds = ("pp", "tp", "attn_tp", "moe_tp", "attn_dcp")
    get_parallel().override_permanently(
        **{f"{kind}_rank": 0 for kind in kinds}, **{f"{kind}_size": 1 for kind in kinds}
    )


class Tree:
    """`tokens`: what the pool holds. `options`: of the linker."""

    # The linker takes this object for a scheduler without requests.
    forward_ct = 0
    inflight_steps = ()
    running_batch = None
    last_batch = None
    request_lists = dict

    def __init__(self, pool, tokens, *, window=None, drafts=(), **options):
        self.pool, self.page, self._window = pool, pool.page_size, window
        common, slots = (
            (pool.dtype, "cpu", pool, False),
            [TreeSlot(component="FULL", family=TREE_TOKEN)],
        )
        if window:
            self.allocator = SWATokenToKVPoolAllocator(tokens, tokens, self.page, *common)
            slots.append(TreeSlot(component="SWA", family=TREE_WINDOW, window=window))
        elif self.page == 1:
            self.allocator = allocator.TokenToKVPoolAllocator(tokens, *common)
        else:
            self.allocator = allocator.PagedTokenToKVPoolAllocator(tokens, self.page, *common)
        params = CacheInitParams(
            False, ReqToTokenPool(4, tokens, "cpu", False), self.allocator, self.page,
            sliding_window_size=window, tree_slots=tuple(slots), mtp_draft_device_pools=drafts,
        )  # fmt: skip
        self.cache = UnifiedRadixCache(params)
        config = {"linker_module_path": "terrace.engines.sglang_linker", "linker": "TerraceLinker"}
        build = functools.partial(
            create_unified_cache_linker, None, params, backend="dynamic",
            config=config | {"linker_extra_config": options}, components=set(self.cache.components),
        )  # fmt: skip
        LinkerAttachment(self.cache, build_linker=build, publish_linker=lambda _: None).launch()
        self.linker = self.cache.linker.cache_linker

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.cache.linker.close()

    def load_by_layer(self):
        """As under a scheduler. No load may fail."""
        self.linker._retraction = types.SimpleNamespace(
            covers_current_request=lambda: True, close=lambda: None
        )

    def allocate(self, tokens):
        if not self._window:
            return self.allocator.alloc(tokens)
        slots = self.allocator.full_attn_allocator.alloc(tokens)
        self.allocator.swa_attn_allocator.alloc(self.page)  # so that the two numbers differ
        self.allocator.set_full_to_swa_mapping(
            slots, self.allocator.swa_attn_allocator.alloc(tokens)
        )
        return slots

    def insert(self, tokens, slots, cached=0):
        """`cached`: so many of the slots are the tree's already."""
        key = RadixKey(array("q", tokens))
        self.cache.insert(InsertParams(key=key, value=slots.long(), prev_prefix_len=cached))

    def until_unlocked(self):
        def step():
            time.sleep(0.005)
            self.cache.check_hicache_events()

        step_until(lambda: not self.cache.linker.pending_publications, step, "saves end", 120)

    def flush(self):
        self.cache.reset()
        self.allocator.clear()

    def request(self, tokens):
        return Req(next(_IDS), "", array("q", tokens), SamplingParams())

    def admit(self, request, between=lambda: None):
        """Returns the slots of all that the tree has or loads. Calls `between` after the lookup."""
        request.init_next_round_input(self.cache)
        between()
        self.cache.linker.load_back(request)
        slots = [self.cache.path_device_indices(request.last_node)]
        slots += self.cache.linker.private_load_indices.values()
        if self.cache.ready_to_load_host_cache() >= 0:
            counter = self.linker.layer_done_counter
            for read in range(2 * counter.num_layers):  # of K and of V
                counter.wait_until(read // 2)
        assert not self.cache.finish_external_linker_loads([request])
        return torch.cat(slots)

    def hit(self, tokens, **how):
        return self.admit(self.request(tokens), **how)
