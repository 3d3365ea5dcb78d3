"""Prefill and decode in separate engines: what prefill stores, and how long decode waits for it.

Decode computes whatever does not come, so no failure here fails a request that has its content.
"""

from __future__ import annotations

import hashlib
import time
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.internals.scheduler import Request

_PARAMETER = "terrace_prefill"  # in kv_transfer_params
_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX = 0.002, 0.05  # between lookups


@dataclass(frozen=True)
class PartialBlock:
    """The end of a prompt behind its full blocks, without the last token, which decode computes.
    It is stored as a whole block. No engine reads the slots behind `end`."""

    hash: bytes
    index: int  # among the request's blocks
    end: int  # tokens of the prompt up to its end
    whole: bool = False  # in decode: the last token fills it, so the full block serves


@dataclass
class RemotePrefill:
    """Decode's wait for the blocks of one request."""

    tokens: int  # that it waits for
    partial: PartialBlock | None  # it loads this one if it is there
    patience: float  # seconds without a further block
    identity: str  # of the prefill engine; empty: it has not said
    begun: float = field(default_factory=time.monotonic)
    over: bool = False
    ask_at: float = 0.0
    _found: int | None = None  # tokens, by the last lookup
    _idle_since: float = field(default_factory=time.monotonic)

    def goes_on(self, found: int, asked: float) -> bool:
        """A lookup that began at `asked` has found too few tokens. True: look up again at `ask_at`.
        In a busy engine that may be long ago, and the blocks may have come since."""
        if self._found is not None and found > self._found:
            self._idle_since = asked
        self._found = max(found, self._found or 0)
        idle = asked - self._idle_since
        self.ask_at = asked + min(max(idle / 4, _PAUSE_SECONDS_MIN), _PAUSE_SECONDS_MAX)
        return idle < self.patience


@dataclass
class ForeignHandover:
    """In decode: another connector, such as NIXL's, transfers the KV of one request's prompt."""

    identity: str  # of the prefill engine; empty: it has not said
    is_lossy: bool  # that engine's KV is approximate, and this one's is exact
    is_checked: bool = False  # against this engine's identity
    allocations: int = 0  # by vLLM: the first for the transfer, the second to run


def _parameters(request: Request) -> Mapping[str, Any]:
    given = request.kv_transfer_params
    return given if given and isinstance(given, Mapping) else {}


class Handover:
    def __init__(self, options: Options, partial_block_tokens: int) -> None:
        """`partial_block_tokens`: of a block, if the engine can continue inside one; else 0."""
        self._options, self._block_tokens = options, partial_block_tokens
        self.beside_others = False  # in a MultiConnector

    def may_concern(self, request: Request) -> bool:
        """False: this engine prefills and decodes the request, and no method has a result."""
        return bool(self._options.role or request.kv_transfer_params)

    def gives(self, request: Request) -> bool:
        """Whether another engine decodes the request."""
        return self._options.role == "prefill" or bool(_parameters(request).get("do_remote_decode"))

    def partial_block(self, request: Request) -> PartialBlock | None:
        """None also if more than tokens decide its KV. The hash of the block before it covers the
        adapter and the cache salt."""
        size, end = self._block_tokens, request.num_prompt_tokens - 1
        if not size or end < size or end % size == 0 or not request.is_text:
            return None
        index = end // size
        tokens = array("I", request.all_token_ids[index * size : end])
        digest = hashlib.sha256(bytes(request.block_hashes[index - 1]) + tokens.tobytes()).digest()
        return PartialBlock(digest + b"~partial", index, end)

    def response(
        self, request: Request, tokens: int, identity: str, media: Sequence[bytes]
    ) -> dict[str, Any]:
        """The kv_transfer_params that tell decode of so many stored tokens. `media`:
        ContentHashes.digests, because a router may remove the content for decode."""
        # After another connector's transfer, decode needs the identity also if nothing is stored.
        if not (tokens or self.beside_others) or not _parameters(request).get("do_remote_decode"):
            return {}
        # vLLM stops if two connectors return the same field.
        common = {} if self.beside_others else {"do_remote_prefill": True}
        items = {"media": [digest.hex() for digest in media]} if media else {}
        form = {"approximate": True} if self._options.approximate else {}
        return common | {_PARAMETER: {"tokens": tokens, "identity": identity, **items, **form}}

    def media(self, request: Request) -> list[bytes]:
        """What the prefill engine has given to response()."""
        try:
            return [bytes.fromhex(each) for each in _parameters(request)[_PARAMETER]["media"]]
        except (KeyError, TypeError, ValueError):
            return []

    def foreign(self, request: Request) -> ForeignHandover | None:
        """None: no other connector brings the request's KV from a prefill engine."""
        if not self.beside_others:
            return None
        given = _parameters(request)
        if not (given.get("remote_engine_id") and given.get("do_remote_prefill")):
            return None
        said = given.get(_PARAMETER)
        said = said if isinstance(said, Mapping) else {}
        is_lossy = bool(said.get("approximate")) and not self._options.approximate
        return ForeignHandover(str(said.get("identity") or ""), is_lossy)

    def remote_prefill(self, request: Request, *, by_layer: bool) -> RemotePrefill | None:
        """None: no other engine has prefilled the request, or another connector brings its KV."""
        parameters = _parameters(request)
        if not parameters and self._options.role != "decode":
            return None
        brought = self.beside_others and parameters.get("remote_engine_id")
        if brought or parameters.get("do_remote_decode"):
            return None
        if (said := parameters.get(_PARAMETER)) is None and self._options.role != "decode":
            return None
        said = said if isinstance(said, Mapping) else {}
        tokens, identity = said.get("tokens"), str(said.get("identity") or "")
        partial = None if by_layer else self.partial_block(request)
        if partial is not None and partial.index < len(request.block_hashes):
            # That block may end a run, which a lookup finds only by its hash.
            partial = replace(partial, hash=bytes(request.block_hashes[partial.index]), whole=True)
        if type(tokens) is not int:
            if self._options.role != "decode":
                return None
            # Nothing says that prefill stores a partial block, so decode does not wait for one.
            tokens = request.num_prompt_tokens if partial is None else partial.end - 1
        tokens = max(0, min(tokens, request.num_prompt_tokens - 1))
        return RemotePrefill(tokens, partial, self._options.prefill_deadline, identity)
