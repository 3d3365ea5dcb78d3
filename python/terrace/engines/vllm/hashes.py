"""Block hashes that name content, for vLLM's connector and its secondary tier.

vLLM's hash of a block covers only the name of an image, a sound or a video. That name may be a hash
of the content, a counter of one process, a client's uuid, or a hash of that uuid, and the scheduler
cannot tell which. So Terrace hashes each item itself. Blocks before the first item keep vLLM's
hashes. All calls run on the scheduler's thread.
"""

from __future__ import annotations

import hashlib
import logging
import os
import weakref
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from terrace.engines.core.features import Features, Refusal
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.internals import media, needs
from terrace.engines.vllm.internals.identity import lookahead_tokens
from terrace.engines.vllm.internals.scheduler import Request

log = logging.getLogger(f"vllm.{__name__}")

_NAMES_MAX = 1 << 16
_DIGEST_BYTES = 32


@dataclass(slots=True)
class _Name:
    """What one of vLLM's names last stood for."""

    digest: bytes
    data: weakref.ref[Any] | None  # None: the digest is from a prefill engine
    # It has stood for two contents, so vLLM's own caches may give a request either of them.
    is_ambiguous: bool = False


def _key_of(item: media.Item) -> bytes:
    return hashlib.sha256(ascii(item.name).encode()).digest()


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

    def read(self, item: media.Item, handed: bytes = b"") -> _Name:
        """The record of vLLM's name, with the item's digest. `handed`: that digest, if the item has
        no content here. Raises Refusal."""
        name = self._names.get(key := _key_of(item))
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
        return name

    def name_in_hashes(self, item: media.Item, digest: bytes) -> bytes:
        """vLLM's prefix cache may remember a name for longer than this object. With that name in
        the key, a client that reuses a uuid cannot spoil the KV that others find by content."""
        return digest + (b"" if media.names_by_counter(self.config) else _key_of(item))

    def report(self, text: str) -> None:
        self._counted()
        self._warnings.log(text)


class ContentHashes:
    """Of one request."""

    def __init__(
        self,
        request: Request,
        engine: EngineMedia,
        handed: Sequence[bytes] = (),
        *,
        hands_over: bool = False,
    ) -> None:
        """`handed`: the `digests` of its prefill engine. A client can forge them, so they serve
        only for loads. `hands_over`: this is that engine. An item without content then gets a
        random digest, so that only this request's decode engine finds its KV."""
        self._request, self._engine, self._handed = request, engine, iter(handed)
        self._hands_over = hands_over
        self.digests: list[bytes] = []  # of each item; empty for one without content
        self._only_loads = False
        self._limit: int | None = None  # only so many hashes name content
        self._shared_limit: int | None = None  # only so many hashes can come again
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
        return self.all()[: self._shared_limit]

    def may_save(self) -> bool:
        """A later request can change the answer, because its item may reach the encoder first."""
        if self._only_loads:
            return False
        if self._names and any(name.is_ambiguous for name in self._names):
            self._report(
                "a request's KV is not saved, because vLLM has one name for different tensors of "
                "images, audio or video; if clients send a uuid, give each content its own"
            )
            return False
        return True

    def _read_items(self) -> None:
        request, names = self._request, []
        if why := self._engine.features.why_off(needs.MEDIA):
            self._end_at(0, why)
            return
        for item in media.items_of(request):
            self.digests.append(digest := self._digest_of(item))
            # An empty name is in none of the hashes that remain.
            names.append(digest and self._engine.name_in_hashes(item, digest))
        if any(names):
            self._renamed = media.Renamed(request, names)

    def _digest_of(self, item: media.Item) -> bytes:
        """Empty: the hashes end before it."""
        if self._request.may_grow:
            self._end_at(item.begin, "its prompt is a stream with images, audio or video")
            return b""
        if media.names_by_counter(self._engine.config):
            self._end_sharing_at(item.begin)
        try:
            name = self._engine.read(item, next(self._handed, b""))
        except Refusal as refusal:
            if not self._hands_over:
                self._end_at(item.begin, str(refusal))
                return b""
            self._end_sharing_at(item.begin)
            self._report(
                f"only its decode engine finds a request's KV from token {item.begin} on, "
                f"because {refusal}"
            )
            return os.urandom(_DIGEST_BYTES)
        self._names.append(name)
        self._only_loads |= name.data is None
        return name.digest

    def _end_sharing_at(self, token: int) -> None:
        if self._shared_limit is None:  # the items come in order
            self._shared_limit = self._engine.hashes_before(token)

    def _end_at(self, token: int, why: str) -> None:
        limit = self._engine.hashes_before(token)
        self._limit = limit if self._limit is None else min(limit, self._limit)
        self._report(f"a request is cached only up to token {token}, because {why}")

    def _report(self, text: str) -> None:
        if not self._has_reported:
            self._has_reported = True
            self._engine.report(text)
