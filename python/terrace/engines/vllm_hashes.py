"""Block hashes that name content, for vLLM's connector and its secondary tier.

vLLM's hash of a block covers only the name of an image, a sound or a video. That name may be a hash
of the content, a counter of one process, a client's uuid, or a hash of that uuid, and the scheduler
cannot tell which. So Terrace hashes each item itself. Blocks before the first item keep vLLM's
hashes. All calls run on the scheduler's thread.
"""

from __future__ import annotations

import hashlib
import logging
import weakref
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from terrace.engines.features import Features, Refusal
from terrace.engines.vllm_internals import media, needs
from terrace.engines.vllm_internals.identity import lookahead_tokens
from terrace.engines.vllm_internals.scheduler import Request
from terrace.engines.warnings import Warnings

log = logging.getLogger(f"vllm.{__name__}")

_NAMES_MAX = 1 << 16


@dataclass(slots=True)
class _Name:
    """What one of vLLM's names last stood for."""

    digest: bytes
    data: weakref.ref[Any] | None  # None: the digest is from a prefill engine
    # It has stood for two contents, so vLLM's own caches may give a request either of them.
    is_ambiguous: bool = False


class EngineMedia:
    """What the requests of one engine share."""

    def __init__(
        self,
        config: Any,
        hash_tokens: int,
        features: Features,
        counted: Callable[[], None] = lambda: None,
    ) -> None:
        """`counted`: called for each request that is not cached in full."""
        self.config, self.features = config, features
        self._hash_tokens, self._lookahead = hash_tokens, lookahead_tokens(config)
        self._counted, self._warnings = counted, Warnings(log)
        self._names: OrderedDict[bytes, _Name] = OrderedDict()

    def hashes_before(self, token: int) -> int:
        """How many hashes do not cover this token."""
        return max(0, token - self._lookahead) // self._hash_tokens

    def read(self, item: media.Item, handed: bytes = b"") -> tuple[bytes, _Name]:
        """Its name for the block hashes, and the record of vLLM's name. `handed`: its digest, if it
        has no content here. Raises Refusal."""
        key = hashlib.sha256(ascii(item.name).encode()).digest()
        name = self._names.get(key)
        if name is None or name.data is None or item.data is None or name.data() is not item.data:
            try:
                digest, data = item.digest(self.config), weakref.ref(item.data)
            except Refusal:
                if not handed:
                    raise
                digest, data = handed, None
            name = self._names.setdefault(key, _Name(digest, data))
            name.is_ambiguous |= name.digest != digest
            name.digest, name.data = digest, data
        self._names.move_to_end(key)
        if len(self._names) > _NAMES_MAX:
            self._names.popitem(last=False)
        # vLLM's prefix cache may remember a name for longer than this table. With the name in the
        # key, a client that reuses a uuid cannot spoil the KV that others find by content.
        return name.digest + (b"" if media.names_by_counter(self.config) else key), name

    def report(self, text: str) -> None:
        self._counted()
        self._warnings.log(text)


class ContentHashes:
    """Of one request."""

    def __init__(self, request: Request, engine: EngineMedia, handed: Sequence[bytes] = ()) -> None:
        """`handed`: the `digests` of its prefill engine. A client can forge them, so they serve
        only for loads."""
        self._request, self._engine, self._handed = request, engine, iter(handed)
        self.digests: list[bytes] = []  # of each item; empty for one without content
        self._only_loads = False
        self._limit: int | None = None  # only so many hashes name content
        self._names: list[_Name] = []
        self._renamed: media.Renamed | None = None
        self._has_read_items = self._has_reported = False
        if (unhashed := request.unhashed_input()) is not None:
            self._end_at(*unhashed)
        self.all()

    def all(self) -> list[bytes]:
        """They grow with the request, but may end before vLLM's own. Not a copy."""
        if not self._has_read_items and self._request.has_media:  # a prompt that grows may get some
            self._read_items()
            self._has_read_items = True
        hashes = self._request.block_hashes if self._renamed is None else self._renamed.hashes()
        return hashes if self._limit is None else hashes[: self._limit]

    def for_routers(self) -> list[bytes]:
        """A copy of those for which vLLM's own hashes may come again."""
        if self._renamed is not None and media.names_by_counter(self._engine.config):
            first = next(media.items_of(self._request))
            return self.all()[: self._engine.hashes_before(first.begin)]
        return list(self.all())

    def may_save(self) -> bool:
        """A later request can change the answer, because its item may reach the encoder first."""
        if self._names and any(name.is_ambiguous for name in self._names):
            self._report(
                "a request's KV is not saved, because one uuid has named different images, audio "
                "or video; give each content its own uuid"
            )
            return False
        return not self._only_loads

    def _read_items(self) -> None:
        request, names = self._request, []
        if why := self._engine.features.why_off(needs.MEDIA):
            self._end_at(0, why)
            return
        for item in media.items_of(request):
            try:
                if request.may_grow:
                    raise Refusal("its prompt is a stream with images, audio or video")
                own, theirs = self._engine.read(item, next(self._handed, b""))
            except Refusal as refusal:
                self._end_at(item.begin, str(refusal))
                own = b""  # in none of the hashes that remain
            else:
                self._names.append(theirs)
                self._only_loads |= theirs.data is None
            self.digests.append(own and theirs.digest)
            names.append(own)
        if any(names):
            self._renamed = media.Renamed(request, names)

    def _end_at(self, token: int, why: str) -> None:
        limit = self._engine.hashes_before(token)
        self._limit = limit if self._limit is None else min(limit, self._limit)
        self._report(f"a request is cached only up to token {token}, because {why}")

    def _report(self, text: str) -> None:
        if not self._has_reported:
            self._has_reported = True
            self._engine.report(text)
