"""vLLM's secondary tier "terrace": behind the pool in host memory of its OffloadingConnector.

--kv-transfer-config '{"kv_connector": "OffloadingConnector", "kv_role": "kv_both",
    "kv_connector_extra_config": {
        "spec_name": "TieringOffloadingSpec", "cpu_bytes_to_use": 8589934592,
        "secondary_tiers": [{"type": "terrace", "endpoints": "10.0.0.1:7410"}]}}'
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import compress
from typing import Any

import terrace
from terrace.engines.core.batch import Batch
from terrace.engines.core.engine_store import Contents, EngineStore, log, warn_of_unknown_weights
from terrace.engines.core.features import CACHE, Features
from terrace.engines.core.guard import Guard
from terrace.engines.core.identity.checkpoint import UnknownCheckpoint, adapter_digest
from terrace.engines.core.identity.settings import ignored_options
from terrace.engines.core.options import Options, read_options
from terrace.engines.core.prompts import Prompt, has_several_nodes
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.hashes import ContentHashes, EngineMedia
from terrace.engines.vllm.internals import identity, media, needs
from terrace.engines.vllm.internals import tier as vllm
from terrace.engines.vllm.internals.scheduler import Request
from terrace.engines.vllm.retention import Hints, hints_of

_LAST_FORMER_RELEASE = (0, 35)  # of vLLM, with which a tier stored under the former identity


@dataclass(eq=False)
class _Request:
    adapter: str = ""  # a digest of its LoRA adapter
    hints: Hints = field(default_factory=Hints)
    theirs: Request | None = None
    former: set[bytes] = field(default_factory=set)  # names found only under the former identity
    found: dict[bytes, bool | None] = field(default_factory=dict)  # by name; None: not known yet
    unasked: list[bytes] = field(default_factory=list)  # that vLLM has named in this step
    lookup: terrace.Operation | None = None  # the first one, which has the place
    hashes: ContentHashes | None = None  # if its engine takes more than tokens
    _by_theirs: dict[bytes, bytes | None] = field(default_factory=dict)  # of `hashes`

    def content_key(self, key: bytes) -> bytes | None:
        """For one of vLLM's keys. None: no key names the content of its chunk."""
        if self.hashes is None or self.theirs is None:
            return None
        if (hash_ := vllm.hash_of(key)) not in self._by_theirs:
            ours, theirs = self.hashes.all(), self.theirs.block_hashes
            for i in reversed(range(len(theirs))):
                if theirs[i] in self._by_theirs:
                    break
                self._by_theirs[theirs[i]] = ours[i] if i < len(ours) else None
        own = self._by_theirs.get(hash_)
        return own and vllm.key_of(own, vllm.group_of(key))

    def may_save(self) -> bool:
        return self.hints.saves and (self.hashes is None or self.hashes.may_save())


class TerraceTier(vllm.Tier):  # type: ignore[misc]
    """vLLM's scheduler calls all methods, so only drain_jobs() waits for the network. vLLM asks key
    by key, and gets the answers in a later step, from one lookup of the whole prompt. Without a
    store, all keys are misses and all jobs fail."""

    medium = vllm.STORAGE

    def __init__(self, **arguments: Any) -> None:
        theirs, ours = vllm.split_arguments(arguments)
        super().__init__(**theirs)
        ignored = ignored_options(ours.pop("ignore_options", ()))
        options, features = read_options(ours, also=("ignore_options",)), Features()
        self._asking: list[_Request] = []  # in this step
        self._lookups: list[tuple[_Request, list[bytes], list[Batch]]] = []  # in flight
        self._requests: dict[str, _Request] = {}
        self._weights = ""  # stands for the weights, once they may have changed
        self._guard, self._warnings = Guard(log), Warnings(log)
        self._jobs: list[tuple[Any, vllm.Job, Batch, float]] = []  # the last: when it began
        self._failed: list[Any] = []  # results of jobs that have not begun
        self._media: EngineMedia | None = None  # None: vLLM's keys name content
        with features.off_if_it_fails(CACHE):
            self._engine = engine = vllm.Offloading(self, arguments, features)
            if not media.takes_only_tokens(engine.config):
                needs.probe_media(features, engine.config)
                self._media = EngineMedia(engine.config, engine.hash_tokens, features)
            if not engine.is_equal_for_all_sizes:
                why = (
                    'vLLM needs "canonical_layout": true, and a model for which it has that layout'
                )
                features.turn_off(why, needs.SIZES, chosen=True)
            self._open(options, *_describe(engine, ignored))
        self._caches = CACHE in features
        # vLLM shows only its own INFO.
        features.log(logging.getLogger(f"vllm.{__name__}"), (needs.SIZES,))

    def _open(
        self, options: Options, own: Contents, former: Contents | None, values: dict[str, Any]
    ) -> None:
        engine = self._engine
        # vLLM asks first for a group of which it needs every chunk.
        self._full_group = next(iter(engine.hashes_per_chunk))
        self._store = EngineStore(own, options, former)
        try:
            self._store.register((engine.address, engine.rows * engine.row_bytes))
            self._store.publish(own.engine, engine.model, values)
        except BaseException:
            self._store.close()
            raise

    def on_new_request(self, req_context: Any) -> Any:
        if self._caches:
            with self._guard:
                theirs = vllm.calling_request()
                hints = hints_of(vllm.parameters_of(req_context), theirs, self._warnings)
                adapter = self._adapter(theirs) if self._engine.has_adapters else ""
                request = self._requests[vllm.id_of(req_context)] = _Request(adapter, hints, theirs)
                if self._media is not None and theirs is not None:
                    request.hashes = ContentHashes(theirs, self._media)
                elif self._media is not None:
                    self._warnings.warn("vLLM does not say which images a request has")
        return vllm.request_context()

    def _adapter(self, request: Request | None) -> str:
        """vLLM's keys name the adapter, but not its contents."""
        try:
            if request is None:
                raise UnknownCheckpoint("vLLM does not say which LoRA adapter a request has")
            return adapter_digest(request.adapter()[1]) if request.has_adapter else ""
        except UnknownCheckpoint as unknown:
            self._warnings.warn(str(unknown))
            return _unique()

    def _request(self, context: Any) -> _Request:
        known = self._requests.get(vllm.id_of(context))
        return known or _Request(_unique() if self._engine.has_adapters else "")

    def _name(self, key: bytes, request: _Request) -> bytes:
        """Empty: the chunk is neither loaded nor stored."""
        own = key if self._media is None else request.content_key(key)
        return f"{own.hex()}{request.adapter}{self._weights}".encode() if own else b""

    def _names(self, keys: Iterable[bytes], request: _Request) -> list[bytes]:
        return [self._name(key, request) for key in keys]

    def lookup(self, key: bytes, req_context: Any) -> Any:
        if self._caches:
            with self._guard:
                if (found := self._found(key, req_context)) is None:
                    return vllm.RETRY
                return vllm.HIT if found else vllm.MISS
        return vllm.MISS

    def _found(self, key: bytes, context: Any) -> bool | None:
        request = self._requests[vllm.id_of(context)] = self._request(context)
        if not (name := self._name(key, request)):
            return False
        if name not in request.found:
            if not request.found:
                self._full_group = vllm.group_of(key)
            if not request.unasked:
                self._asking.append(request)
            request.unasked.append(key)
        return request.found.setdefault(name, None)

    def on_schedule_end(self, context: Any) -> None:
        asking, self._asking = self._asking, []
        for request in asking:
            keys, request.unasked = request.unasked, []
            with self._guard:
                self._ask(request, keys)
                continue
            request.found = {name: bool(found) for name, found in request.found.items()}

    def _ask(self, request: _Request, wanted: Iterable[bytes]) -> None:
        """The first lookup of a request also has the chunks that vLLM has in its own caches."""
        first = request.lookup is None
        keys = list(dict.fromkeys([*(self._prompt_keys(request) if first else ()), *wanted]))
        groups = list(map(vllm.group_of, keys))
        prompt = Prompt(
            groups,
            # vLLM does not say how long the windows are. Any group needs at least its last chunk.
            {group: 1 for group in groups if group != self._full_group},
            0 if request.theirs is None else request.theirs.num_prompt_tokens,
            tags=request.hints.retention,
            counted=first,
        )
        names = self._names(keys, request)
        for name in names:
            request.found.setdefault(name, None)
        batches = [self._store.find(names, prompt)]
        if self._store.reads_former:
            batches.append(self._store.find_former(names, prompt))
        request.lookup = request.lookup or batches[0].lookup
        self._lookups.append((request, names, batches))

    def _prompt_keys(self, request: _Request) -> list[bytes]:
        hashes = [] if request.theirs is None else request.theirs.block_hashes
        if request.hashes is not None:
            hashes = hashes[: len(request.hashes.all())]
        groups = sorted(
            self._engine.hashes_per_chunk.items(), key=lambda g: g[0] != self._full_group
        )
        return [
            vllm.key_of(hash_, group)
            for group, step in groups
            for hash_ in hashes[step - 1 :: step]  # a chunk's last hash covers all of it
        ]

    def on_request_finished(self, req_context: Any) -> None:
        if self._caches:
            self._requests.pop(vllm.id_of(req_context), None)

    def submit_store(self, theirs: Any) -> None:
        """And submit_load()."""
        if self._caches:
            with self._guard:
                job = vllm.Job.of(theirs)
                if job.loads or (job := self._part_to_store(job)).keys:
                    self._jobs.append((theirs, job, self._start(job), time.monotonic()))
                else:
                    self._failed.append(vllm.failure(theirs))
                return
            self._lose_keys_of(theirs)
        self._failed.append(vllm.failure(theirs))

    submit_load = submit_store

    def _part_to_store(self, job: vllm.Job) -> vllm.Job:
        request = self._request(job.context)
        names = self._names(job.keys, request) if request.may_save() else []
        return replace(
            job, keys=list(compress(job.keys, names)), rows=list(compress(job.rows, names))
        )

    def _lose_keys_of(self, theirs: Any) -> None:
        """Else the request would ask for the same load for ever."""
        with self._guard:
            request = self._request(vllm.context_of(theirs))
            request.found = dict.fromkeys(request.found, False)

    def _start(self, job: vllm.Job) -> Batch:
        request, size = self._request(job.context), self._engine.row_bytes
        names = self._names(job.keys, request)
        memory = [(self._engine.address + row * size, size) for row in job.rows]
        if job.loads:
            return self._store.load_with_former(names, memory, request.former)
        if request.lookup is None and has_several_nodes(self._store.client):
            self._ask(request, job.keys)
        return self._store.store(
            names, memory, [request.lookup] * len(names), request.hints.retention
        )

    def get_finished_jobs(self) -> Iterable[Any]:
        results, self._failed = self._failed, []
        if not self._caches:
            return results
        self._store.poll()
        lookups, self._lookups = self._lookups, []
        for request, names, batches in lookups:
            if all(batch.advance() for batch in batches):
                self._answer(request, names, batches)
            else:
                self._lookups.append((request, names, batches))
        jobs, self._jobs = self._jobs, []
        for theirs, job, batch, begin in jobs:
            if batch.advance():
                results.append(self._finish(theirs, job, batch, begin))
            else:
                self._jobs.append((theirs, job, batch, begin))
        return results

    def _answer(self, request: _Request, names: list[bytes], batches: list[Batch]) -> None:
        for name, own, *former in zip(names, *(batch.result() for batch in batches), strict=True):
            if request.found[name] is None:
                request.found[name] = own or any(former)
                if any(former) and not own:
                    request.former.add(name)
        if batches[0].error:
            self._store.warn(batches[0].error)

    def drain_jobs(self) -> None:
        """vLLM calls it only to reset its caches, for example for new weights. A tier cannot see
        the weights, so from now on it shares nothing with other engines."""
        for _, _, batch, _ in self._jobs:
            batch.wait()
        self._weights = _unique()
        self._warnings.log("vLLM has reset its caches, so the tier uses new keys until a restart")

    def shutdown(self) -> None:
        if self._caches:
            self._store.close()

    def _finish(self, theirs: Any, job: vllm.Job, batch: Batch, begin: float) -> Any:
        good = batch.result()
        if batch.error:
            self._store.warn(batch.error)
        if job.loads:  # else the request would ask for a lost chunk for ever
            request = self._request(job.context)
            names = self._names(job.keys, request)
            request.found |= {n: False for n, fine in zip(names, good, strict=True) if not fine}
        with self._guard:
            return vllm.result(theirs, job, good, self._engine.row_bytes, time.monotonic() - begin)
        return vllm.failure(theirs)


def _unique() -> str:
    return os.urandom(16).hex()


def _describe(
    engine: vllm.Offloading, ignored: Sequence[str]
) -> tuple[Contents, Contents | None, dict[str, Any]]:
    """What the tier stores, the same under the former identity, and the values for the comparison
    with other engines."""

    def contents(model: str, values: dict[str, Any]) -> Contents:
        return Contents("vllm-tier", model, values, engine.chunk_tokens, engine.groups)

    config = engine.config
    if engine.has_adapters:
        log.warning(
            "Terrace: the tier knows a LoRA adapter by its files. Restart vLLM if you replace them"
        )
    layout = dict(engine.layout)
    try:
        weights = identity.vllm_weights(config)
        layout["model_name"] = model = identity.model_type(config)  # the files say which it is
    except UnknownCheckpoint as unknown:
        warn_of_unknown_weights(unknown)
        weights, model = engine.named_weights(), engine.model
    if engine.is_equal_for_all_sizes:
        ignored = [*ignored, *identity.OF_RANKS]
    settings, former = identity.vllm_settings(config, ignored), None
    if identity.release() <= _LAST_FORMER_RELEASE:
        values = {"weights": weights, "settings": identity.former_settings(config)}
        former = contents(engine.model, engine.layout | values)
    own = contents(model, {**layout, "weights": weights, "settings": settings})
    return own, former, {**settings, "weights": weights, "layout": layout}
