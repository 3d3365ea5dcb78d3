"""SGLang's HiCache storage backend "dynamic": a third cache level in Terrace, under host memory.

python -m sglang.launch_server ... --enable-hierarchical-cache --hicache-storage-backend dynamic
    --hicache-storage-backend-extra-config '{"backend_name": "terrace", "interface_v1": 1,
        "module_path": "terrace.engines.sglang", "class_name": "TerraceHiCache",
        "hicache_storage_pass_prefix_keys": true, "endpoints": "10.0.0.1:7410"}'
"""

from __future__ import annotations

import contextlib
import logging
import math
import threading
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from itertools import groupby, takewhile
from typing import Any, TypeAlias

import terrace
from terrace.engines.core.batch import Batch
from terrace.engines.core.coded_store import CodedStore, NotCodable
from terrace.engines.core.engine_store import Contents, Memory
from terrace.engines.core.features import CACHE, Features, Refusal
from terrace.engines.core.guard import Guard
from terrace.engines.core.identity.settings import ignored_options, without
from terrace.engines.core.options import FLAG, OPTION_NAMES, check_option, read_options
from terrace.engines.core.prompts import Prompt, RecentLookups, has_several_nodes, seed_of
from terrace.engines.core.releases import ALLOW_UNTESTED
from terrace.engines.core.runs import RUN_TOKENS, RUN_TOKENS_CHECK, blocks_per_run
from terrace.engines.sglang.former_pages import FormerPages, Source
from terrace.engines.sglang.internals import needs, storage
from terrace.engines.sglang.internals.accepted_steps import accepted_steps
from terrace.engines.sglang.internals.hit_settings import settings_that_miss
from terrace.engines.sglang.internals.identity import model_label, sglang_settings
from terrace.engines.sglang.internals.page_chain import PageChain
from terrace.engines.sglang.internals.pages import blocks_of, layout_of
from terrace.engines.sglang.internals.storage import KV, Operation, Transfer
from terrace.engines.sglang.internals.weights import weights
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
    has_lookup: bool = False
    former: dict[bytes, Source] = field(default_factory=dict)  # what the current keys lack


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
        allow_untested = given.get(ALLOW_UNTESTED, False)
        check_option(ALLOW_UNTESTED, allow_untested, FLAG)
        needs.release().warn_of_override(allow_untested, log)
        self._restricted = needs.release().why_restricted(allow_untested)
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
            named = self._describe(mem_pool_host)
            contents = self._open(named)
            self._chain = PageChain(2 * storage.count_pages(mem_pool_host))
            self._add_pool(mem_pool_host, KV)
            self._publish(contents)
            self._features.turn_off(self._restricted, needs.ACCEPTED_STEPS)
            if needs.ACCEPTED_STEPS in self._features:
                with self._features.off_if_it_fails(needs.ACCEPTED_STEPS):
                    self._steps = accepted_steps()
            self._features.log(log, needs.OF_ADAPTER)
            for warning in settings_that_miss():
                log.warning("Terrace: %s", warning)

    @contextlib.contextmanager
    def _or_without_cache(self) -> Iterator[None]:
        """Around a step of the start."""
        with self._features.off_if_it_fails(CACHE):
            yield
        if CACHE not in self._features:
            self.close()
            self._caches = False
            self._features.log(log, needs.OF_ADAPTER)

    def _open(self, named: Contents) -> Contents:
        """`named` has the served name, as the keys had up to 0.4.0. Returns the current contents.
        They have a namespace of their own, so that their lookups seek no runs."""
        label = model_label(named.model, named.identity["weights"])
        contents = replace(named, model=label, identity={**named.identity, "objects": "pages"})
        former = None if "environment" in named.identity["settings"] else named
        page_bytes = named.tokens * named.identity["token_bytes"]
        self._store = CodedStore(contents, self._options, self._form, page_bytes, former)
        self._caches = True
        run_tokens = self._run_tokens if self._form == "plain" and page_bytes else 0
        run_pages = blocks_per_run(run_tokens, named.tokens, max(page_bytes, 1))
        store = self._store.former_store()
        self._former = None if store is None else FormerPages(store, KV, run_pages)
        return contents

    def _describe(self, pool: Any) -> Contents:
        """Raises Refusal."""
        self._features.turn_off(storage.refusal_of(self._config), CACHE)
        needs.probe(self._features, config=self._config, pool=pool)
        if CACHE in self._features:
            self._ranks = storage.Ranks(self._config)
            weights().watch(self._features, restricted=self._restricted, pool=pool)
        if CACHE not in self._features:
            raise Refusal(self._features.why_off(CACHE))
        # The settings tell the fp8 types apart, which the pool's type does not.
        identity = {"weights": weights().file_digests(), "settings": sglang_settings(self._ignored)}
        identity |= self._ranks.places | storage.describe(pool)
        parts = math.prod(count for _, count in self._ranks.places.values())
        model = without({"model_name": self._ranks.model}, self._ignored).get("model_name", "model")
        return Contents("sglang", model, identity, identity["page_tokens"], parts)

    def _publish(self, contents: Contents) -> None:
        """The first rank speaks for the engine."""
        if self._ranks.asks_first and not any(own for own, _ in self._ranks.places.values()):
            values = {**contents.identity, "model_name": contents.model}
            values["weights"] = values["weights"] or contents.model
            self._store.publish("sglang", self._ranks.model, values | values.pop("settings"))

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
            else:
                self._code_former(host_pool, host_pool_name)
        self._pools[host_pool_name] = host_pool
        for tensor in storage.buffers_of(host_pool) if self._store.uses_rdma else ():
            memory = tensor.untyped_storage()
            if memory.data_ptr() not in self._registered:
                self._registered.add(memory.data_ptr())
                self._store.register((memory.data_ptr(), memory.nbytes()))

    def _code_former(self, host_pool: Any, host_pool_name: str) -> None:
        try:
            if self._former is not None:
                self._former.store.code(host_pool_name, layout_of(host_pool))
        except terrace.Error as error:
            self._former = None
            log.warning("Terrace reads no KV of its earlier releases: %s", Refusal.text_of(error))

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
            (found,) = self._look_up(operation, pages, {KV: 0}).values()
            stored = _run(found)
        self._asked = pages, first + len(keys), stored
        return max(0, min(len(keys), stored - first))

    def _request(self, *, stores: bool = False) -> _Request:
        """The one that this thread works on."""
        theirs = Operation.current().theirs
        request = None if theirs is None else self._requests.get(theirs)
        if request is None:
            request = _Request(weights().salt(ask_ranks=stores))
            if theirs is not None:
                self._requests[theirs] = request
        return request

    def _look_up(
        self, operation: Operation, pages: list[str], pools: dict[str, int], *, counted: bool = True
    ) -> dict[str, list[bool]]:
        """Which of a prefetch's pages each pool has, under the current keys or the former ones.
        `pools`: how many trailing pages each needs."""
        if not pages:
            return {pool: [] for pool in pools}
        edge = self._chain.between(operation.before, operation.last)
        self._chain.add([*edge, *pages])
        batch = self._find([*operation.before, *edge], pages, pools, counted=counted)
        flat = self._end(batch)
        each = len(flat) // len(pools)
        ends = dict(zip(pools, range(each, len(flat) + 1, each), strict=True))
        found = {pool: flat[end - len(pages) : end] for pool, end in ends.items()}
        self._request().has_lookup = True
        if not batch.error:  # a silent node costs one deadline, not two
            self._add_former(pages, found)
        return found

    def _add_former(self, pages: list[str], found: dict[str, list[bool]]) -> None:
        request = self._request()
        firsts = {pool: _run(own) for pool, own in found.items() if not all(own)}
        if self._former is None or request.salt or not firsts:
            return
        names = {pool: self._names(pool, pages[first:]) for pool, first in firsts.items()}
        sources = self._former.find(names)
        for pool, first in firsts.items():
            for page, name in enumerate(names[pool], first):
                if name in sources and not found[pool][page]:
                    request.former[name] = sources[name]
                    found[pool][page] = True

    def _find(
        self, before: list[str], pages: list[str], pools: dict[str, int], *, counted: bool = True
    ) -> Batch:
        """Looks up a prompt under the current keys, pool after pool."""
        whole = [*before, *pages]
        prompt = Prompt(
            [pool for pool in pools for _ in whole],
            dict(pools.items()),
            seed=seed_of(pages[-1]) if self._ranks.several else 0,
            counted=counted and self._ranks.asks_first,
        )
        names = [name for pool in pools for name in self._names(pool, whole)]
        batch = self._store.find(names, prompt)
        with self._lock:
            self._recent.add(pages, batch.lookup)
        return batch

    def _may_store(self, keys: list[str], extra_info: Any) -> bool:
        """Comes first in each store. Blocks."""
        backup = Operation.current(extra_info)
        if needs.ACCEPTED_STEPS in self._features and not self._steps.allow(backup):
            return False
        self._request(stores=True)
        if keys[:1] == backup.stored[:1]:
            self._chain.add([*backup.before[-1:], *backup.stored])
        return True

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
        operation = Operation.current(extra_info)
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
            self._end(self._find(before, pages, dict.fromkeys(pools[:1], 0)))
        with self._lock:
            return self._recent.get(pages[-1])

    def batch_get_v1(
        self, keys: list[str], host_indices: Any, extra_info: Any = None
    ) -> list[bool]:
        if self._caches:
            with self._guard:
                return self._move(self._load, KV, keys, host_indices)
        return [False] * len(keys)

    def batch_set_v1(
        self, keys: list[str], host_indices: Any, extra_info: Any = None
    ) -> list[bool]:
        if self._caches:
            with self._guard:
                if self._may_store(keys, extra_info):
                    return self._move(self._saver(keys, extra_info), KV, keys, host_indices)
        return [False] * len(keys)

    def batch_exists_v2(
        self, keys: list[str], pool_transfers: list[Any] | None = None, extra_info: Any = None
    ) -> Any:
        """The prefixes for which every pool has the pages that it needs."""
        if self._caches:
            with self._guard:
                transfers = map(Transfer.of, pool_transfers or ())
                needed = {t.pool: t.trailing for t in transfers if t.trailing is not None}
                return self._prefixes(keys, needed, Operation.current(extra_info))
        return storage.nothing_found()

    def _prefixes(self, keys: list[str], needed: dict[str, int], operation: Operation) -> Any:
        """`needed`: for each further pool, how many of its last pages a prefix needs. 0: all."""
        pools = {} if self._is_logical(KV) and needed else {KV: 0}
        for pool in sorted(needed, key=needed.__getitem__):  # the first should need all pages
            pools.setdefault(pool, needed[pool])
        found = self._look_up(operation, keys, pools)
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
                return self._move_all(self._load, list(map(Transfer.of, transfers)))
        return storage.nothing_moved(transfers)

    def batch_set_v2(self, transfers: list[Any], extra_info: Any = None) -> dict[str, list[bool]]:
        if self._caches:
            with self._guard:
                ours = list(map(Transfer.of, transfers))
                keys = max((each.keys for each in ours), key=len, default=[])
                if self._may_store(keys, extra_info):
                    return self._move_all(self._saver(keys, extra_info), ours)
        return storage.nothing_moved(transfers)

    def clear(self) -> None:
        """What SGLang's /clear_hicache_storage_backend does."""
        if self._caches:
            self._store.clear()
            if self._former is not None:
                self._former.store.clear()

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

    def _load(self, pool: str, keys: list[str], host_indices: Any) -> Batch:
        request = self._request()
        operation = Operation.current()
        if operation.wanted and not request.has_lookup:  # SGLang may rely on an earlier one
            pools = [each for each in self._pools if not self._is_logical(each)]
            self._look_up(operation, operation.wanted, dict.fromkeys(pools, 0), counted=False)
        if self._former is None or not request.former:
            return self._load_pages(self._store, pool, keys, host_indices)
        return self._load_with_former(self._former, pool, keys, host_indices)

    def _load_with_former(
        self, former: FormerPages, pool: str, keys: list[str], host_indices: Any
    ) -> Batch:
        """Each load ends before the next begins, so an error leaves none that writes to memory."""
        sources = list(map(self._request().former.get, self._names(pool, keys)))
        tokens = len(host_indices) // len(keys)
        batch = Batch(len(keys))
        end = 0
        for kind, stretch in groupby(sources, lambda each: (bool(each), bool(each and each.run))):
            is_former, in_runs = kind
            own = list(stretch)
            begin = end
            end += len(own)
            indices = host_indices[begin * tokens : end * tokens]
            if in_runs:
                memory = blocks_of(self._pools[pool], indices, len(own))
                load = former.load_runs(list(filter(None, own)), *memory)
            else:
                store = former.store if is_former else self._store
                load = self._load_pages(store, pool, keys[begin:end], indices)
            batch.include(range(begin, end), load)
            batch.wait()
            if batch.error:
                batch.lose(range(end, len(keys)))
                break
        return batch

    def _load_pages(
        self, store: CodedStore, pool: str, keys: list[str], host_indices: Any
    ) -> Batch:
        names = self._names(pool, keys)
        if store.is_coded(pool):
            ends = _exact_ends(keys, len(host_indices) // len(keys))
            return store.load_pages(pool, names, _numbers(keys, host_indices), ends)
        pages = self._memory(pool, keys, host_indices)
        return store.load(names, pages, exact=True)  # the identity describes only the KV pool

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
    first = keys[0] == pages[0] and not operation.last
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
