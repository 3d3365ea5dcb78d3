"""SGLang's HiCache storage backend "dynamic": a third cache level in Terrace, under host memory.

python -m sglang.launch_server ... --enable-hierarchical-cache --hicache-storage-backend dynamic
    --hicache-storage-backend-extra-config '{"backend_name": "terrace", "interface_v1": 1,
        "module_path": "terrace.engines.sglang", "class_name": "TerraceHiCache",
        "hicache_storage_pass_prefix_keys": true, "endpoints": "10.0.0.1:7410"}'
"""

from __future__ import annotations

import contextlib
import functools
import logging
import math
import mmap
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Any, TypeAlias

import terrace
from terrace.buffers import Held
from terrace.engines.batch import Batch
from terrace.engines.coded_store import CodedStore, NotCodable
from terrace.engines.engine_store import Contents, Memory
from terrace.engines.features import CACHE, Features, Refusal
from terrace.engines.guard import Guard
from terrace.engines.identity.settings import ignored_options, without
from terrace.engines.options import OPTION_NAMES, check_option, read_options
from terrace.engines.prompts import Prompt, RecentLookups, has_several_nodes, seed_of
from terrace.engines.runs import RUN_TOKENS, RUN_TOKENS_CHECK, PageNames, RecentRuns, blocks_per_run
from terrace.engines.sglang_internals import needs, storage
from terrace.engines.sglang_internals.identity import sglang_settings, sglang_weights
from terrace.engines.sglang_internals.pages import blocks_of, layout_of
from terrace.engines.sglang_internals.storage import KV, Operation, Transfer
from terrace.engines.sglang_internals.weights import weights
from terrace.hot_cold import KV_FORMS

log = logging.getLogger("terrace")

Move: TypeAlias = "Callable[[str, list[str], Any], Batch]"  # pool, keys, host indices
_EXACT_TOKENS = 64  # at the end of a prompt, in the form "hot"
# SGLang keeps its cache when it detaches a backend and attaches another.
_HOT_POOLS: weakref.WeakSet[Any] = weakref.WeakSet()


@dataclass
class _Request:
    """What the calls for one prefetch or backup share. SGLang passes 128 pages at a time."""

    salt: str  # reading it waits for the device
    pages: list[str] = field(default_factory=list)  # of its lookup, from the prompt's first one
    runs: bytes = b""  # Result.runs
    place: terrace.Place | None = None
    loaded: int = 0  # the next load begins at this page or behind it


class TerraceHiCache(storage.Backend):  # type: ignore[misc]
    """SGLang's threads call this and wait. All ranks wait for the slowest, so deadlines are short.

    An object has one page of one of SGLang's pools. Models that mix kinds of attention have several
    pools: the KV of all tokens, and for example that of a sliding window or the state of Mamba.
    """

    # SGLang since 1.0 then lets each rank store its own heads of a draft model.
    rank_keyed_mha_drafts = True

    def __init__(self, storage_config: Any, *_: Any) -> None:
        self._config, given = storage_config, storage.options_of(storage_config)
        if not given.get("interface_v1"):
            raise ValueError(
                'Terrace needs "interface_v1": 1 in --hicache-storage-backend-extra-config'
            )
        self._options = read_options({k: v for k, v in given.items() if k in OPTION_NAMES})
        self._form = given.get("kv_form", "plain")
        if self._form not in KV_FORMS:
            forms = ", ".join(KV_FORMS)
            raise ValueError(f"Terrace: kv_form is {self._form!r}; it must be one of {forms}")
        self._run_tokens = given.get("run_tokens", RUN_TOKENS)
        check_option("run_tokens", self._run_tokens, RUN_TOKENS_CHECK)
        self._run_pages = 1  # of the first pool. 1: it has no runs
        self._ignored = ignored_options(given.get("ignore_options", ()))
        self._features, self._guard = Features(), Guard(log)
        if self._form == "plain":
            self._features.turn_off("kv_form is plain", needs.CODED, chosen=True)
        self._caches = False  # until the first pool is there. Then all keys are misses
        self._pools: dict[str, Any] = {}
        self._registered: set[int] = set()  # addresses
        self._lock = threading.Lock()
        self._recent = RecentLookups()  # guarded by _lock
        self._requests: weakref.WeakKeyDictionary[object, _Request] = weakref.WeakKeyDictionary()
        # The pages of the last lookup, how many of them SGLang has asked for, and the stored run.
        self._asked: tuple[list[str], int, int] = [], 0, 0

    def register_mem_pool_host(self, mem_pool_host: Any) -> None:
        """Comes first."""
        if self._form == "hot":
            _HOT_POOLS.add(mem_pool_host)
        elif mem_pool_host in _HOT_POOLS:
            raise ValueError(
                'Terrace: this engine has run with the kv_form "hot", so its cache may be '
                f'approximate. Restart it for the kv_form "{self._form}"'
            )
        with self._or_without_cache():
            contents = self._describe(mem_pool_host)
            page_bytes = contents.tokens * contents.identity["token_bytes"]
            self._store = CodedStore(contents, self._options, self._form, page_bytes)
            self._caches = True
            self._open_runs(mem_pool_host, contents.tokens, page_bytes)
            self._add_pool(mem_pool_host, KV)
            self._publish(contents)
            self._features.log(log, needs.OF_ADAPTER)

    @contextlib.contextmanager
    def _or_without_cache(self) -> Iterator[None]:
        """Around a step of the start."""
        with self._features.off_if_it_fails(CACHE):
            yield
        if CACHE not in self._features:
            self.close()
            self._caches = False
            self._features.log(log, needs.OF_ADAPTER)

    def _open_runs(self, pool: Any, page_tokens: int, page_bytes: int) -> None:
        pages = blocks_per_run(self._run_tokens, page_tokens, max(page_bytes, 1))
        if self._form != "plain":
            self._features.turn_off(f"kv_form is {self._form}", needs.RUNS, chosen=True)
        elif pages == 1 or storage.has_no_bytes(pool):
            self._features.turn_off("no two pages fit into a run", needs.RUNS, chosen=True)
        else:
            with self._features.off_if_it_fails(needs.RUNS):
                self._store.namespace.open_runs(pages)
                self._recent_runs = RecentRuns(pages, 2 * storage.count_pages(pool))
                self._run_pages = pages

    def _describe(self, pool: Any) -> Contents:
        """Raises Refusal."""
        self._features.turn_off(storage.refusal_of(self._config), CACHE)
        needs.probe(self._features, config=self._config, pool=pool)
        if CACHE in self._features:
            self._ranks = storage.Ranks(self._config)
            weights().watch(self._features, several_ranks=self._ranks.several, pool=pool)
        if CACHE not in self._features:
            raise Refusal(self._features.why_off(CACHE))
        # The settings tell the fp8 types apart, which the pool's type does not.
        identity = {"weights": sglang_weights(), "settings": sglang_settings(self._ignored)}
        identity |= self._ranks.places | storage.describe(pool)
        parts = math.prod(count for _, count in self._ranks.places.values())
        model = without({"model_name": self._ranks.model}, self._ignored).get("model_name", "model")
        return Contents("sglang", model, identity, identity["page_tokens"], parts)

    def _publish(self, contents: Contents) -> None:
        """The first rank speaks for the engine."""
        if self._ranks.asks_first and not any(own for own, _ in self._ranks.places.values()):
            values = {**contents.identity, "model_name": contents.model}
            values["weights"] = values["weights"] or contents.model
            self._store.publish("sglang", contents.model, values | values.pop("settings"))

    def register_mem_host_pool_v2(self, host_pool: Any, host_pool_name: str) -> None:
        if self._caches:
            with self._or_without_cache():
                self._add_pool(host_pool, host_pool_name)

    def _add_pool(self, host_pool: Any, host_pool_name: str) -> None:
        if not (host_pool_name == KV and storage.has_no_bytes(host_pool)):
            storage.check_addresses(host_pool_name, host_pool)
        if needs.CODED in self._features and self._pools.get(host_pool_name) is not host_pool:
            try:
                self._store.code(host_pool_name, layout_of(host_pool))
            except Exception as error:
                why = error if isinstance(error, (NotCodable, terrace.Error)) else repr(error)
                log.warning("Terrace: the pool %s stays plain: %s", host_pool_name, why)
        self._pools[host_pool_name] = host_pool
        for tensor in storage.buffers_of(host_pool) if self._store.uses_rdma else ():
            memory = tensor.untyped_storage()
            if memory.data_ptr() not in self._registered:
                self._registered.add(memory.data_ptr())
                self._store.register((memory.data_ptr(), memory.nbytes()))

    def _is_logical(self, pool: str) -> bool:
        return pool == KV and storage.has_no_bytes(self._pools.get(pool))

    def batch_exists(self, keys: list[str], extra_info: Any = None) -> int:
        """SGLang asks for 128 pages at a time. The first batch looks up the whole request."""
        if self._caches and keys:
            with self._guard:
                return self._exists(keys, Operation.current(extra_info))
        return 0

    def _exists(self, keys: list[str], operation: Operation) -> int:
        pages = operation.wanted or keys
        asked, first, stored = self._asked
        if asked is not pages or pages[first : first + len(keys)] != keys:
            pages, first = pages if pages[: len(keys)] == keys else keys, 0
            (found,) = self._find(operation.before, pages, {KV: 0})
            stored = _run(found)
        self._asked = pages, first + len(keys), stored
        return max(0, min(len(keys), stored - first))

    def _request(self) -> _Request:
        """The one that this thread works on."""
        theirs = Operation.current().theirs
        request = None if theirs is None else self._requests.get(theirs)
        if request is None:
            request = _Request(weights().salt())
            if theirs is not None:
                self._requests[theirs] = request
        return request

    def _find(
        self, before: list[str], pages: list[str], pools: dict[str, int],
        request: _Request | None = None,
    ) -> list[list[bool]]:  # fmt: skip
        """Which of the pages each pool has. `before`: the pages before them, as far as SGLang
        says. `pools`: how many trailing pages each needs."""
        if not pages:
            return [[] for _ in pools]
        whole = [*before, *pages]
        if self._run_pages > 1:  # a part with trailing pages has no runs
            pools = {p: last or (0 if p == KV else len(whole)) for p, last in pools.items()}
        prompt = Prompt(
            [pool for pool in pools for _ in whole],
            dict(pools.items()),
            seed=seed_of(pages[-1]) if self._ranks.several else 0,
            counted=self._ranks.asks_first,
        )
        names = [name for pool in pools for name in self._names(pool, whole)]
        batch = self._store.find(names, prompt)
        with self._lock:
            self._recent.add(pages, batch.lookup)
        found = self._end(batch)
        request = request or self._request()
        request.pages, request.loaded, request.runs = whole, len(before), b""
        if self._run_pages > 1 and batch.lookup is not None and batch.lookup.result is not None:
            request.runs, request.place = batch.lookup.result.runs, batch.lookup.result.place
            self._recent_runs.add(whole, request.runs)
        ends = range(len(whole), len(found) + 1, len(whole))
        return [found[end - len(pages) : end] for end in ends]

    def _saver(self, keys: list[str], extra_info: Any) -> Move:
        """Stores pages on the node of their prompt."""
        lookup = self._lookup_of(keys, extra_info)

        def store(pool: str, own: list[str], host_indices: Any) -> Batch:
            names = self._names(pool, own)
            if self._store.is_coded(pool):
                return self._store.store_pages(pool, names, _numbers(own, host_indices), lookup)
            pages = self._memory(pool, own, host_indices)
            return self._store.store(names, pages, [lookup] * len(names))

        return store

    def _lookup_of(self, keys: list[str], extra_info: Any) -> terrace.Operation | None:
        """SGLang stores one edge of its tree of prefixes at a time, and names no request. It has
        not looked up an answer or a short prompt."""
        operation = Operation.current(extra_info, stores=True)
        pages, before = operation.stored or keys, operation.before
        if not pages or not has_several_nodes(self._store.client):
            return None
        with self._lock:
            if lookup := self._recent.get(pages[-1]):
                return lookup
            lookup = next(filter(None, map(self._recent.get, reversed(pages))), None)
            if lookup is None and before:
                # Only the first edge after a page continues its prompt. Others are new requests.
                lookup = self._recent.take(before[-1])
            self._recent.add(pages, lookup)
        if lookup is None:
            pools = [pool for pool in self._pools if not self._is_logical(pool)]
            self._find(before, pages, dict.fromkeys(pools[:1], 0))
        with self._lock:
            return self._recent.get(pages[-1])

    def batch_get_v1(
        self, keys: list[str], host_indices: Any, extra_info: Any = None
    ) -> list[bool]:
        if self._caches:
            with self._guard:
                return self._move(functools.partial(self._load, extra_info), KV, keys, host_indices)
        return [False] * len(keys)

    def batch_set_v1(
        self, keys: list[str], host_indices: Any, extra_info: Any = None
    ) -> list[bool]:
        if self._caches:
            with self._guard:
                if self._run_pages > 1 and keys and self._has_positions(extra_info):
                    return self._store_runs(keys, host_indices, extra_info)
                return self._move(self._saver(keys, extra_info), KV, keys, host_indices)
        return [False] * len(keys)

    def _has_positions(self, extra_info: Any) -> bool:
        known = Operation.current(extra_info, stores=True).has_prefix
        if not known and needs.RUNS in self._features:
            self._features.turn_off("hicache_storage_pass_prefix_keys is not true", needs.RUNS)
            self._features.log(log, needs.OF_ADAPTER)
        return known

    def _load_runs(self, keys: list[str], host_indices: Any, extra_info: Any) -> Batch:
        request, size = self._request(), self._run_pages
        if not request.pages:  # SGLang may skip the lookup of pages that it has seen before
            operation = Operation.current(extra_info)
            self._find(operation.before, operation.wanted or keys, {KV: 0}, request)
        first = request.pages.index(keys[0], request.loaded)
        request.loaded = end = first + len(keys)
        if request.pages[first:end] != keys:
            raise ValueError("SGLang loads other pages than it has looked up")
        run, skipped = divmod(first, size)
        pages = request.pages[first - skipped : end + size]
        memory = blocks_of(self._pools[KV], host_indices, len(keys))
        blocks = self._blocks(pages, skipped, *memory, request.runs[run:])
        return self._store.load_named(replace(blocks, place=request.place))

    def _store_runs(self, keys: list[str], host_indices: Any, extra_info: Any) -> list[bool]:
        """A run is stored if one edge has all its pages. SGLang passes 128 pages at a time, and
        stops after a failure. The call that has the first page of a run stores all of it."""
        before, edge, indices, first = storage.edge_of(keys, host_indices, extra_info)
        size, tokens = self._run_pages, len(host_indices) // len(keys)

        def behind_run(page: int) -> int:
            end = page + -(len(before) + page) % size
            return end if size <= end <= len(edge) else page

        begin, end = behind_run(first), behind_run(first + len(keys))
        good = [True] * (begin - first)
        if own := edge[begin:end]:
            earlier, lookup = [*before, *edge[:begin]], self._lookup_of(keys, extra_info)
            head = earlier[len(earlier) - len(earlier) % size :]
            pool, ids = blocks_of(self._pools[KV], indices[begin * tokens : end * tokens], len(own))
            if head:
                self._copy_out(head, sum(plane.block_bytes for plane in pool.planes), lookup)
            runs = bytes(run > 0 or not head for run in range((len(head) + len(own)) // size))
            blocks = self._blocks(head + own, len(head), pool, ids, runs)
            good += self._end(self._store.save_named(blocks, lookup))
            self._recent_runs.add(head + own, runs)
        return good[: len(keys)]

    def _copy_out(self, head: list[str], page_bytes: int, lookup: terrace.Operation | None) -> None:
        """SGLang never offers a page again. So if an edge leaves a stored run behind these first
        pages, they are copied out of that run. Otherwise the new prompt would have a gap."""
        if (run := self._recent_runs.take(head[-1])) is None:
            return
        scratch, ids = mmap.mmap(-1, len(head) * page_bytes), range(len(head))
        address, _ = Held().address_of(memoryview(scratch), writable=True)
        pool = terrace.Pool([terrace.Plane(address, page_bytes, page_bytes, len(head), 0)])
        if all(self._end(self._store.load_named(self._blocks(run, 0, pool, ids, b"\1")))):
            self._end(self._store.save_named(self._blocks(head, 0, pool, ids, b""), lookup))

    def _blocks(
        self, pages: list[str], first: int, pool: terrace.Pool, ids: Sequence[int], runs: bytes
    ) -> terrace.NamedBlocks:
        """Of the first pool, as PageNames.blocks(). `pages` begin where a run would."""
        shards = terrace.Shards([terrace.Shard(self._store.namespace, pool=pool)])
        names = PageNames.of(pages, self._suffix(KV).encode())
        return names.blocks(shards, first, ids, self._run_pages, runs)

    def batch_exists_v2(
        self, keys: list[str], pool_transfers: list[Any] | None = None, extra_info: Any = None
    ) -> Any:
        """The prefixes for which every pool has the pages that it needs."""
        if self._caches:
            with self._guard:
                transfers = map(Transfer.of, pool_transfers or ())
                needed = {t.pool: t.trailing for t in transfers if t.trailing is not None}
                return self._prefixes(keys, needed, Operation.current(extra_info).before)
        return storage.nothing_found()

    def _prefixes(self, keys: list[str], needed: dict[str, int], before: list[str]) -> Any:
        """`needed`: for each further pool, how many of its last pages a prefix needs. 0: all."""
        pools = {} if self._is_logical(KV) and needed else {KV: 0}
        for pool in sorted(needed, key=needed.__getitem__):  # the first should need all pages
            pools.setdefault(pool, needed[pool])
        found = dict(zip(pools, self._find(before, keys, pools), strict=True))
        kv = found.get(KV, [True] * len(keys))
        usable = list(range(1, _run(kv) + 1))
        hits = {KV: len(usable)} if usable else {}
        for pool, last in needed.items():
            if own := _prefixes(last, found[pool][: _run(kv)]):
                hits[pool] = max(own)
            usable = [pages for pages in usable if pages in own]
        return storage.found(usable, hits)

    def batch_get_v2(self, transfers: list[Any], extra_info: Any = None) -> dict[str, list[bool]]:
        if self._caches:
            with self._guard:
                return self._move_all(
                    functools.partial(self._load, extra_info), list(map(Transfer.of, transfers))
                )
        return storage.nothing_moved(transfers)

    def batch_set_v2(self, transfers: list[Any], extra_info: Any = None) -> dict[str, list[bool]]:
        if self._caches:
            with self._guard:
                ours = list(map(Transfer.of, transfers))
                keys = max((each.keys for each in ours), key=len, default=[])
                return self._move_all(self._saver(keys, extra_info), ours)
        return storage.nothing_moved(transfers)

    def clear(self) -> None:
        """What SGLang's /clear_hicache_storage_backend does."""
        if self._caches:
            self._store.clear()

    def close(self) -> None:
        if self._caches:
            self._store.close()

    # SGLang calls these only without interface_v1.
    def get(self, key: str, target_location: Any = None, target_sizes: Any = None) -> None:
        return None

    def batch_get(
        self, keys: list[str], target_locations: Any = None, target_sizes: Any = None
    ) -> list[None]:
        return [None] * len(keys)

    def set(
        self, key: str, value: Any = None, target_location: Any = None, target_sizes: Any = None
    ) -> bool:
        return False

    def batch_set(
        self,
        keys: list[str],
        values: Any = None,
        target_locations: Any = None,
        target_sizes: Any = None,
    ) -> bool:
        return False

    def exists(self, key: str) -> bool:
        return self.batch_exists([key]) == 1

    def _suffix(self, pool: str) -> str:
        return f".{pool!s}{self._ranks.suffix(pool, self._pools.get(pool))}{self._request().salt}"

    def _names(self, pool: str, keys: list[str]) -> list[bytes]:
        suffix = self._suffix(pool)
        return [f"{key}{suffix}".encode() for key in keys]

    def _load(self, extra_info: Any, pool: str, keys: list[str], host_indices: Any) -> Batch:
        if pool == KV and self._run_pages > 1:
            return self._load_runs(keys, host_indices, extra_info)
        names = self._names(pool, keys)
        if self._store.is_coded(pool):
            ends = _exact_ends(keys, len(host_indices) // len(keys))
            return self._store.load_pages(pool, names, _numbers(keys, host_indices), ends)
        pages = self._memory(pool, keys, host_indices)
        return self._store.load(names, pages, exact=True)  # the identity describes only the KV pool

    def _move_all(self, move: Move, transfers: list[Transfer]) -> dict[str, list[bool]]:
        return {t.pool: self._move(move, t.pool, t.keys, t.host_indices) for t in transfers}

    def _move(self, move: Move, pool: str, keys: list[str], host_indices: Any) -> list[bool]:
        if not keys or self._is_logical(pool):
            return [True] * len(keys)
        return self._end(move(pool, keys, host_indices))

    def _memory(self, pool: str, keys: list[str], host_indices: Any) -> list[list[Memory]]:
        pieces: list[Memory] = [*storage.pieces_of(self._pools[pool], host_indices)]
        each = len(pieces) // len(keys)
        return [pieces[i * each : (i + 1) * each] for i in range(len(keys))]

    def _end(self, batch: Batch) -> list[bool]:
        good = batch.wait()
        if batch.error:
            self._store.warn(batch.error)
        return good


def _numbers(keys: list[str], host_indices: Any) -> list[int]:
    """Of the pages in their pool. There is an index for each token."""
    tokens = len(host_indices) // len(keys)
    return [index // tokens for index in host_indices[::tokens].tolist()]


def _exact_ends(keys: list[str], page_tokens: int) -> tuple[int, int]:
    """How many pages of a load are the first of their prompt, and how many have its last tokens.
    SGLang does not name the tokens behind the prompt's last full page."""
    operation = Operation.current()
    pages = operation.wanted or keys
    first = keys[0] == pages[0] and not operation.continues
    return int(first), len(set(keys).intersection(pages[-_EXACT_TOKENS // page_tokens :]))


def _run(found: list[bool]) -> int:
    """The length of the leading run."""
    return sum(1 for _ in takewhile(bool, found))


def _prefixes(last: int, found: list[bool]) -> list[int]:
    """The numbers of pages for which the pool has what a prefix of that length needs: its `last`
    pages, or all if that is 0."""
    if not last:
        return list(range(1, _run(found) + 1))
    return [n for n in range(1, len(found) + 1) if all(found[max(0, n - last) : n])]
