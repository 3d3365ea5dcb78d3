"""SGLang's external linker: KV moves between the device and Terrace, without a cache in between.

python -m sglang.launch_server ... --enable-unified-cache-external-linker
    --unified-cache-external-linker-backend dynamic --unified-cache-external-linker-config '{
        "linker_module_path": "terrace.engines.sglang_linker", "linker": "TerraceLinker",
        "linker_extra_config": {"endpoints": "10.0.0.1:7410"}}'
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from terrace.engines.core.features import CACHE, Features, Refusal
from terrace.engines.core.guard import Guard
from terrace.engines.core.hit_counter import HitCounter
from terrace.engines.core.late_nodes import LateNodes
from terrace.engines.core.prefill_timer import PrefillSpeed
from terrace.engines.sglang.internals import hidden_state, identity, memory_saver, needs
from terrace.engines.sglang.internals.device_pools import groups_of
from terrace.engines.sglang.internals.evictions import Evictions
from terrace.engines.sglang.internals.linker import Linker, Tree, hashes_of, slots_of
from terrace.engines.sglang.internals.queue import Queue
from terrace.engines.sglang.internals.retraction import Retraction
from terrace.engines.sglang.internals.scheduler import SchedulerView
from terrace.engines.sglang.internals.weights import weights
from terrace.engines.sglang.linker.admission import Admission
from terrace.engines.sglang.linker.background_loads import BackgroundLoad, BackgroundLoads
from terrace.engines.sglang.linker.claims import Claims
from terrace.engines.sglang.linker.load_choice import LoadChoice
from terrace.engines.sglang.linker.loads import Load, Loads
from terrace.engines.sglang.linker.lookups import Lookups
from terrace.engines.sglang.linker.metrics import counters
from terrace.engines.sglang.linker.options import LinkerOptions
from terrace.engines.sglang.linker.rejected import rejected_pages
from terrace.engines.sglang.linker.save_salt import SaveSalt
from terrace.engines.sglang.linker.saves import Save, Saves
from terrace.engines.sglang.linker.second_saves import SecondSaves
from terrace.engines.sglang.linker.setup import Caches

log = logging.getLogger("terrace")


@dataclass(frozen=True)
class _Publication:
    """SGLang polls it as a future, and keeps the pages until it is done."""

    save: Save
    advance: Callable[[], None]

    def done(self) -> bool:
        if self.save.needs_pages:
            self.advance()
        return not self.save.needs_pages


class TerraceLinker(Linker):  # type: ignore[misc]
    """The scheduler of each rank has one, and calls it from its own thread.

    The ranks keep equal trees, so load() and offload() return the same on all of them, and all
    enter the same collectives. That holds after an error too.
    """

    # SGLang's launch line can set these two, but the linker chooses them itself.
    load_mode = property(
        lambda self: "layer_wise" if self._queue is None else "prefetch", lambda *_: None
    )
    prefetch_async_lookup = property(lambda _: False, lambda *_: None)

    def __init__(
        self,
        server_args: Any,
        params: Any,
        *,
        components: set[Any],
        extra_config: Mapping[str, Any] | None = None,
        forward_stream: Any = None,
    ) -> None:
        """ValueError: a wrong option or a refused token. Other failures only turn features off."""
        options = LinkerOptions.read({"layerwise": _launches_by_layer(), **(extra_config or {})})
        self.forward_stream = forward_stream
        self.pools: dict[str, object] = {}
        self.layer_done_counter: Loads | None = None
        self._features = Features()
        self._guard = Guard(log, functools.partial(counters().add, "unexpected_errors"))
        self._queue: Queue | None = None
        self._claims: Claims | None = None
        self._retraction: Retraction | None = None
        self._queued: dict[str, Load | None] = {}  # by request. None: it has failed already
        self._started = False  # all loads of the current batch
        self._running: list[Load | None] = []  # those loads
        self._unmap_hook: memory_saver.UnmapHook | None = None
        self._rejected = rejected_pages()
        self._rejected.note_attach()
        self._last_offload = ""  # its last page, until the end of its insert
        self._is_offloading = False
        release = needs.release()
        release.warn_of_override(options.allow_untested_release, log)
        self._restricted = release.why_restricted(options.allow_untested_release)
        with self._features.off_if_it_fails(CACHE):
            hidden_state.check_engine(server_args)
            self._open(options, params, components)
        # Without it, each request loads all layers before its batch begins.
        way_to_load = needs.BY_LAYER if options.layerwise else needs.BACKGROUND_LOADS
        self._features.turn_off(self._restricted, way_to_load)
        if way_to_load in self._features:
            with self._features.off_if_it_fails(way_to_load):
                if options.layerwise:
                    self._retraction = Retraction(self._tree.cache)
                else:
                    self._open_queue(options)
        if self._queue is None:
            self._features.turn_off("they need loads beside the batch", needs.CLAIMS, chosen=True)
        if CACHE in self._features and memory_saver.is_enabled():
            self._features.turn_off(self._restricted, needs.BACKGROUND_SAVES)
            if needs.BACKGROUND_SAVES in self._features:
                with self._features.off_if_it_fails(needs.BACKGROUND_SAVES):
                    self._unmap_hook = memory_saver.UnmapHook(self._finish_saves)
        self._features.log(log, (way_to_load, *needs.OF_LINKER))

    def _open(self, options: LinkerOptions, params: Any, components: set[Any]) -> None:
        self._tree = tree = Tree(params)
        self._scheduler = scheduler = SchedulerView()
        if (labels := tree.metric_labels()) is not None:
            with self._guard:
                counters().export(labels)
        caches = None
        try:
            weights().watch(self._features, restricted=self._restricted)
            if CACHE in self._features:
                caches = Caches(groups_of(params, components), tree, options, self._features)
        finally:
            all_have_opened = tree.on_all_ranks(caches is not None)
        if caches is None or not all_have_opened:
            if caches is not None:
                caches.close()
            raise Refusal("another rank has failed to start its linker; see its log")
        self._caches = caches
        self._has_equal_runs = tree.is_equal_on_all_ranks(caches.groups[0].run_pages)
        parts, late = (caches.client, caches.groups, options.common), LateNodes()
        self._lookups = Lookups(
            *parts, late, caches.former_groups, rank=tree.rank, ranks=tree.ranks
        )
        self._saves = Saves(*parts, self.forward_stream, scheduler, several_ranks=tree.ranks > 1)
        self._hits = HitCounter(counters().add, counts=tree.rank == 0)
        self._salt = SaveSalt(tree, self._guard, always_asks_ranks=bool(self._restricted))
        self._new_loads = functools.partial(Loads, *parts, self.forward_stream, late)
        self._loads = self.layer_done_counter = self._new_loads()
        self.pools = {group.name: group for group in caches.groups}
        # SGLang then admits only the requests whose states fit beside those that saves lock.
        self.publishes_inserted_kv = True

    def _open_queue(self, options: LinkerOptions) -> None:
        queue = Queue(self._tree.cache)
        choice = LoadChoice(self._scheduler, options, self._tree.page_tokens, self._report_prefill)
        self._background = BackgroundLoads(choice, self._new_loads, self._guard)
        claims = self._open_claims(queue, options)
        self._admission = Admission(
            queue, self._tree, self._scheduler, self._lookups, choice=choice,
            loads=self._background, claims=claims, hits=self._hits, guard=self._guard,
        )  # fmt: skip
        queue.open(self._admission)
        self._queue = queue
        self._claims = claims

    def _report_prefill(self, speed: PrefillSpeed) -> None:
        self._hits.speed = speed
        self._caches.client.report_prefill(speed)

    def _open_claims(self, queue: Queue, options: LinkerOptions) -> Claims:
        tree = self._tree
        groups = self._caches.groups
        if not options.claims:
            self._features.turn_off("claims is false", needs.CLAIMS, chosen=True)
        self._features.turn_off(needs.missing_for_evictions(tree=tree.cache), needs.CLAIMS)
        if not self._has_equal_runs:
            self._features.turn_off("some rank has failed to open its runs", needs.CLAIMS)
        second_saves = SecondSaves(
            self._caches.client, groups, options.common, tree, salt=self._salt, guard=self._guard
        )
        return Claims(
            queue, tree, Evictions(tree.cache), groups, saves=self._saves,
            second_saves=second_saves, guard=self._guard,
            is_enabled=needs.CLAIMS in self._features,
        )  # fmt: skip

    def lookup(self, rid: str, transfers: list[Any]) -> list[int]:
        """The numbers of pages that can be loaded. Without loads beside the batch, it blocks for at
        most find_deadline. It enters no collective, because SGLang repeats it on some ranks."""
        if self._queue is not None:
            return self._background.offered_lengths()
        with self._guard:
            if CACHE in self._features:
                salt = weights().salt().encode()
                return self._lookups.find(rid, self._tree.question(transfers), salt)
        return []

    def prefetch(self, transfers: list[Any]) -> BackgroundLoad | None:
        """None: SGLang computes."""
        return self._background.begin(transfers)

    def load(self, rid: str, transfers: list[Any]) -> bool:
        """A request that cannot be retracted waits here for all its KV. False: SGLang computes."""
        load = None
        with self._guard:
            load = Load.of(self._lookups.by_id[rid], hashes_of(transfers), slots_of(transfers))
        if self._retraction is not None and self._retraction.covers_current_request():
            self._queued[rid] = load
            return True
        started = self._start([load], by_layer=False)
        has_loaded = self._tree.on_all_ranks(self._loads.finish() and started)
        if has_loaded:
            self._count_hits([load])
        return has_loaded

    def cancel_queued_load(self, rid: str) -> bool:
        is_queued = rid in self._queued
        self._queued.pop(rid, None)
        return is_queued

    def start_layer_wise_loading(self) -> int:
        """SGLang finishes a batch before it starts the next, so each has the number 0."""
        queued, self._queued = self._queued, {}
        if not queued:
            return -1
        self._running = list(queued.values())
        self._started = self._start(self._running, by_layer=True)
        return 0

    def finish_layer_wise_loading(self, counter_index: int) -> bool:
        loads, self._running = self._running, []
        has_loaded = self._loads.finish() and self._started
        if has_loaded:
            self._count_hits(loads)
        return has_loaded

    def _count_hits(self, loads: Iterable[Load | None]) -> None:
        with self._guard:
            for load in filter(None, loads):
                load.hit.count(self._hits, range(load.hit.first, load.end))

    def _start(self, loads: list[Load | None], *, by_layer: bool) -> bool:
        with self._guard:
            self._loads.start(list(filter(None, loads)), by_layer=by_layer)
            return all(loads)
        return False

    def offload(self, transfers: list[Any], session_id: str | None = None) -> bool:
        """Declines the offload of a new edge, and saves the edge as a publication instead. SGLang
        refuses to flush its cache during an offload, but not during a publication."""
        if CACHE in self._features:
            self._is_offloading = True
            with self._guard:
                self._tree.publish_offered_edge()
            self._is_offloading = False
        return False

    def num_completed_offloads(self) -> int:
        return 0

    def pop_completed_offload(self) -> bool:
        return False

    def publish_inserted_kv(self, transfers: list[Any]) -> _Publication | None:
        """SGLang also calls it at the end of each insert. That may have added a window or a state
        to an old edge where prompts branch, such as behind a system prompt. Waits for no node."""
        last_page = hashes_of(transfers)[-1]
        adds_checkpoint = len(transfers) > 1 and last_page != self._last_offload
        self._last_offload = last_page if self._is_offloading else ""
        if not (self._is_offloading or adds_checkpoint):
            return None
        save = self._save(transfers)
        return None if save is None else _Publication(save, self._advance_saves)

    def _save(self, transfers: list[Any]) -> Save | None:
        """The save gets its keys now, so a later update of the weights does not change them."""
        if self._salt.renew() and self._claims is not None:
            self._claims.clear()
        with self._guard:
            if self._is_stored_already():
                return None
            edge = self._tree.edge(transfers)
            self._rejected.note(edge, is_new=self._is_offloading)
            if self._salt.last is not None and not self._rejected.affect(edge):
                state = self._lookups.state_of(edge.request)
                claimed = self._claims.pages_left_out(edge, state) if self._claims else 0
                return self._saves.add(edge, state, self._salt.last, claimed)
        return None

    def _is_stored_already(self) -> bool:
        """SGLang also offers the edges that it has just loaded."""
        is_loaded = self._queue is not None and self._tree.is_inserting_load()
        return is_loaded and not self._background.has_former_keys()

    def _advance_saves(self) -> None:
        with self._guard:
            self._saves.advance()
            if needs.BACKGROUND_SAVES not in self._features:
                self._saves.wait_for_reads()
            return
        self._saves.cancel()  # an error must not lock SGLang's pages for ever

    def _finish_saves(self) -> None:
        if self._claims is not None:
            self._claims.release_pages()
            self._claims.clear()
        # Without this feature, SGLang may have unmapped the pages already.
        if needs.BACKGROUND_SAVES in self._features:
            with self._guard:
                self._saves.finish()
        self._saves.cancel()

    def reset(self) -> None:
        """SGLang empties its cache. Blocks until the pending saves have ended."""
        self._queued.clear()
        self._rejected.clear()
        if self._queue is not None:
            self._admission.reset()
        if CACHE in self._features:
            self._loads.finish()
            self._finish_saves()
            weights().note_flush()

    def close(self) -> None:
        if self._queue is not None:
            self._admission.reset()
            self._queue.close()
        if self._claims is not None:
            with self._guard:
                self._claims.close()
        if self._retraction is not None:
            self._retraction.close()
        if self._unmap_hook is not None:
            self._unmap_hook.close()
        if CACHE in self._features:
            self._finish_saves()
            self._caches.close()


def _launches_by_layer() -> bool:
    config = identity.all_options().get("unified_cache_external_linker_config") or {}
    return bool(config.get("load_mode") == "layer_wise")
