"""What the adapters for LiteLLM and LangChain share: calls of the cache that never fail a request
and never block an event loop."""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import math
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, TypeVar

from terrace.semantic.cache import Lookup, SemanticCache
from terrace.semantic.forks import restart_after_fork
from terrace.semantic.recent import Recent
from terrace.semantic.request import Prompt

_THREADS = 4  # for lookups, and as many for stores
_STORES_WAITING_MAX = 256
_MISSES_MAX = 65536  # whose answers are awaited; those of failed requests never come
_WARNING_SECONDS = 60.0
_DROPPED = (
    f"{_STORES_WAITING_MAX} answers wait to be stored, so the cache drops this one and does not "
    "learn from it. The nodes or `same_answer` are too slow"
)
_T = TypeVar("_T")
_log = logging.getLogger("terrace.semantic")


class NotCachedError(Exception):
    """A hit for this request could be wrong. The text names the cause and the cure."""


def _plain(value: Any) -> Any:
    """The JSON of a pydantic model or class. Another object's text may not tell two apart."""
    if isinstance(value, type) and hasattr(value, "model_json_schema"):
        return value.model_json_schema()
    if hasattr(value, "model_dump"):
        return {name: _field_of(value, name, field) for name, field in value if field is not None}
    if hasattr(value, "get_secret_value"):
        return value.get_secret_value()
    raise TypeError(f"a {type(value).__name__} is not JSON")


def _field_of(model: Any, name: str, field: object) -> object:
    """A dump masks secrets and omits fields, so it serves only for values such as dates."""
    try:
        return json.loads(to_json(field))
    except TypeError:
        return model.model_dump(mode="json", include={name})[name]


def to_json(value: object) -> str:
    """For keys, of which the cache stores only digests. Raises TypeError. The order of keys counts,
    as it does in a schema for the answer."""
    return json.dumps(value, default=_plain)


def fingerprint(value: object) -> str:
    return hashlib.sha256(to_json(value).encode()).hexdigest()


@dataclass(frozen=True)
class Request:
    prompt: Prompt
    model: str
    scope: object  # all else that must match exactly, as JSON values
    call: str = ""  # the framework's id of the call, if it has one

    def digest(self) -> bytes:
        return fingerprint([self.prompt, self.model, self.scope, self.call]).encode()


class Adapter:
    """Thread-safe, and usable after a fork. `wait`: the seconds that a coroutine waits for a
    lookup, with its time in the queue."""

    def __init__(self, cache: SemanticCache, wait: float) -> None:
        if not isinstance(cache, SemanticCache):
            raise TypeError(f"cache is {cache!r:.60}; it must be a terrace.SemanticCache")
        if not isinstance(wait, int | float) or not 0 < wait < math.inf:
            raise ValueError(f"wait is {wait!r}; it must be a positive number of seconds")
        self.cache = cache
        self._wait = wait
        self._start()
        restart_after_fork(self)

    def _start(self) -> None:
        """Runs again in a forked child, which has none of the threads that served the pools or
        held the locks."""
        # Threads of its own, so that a slow service cannot fill the loop's default executor.
        self._lookups = ThreadPoolExecutor(_THREADS, "terrace-lookup")
        self._stores = ThreadPoolExecutor(_THREADS, "terrace-store")
        self._room = threading.Semaphore(_STORES_WAITING_MAX)
        self._misses = Recent[float](_MISSES_MAX)
        self._warned: dict[object, float] = {}

    def check(self, request: Request) -> Lookup:
        return self.cache.check(request.prompt, model=request.model, scope=request.scope)

    def missed(self, request: Request) -> None:
        """Notes that the model now works on `request`."""
        self._misses.put(request.digest(), time.monotonic())

    def answered(self, request: Request) -> float | None:
        """The seconds since missed(), once. None: it was not called for an equal request."""
        began = self._misses.take(request.digest())
        return None if began is None else time.monotonic() - began

    def store(self, request: Request, text: str | None, data: object, **options: Any) -> None:
        """Without a text the cache only learns that its candidate was not the model's answer."""
        self.cache.store(
            request.prompt, text, model=request.model, scope=request.scope,
            data=json.dumps(data).encode(), **options,
        )  # fmt: skip

    def guarded(self, call: Callable[..., _T], *arguments: Any) -> _T | None:
        """None if `call` raises, so that the request goes on without the cache."""
        try:
            return call(*arguments)
        except Exception as error:  # also of the caller's embedding or judge
            cause = str(error) if isinstance(error, NotCachedError) else f"{error!r:.300}"
            self._warn(type(error), cause)
            return None

    async def lookup_in_thread(self, call: Callable[..., _T], *arguments: Any) -> _T | None:
        """As guarded(), and None after `wait`."""
        future = asyncio.wrap_future(self._lookups.submit(self.guarded, call, *arguments))
        try:
            return await asyncio.wait_for(future, self._wait)
        except asyncio.TimeoutError:
            return None

    async def store_in_thread(self, call: Callable[..., object], *arguments: Any) -> None:
        """As guarded(). The call goes on after `wait`. It is dropped if too many are waiting."""
        if not self._room.acquire(blocking=False):
            self._warn("dropped", _DROPPED)
            return
        future: Future[object] = self._stores.submit(self.guarded, call, *arguments)
        future.add_done_callback(lambda _: self._room.release())
        await asyncio.wait([asyncio.wrap_future(future)], timeout=self._wait)

    def _warn(self, kind: object, cause: str) -> None:
        if time.monotonic() - self._warned.get(kind, -math.inf) >= _WARNING_SECONDS:
            self._warned[kind] = time.monotonic()
            _log.warning("a request goes on without the semantic cache: %s", cause)
