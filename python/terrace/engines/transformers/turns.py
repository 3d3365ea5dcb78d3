"""Names for the KV of dialogues, which a semantic cache keeps beside its answers (SmartCache).

A name leads to the tokens of a dialogue, and those lead to its chunks. So all sessions that get the
name share one copy of the KV, also with exact requests.
"""

from __future__ import annotations

import hashlib
from array import array
from collections.abc import Sequence
from typing import NamedTuple, Protocol

from terrace import Namespace, Status
from terrace._library import KEY_BYTES
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.options import Options


class TurnName(NamedTuple):
    """The arguments of terrace.semantic.StoredKv."""

    namespace: str
    keys: bytes
    tokens: int


def unstored(tokens: Sequence[int]) -> TurnName:
    """A name that leads to nothing."""
    return TurnName("unstored", bytes(KEY_BYTES), len(tokens))


class Named(Protocol):
    """A TurnName, or a StoredKv."""

    @property
    def namespace(self) -> str: ...
    @property
    def keys(self) -> bytes: ...
    @property
    def tokens(self) -> int: ...


class Turns:
    """Every failure of a node is a miss, and a warning in the log."""

    def __init__(self, client: EngineClient, namespace: Namespace, options: Options) -> None:
        self._client, self.namespace, self._options = client, namespace, options

    def name(self, tokens: Sequence[int]) -> TurnName:
        """Blocks until the nodes have the tokens."""
        data = array("I", tokens).tobytes()
        key, deadline = self._key(data), self._options.store_seconds(len(data))
        if put := self._client.start(self.namespace.put, key, deadline, buffers=[data]):
            self._client.result(put)
        return TurnName(self.namespace.name, key, len(tokens))

    def tokens(self, name: Named) -> list[int] | None:
        """None: the nodes do not have them."""
        if name.namespace != self.namespace.name:
            self._client.warn(f"the KV in {name.namespace} is not a turn of this model")
            return None
        data = bytearray(4 * name.tokens)
        deadline = self._options.load_seconds(len(data))
        fetch = self._client.start(self.namespace.fetch, name.keys, deadline, buffers=[data])
        if fetch is None or self._client.result(fetch).codes[0] != Status.OK:
            return None
        if self._key(bytes(data)) != name.keys:
            self._client.warn(f"turn {name.keys.hex()[:16]} was stored with other tokens")
            return None
        return array("I", data).tolist()

    def _key(self, data: bytes) -> bytes:
        return self.namespace.raw_keys([hashlib.sha256(data).digest()])
