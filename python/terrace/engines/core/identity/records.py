"""Tells an operator why two engines of one model share no KV.

Each engine keeps a small record of its identity on the nodes, and reads those of the others. A
record has a digest of each field, because options can hold secrets. A list would make each node
scan its index, so a model has a fixed number of slots, and an engine takes the first free one.

A lookup of a free slot asks all nodes. So in a large cluster, one node keeps all records.
"""

from __future__ import annotations

import contextlib
import json
import logging
import threading
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import terrace
from terrace import Status
from terrace._library import KEY_BYTES
from terrace.engines.core.identity.settings import digest_of
from terrace.named import place_on

NAMESPACE, FINGERPRINT = "terrace-identities", terrace.Fingerprint("identities of engines")
_RETENTION = terrace.Retention(priority="high", ttl=7 * 24 * 3600)
_PERIOD_SECONDS = 60.0  # a node may evict a record, and other engines start later
_PAUSE_SECONDS = 1.0  # between rounds that look_again() asks for
_DEADLINE_SECONDS = 2.0
_SLOTS = 32
_ASKED_NODES_MAX = 16  # as for a prompt
_RECORD_BYTES_MAX = 1 << 20
_FIELDS_NAMED_MAX = 12
_DEPTH = 3  # as in model_config.hf_config.rope_parameters
_DIGITS = 16
# The adapter reports these itself.
_NODE_FAILURES = (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.CANCELLED)


@dataclass(frozen=True)
class Identity:
    """What engines must have in common to share KV."""

    engine: str  # the kind of adapter; different ones never share
    model: str  # its name, which does not count
    fields: dict[str, str]  # dotted name -> digest of the value

    @staticmethod
    def of(engine: str, model: str, values: Mapping[str, Any]) -> Identity:
        """`values`: nested, as JSON can hold them. "weights" says which model it is."""
        return Identity(engine, model, dict(_flat(values, "", _DEPTH)))

    @property
    def digest(self) -> str:
        return _short(self.fields)


def _short(value: Any) -> str:
    return digest_of(json.loads(json.dumps(value, default=str)))[:_DIGITS]


def _flat(values: Mapping[str, Any], path: str, depth: int) -> Iterator[tuple[str, str]]:
    for name, value in values.items():
        if isinstance(value, Mapping) and value and depth > 1:
            yield from _flat(value, f"{path}{name}.", depth - 1)
        else:
            yield f"{path}{name}", _short(value)


def _keeper_of_records(nodes: Sequence[terrace.Node]) -> int:
    """Its Node.id. 0: each record is on the owner of its key."""
    if len(nodes) <= _ASKED_NODES_MAX:
        return 0
    return min((node.id for node in nodes if node.state == "up"), default=0)


class _Record(NamedTuple):
    fields: dict[str, str]
    role: str


class IdentityRecords:
    """Works on a thread of its own until close(), so no method waits for a node."""

    def __init__(
        self, client: terrace.Client, own: Identity, log: logging.Logger, role: str = ""
    ) -> None:
        """`role`: the engine's option."""
        self._client, self._own, self._log, self._role = client, own, log, role
        # Either makes it the same model.
        models = f"name/{_short(own.model)}", f"weights/{own.fields.get('weights')}"
        # The record belongs under one name of each list.
        self._places = [[f"{model}/{slot}" for slot in range(_SLOTS)] for model in models]
        self._places += [[own.digest], [f"{role}/{own.digest}"]]
        self._reported = {own.digest}
        self._wanted = ""  # the digest of a prefill engine, of whichever model
        # Engines with the role "prefill" serve this model, and none has this identity.
        self.prefill_differs = False
        self._wake, self._ends = threading.Event(), threading.Event()
        self._thread = threading.Thread(target=self._run, name="terrace-identity", daemon=True)
        self._thread.start()

    def look_again(self, digest: str = "") -> None:
        """Soon. `digest`: of an identity to compare with, also if its model is another one."""
        if digest not in self._reported:
            self._wanted = digest[:_DIGITS]
            self._wake.set()

    def close(self) -> None:
        """After the client's close(), which ends the thread's operations."""
        self._ends.set()
        self._wake.set()
        self._thread.join()

    def _run(self) -> None:
        warned = False
        while not self._ends.is_set():
            self._wake.clear()
            try:
                self._exchange(self._client.namespace(NAMESPACE, FINGERPRINT))
            except terrace.Error as error:
                if not (
                    error.status in _NODE_FAILURES or warned or self._ends.wait(_PAUSE_SECONDS)
                ):
                    warned = True
                    self._log.warning("Terrace cannot compare identities: %s", error)
            self._ends.wait(_PAUSE_SECONDS)
            self._wake.wait(_PERIOD_SECONDS)

    def _exchange(self, records: terrace.Namespace) -> None:
        own, wanted = _Record(self._own.fields, self._role), self._wanted
        names = [name for place in self._places for name in place]
        names += f"prefill/{self._own.digest}", wanted
        keeper = _keeper_of_records(self._client.nodes())
        found = self._read(records, list(dict.fromkeys(names)), keeper)
        free = [
            next((name for name in place if name not in found), "")
            for place in self._places
            if own not in map(found.get, place)
        ]
        if keys := self._keys(records, list(filter(None, free))):
            copies = [json.dumps(own).encode()] * (len(keys) // KEY_BYTES)
            put = records.put(
                keys,
                copies,
                retention=_RETENTION,
                deadline=_DEADLINE_SECONDS,
                place=place_on(keeper),
            ).wait()
            if Status.ALREADY_EXISTS in put.codes:  # another engine has taken the slot meanwhile
                self._wake.set()
        others = {_short(each.fields): each for each in found.values() if each is not None}
        prefills = {_short(e.fields) for e in found.values() if e and e.role == "prefill"}
        self.prefill_differs = bool(prefills) and self._own.digest not in prefills
        for digest in others.keys() - self._reported:
            self._reported.add(digest)
            self._report(others[digest].fields, digest in prefills or digest == wanted)

    def _keys(self, records: terrace.Namespace, names: Sequence[str]) -> bytes:
        return records.raw_keys([f"{self._own.engine}/{name}".encode() for name in names])

    def _read(
        self, records: terrace.Namespace, names: Sequence[str], keeper: int
    ) -> dict[str, _Record | None]:
        """The records that exist. None: it is unreadable."""
        keys = self._keys(records, names)
        asked = records.lookup(keys, deadline=_DEADLINE_SECONDS, counted=False, node=keeper)
        lookup = asked.wait().check()
        sizes = {name: info.bytes for name, info in zip(names, lookup.infos, strict=False)}
        found: dict[str, _Record | None] = {
            name: None for name, code in zip(names, lookup.codes, strict=False) if code == Status.OK
        }
        texts = {name: bytearray(sizes[name]) for name in found if sizes[name] <= _RECORD_BYTES_MAX}
        if texts:
            keys = self._keys(records, list(texts))
            buffers, place = list(texts.values()), place_on(keeper)
            records.fetch(keys, buffers, deadline=_DEADLINE_SECONDS, place=place).wait().check()
        for name, text in texts.items():
            with contextlib.suppress(ValueError, TypeError):
                fields, role = json.loads(text)
                found[name] = _Record(dict(fields), role)
        return found

    def _report(self, theirs: dict[str, str], of_prefill: bool) -> None:
        ours = self._own.fields
        names = sorted(name for name in {*ours, *theirs} if ours.get(name) != theirs.get(name))
        more = len(names) - _FIELDS_NAMED_MAX
        self._log.warning(
            "Terrace: this engine shares no KV with %s, because these fields differ: %s%s. If an "
            "option does not change the KV, name it in ignore_options",
            "a prefill engine" if of_prefill else "another engine of its model",
            ", ".join(ascii(name)[1:-1] for name in names[:_FIELDS_NAMED_MAX]),
            f" and {more} more" if more > 0 else "",
        )
