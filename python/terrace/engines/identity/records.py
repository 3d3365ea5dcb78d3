"""Tells an operator why two engines of one model share no KV.

Each engine keeps a small record of its identity on the nodes, and reads those of the others. A
record has a digest of each field, because options can hold secrets.
"""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import terrace
from terrace.engines.identity.settings import digest_of

NAMESPACE = "terrace-identities"
_RETENTION = terrace.Retention(priority="high", ttl=7 * 24 * 3600)
_PERIOD_SECONDS = 60.0  # a node may evict a record, and other engines start later
_PAUSE_SECONDS = 1.0  # between rounds that look_again() asks for
_DEADLINE_SECONDS = 2.0
_RECORD_BYTES_MAX = 1 << 20
_FIELDS_NAMED_MAX = 12
_DEPTH = 3  # as in model_config.hf_config.rope_parameters
_DIGITS = 16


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


class IdentityRecords:
    """Works on a thread of its own until close(), so no method waits for a node."""

    def __init__(
        self, client: terrace.Client, own: Identity, log: logging.Logger, role: str = ""
    ) -> None:
        """`role`: the engine's option."""
        self._client, self._own, self._log = client, own, log
        self._model = [_short(own.model), own.fields.get("weights", "")]
        self._name = "/".join([own.engine, *self._model, role, own.digest]).encode()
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
            self._wanted = digest
            self._wake.set()

    def close(self) -> None:
        """After the client's close(), which ends the thread's operations."""
        self._ends.set()
        self._wake.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._ends.is_set():
            self._wake.clear()
            try:
                self._exchange(self._client.namespace(NAMESPACE, terrace.Fingerprint()))
            except terrace.Error as error:  # the adapter reports nodes that fail
                self._log.debug("Terrace has not compared identities: %s", error)
            self._ends.wait(_PAUSE_SECONDS)
            self._wake.wait(_PERIOD_SECONDS)

    def _exchange(self, records: terrace.Namespace) -> None:
        own, names = json.dumps(self._own.fields).encode(), [self._name]
        records.put(
            records.raw_keys(names), [own], names=names, retention=_RETENTION,
            deadline=_DEADLINE_SECONDS,
        ).wait()  # fmt: skip
        prefills = set()
        for entry in _entries(records):
            if len(parts := entry.name.decode("latin1").split("/")) != 5:
                continue
            engine, model, weights, role, digest = parts
            ours = model == self._model[0] or (weights and weights == self._model[1])
            if engine != self._own.engine or not (ours or digest == self._wanted):
                continue
            if role == "prefill":
                prefills.add(digest)
            if digest not in self._reported and entry.bytes <= _RECORD_BYTES_MAX:
                record = bytearray(entry.bytes)
                if records.fetch(entry.key, [record], deadline=_DEADLINE_SECONDS).wait().ok:
                    self._report(digest, record, role == "prefill" or digest == self._wanted)
        self.prefill_differs = bool(prefills) and self._own.digest not in prefills

    def _report(self, digest: str, record: bytearray, of_prefill: bool) -> None:
        self._reported.add(digest)
        try:
            theirs, ours = dict(json.loads(record)), self._own.fields
        except (ValueError, TypeError):  # another program has written it
            return
        names = sorted(name for name in {*ours, *theirs} if ours.get(name) != theirs.get(name))
        more = len(names) - _FIELDS_NAMED_MAX
        self._log.warning(
            "Terrace: this engine shares no KV with %s, because these fields differ: %s%s. If an "
            "option does not change the KV, name it in ignore_options",
            "a prefill engine" if of_prefill else "another engine of its model",
            ", ".join(ascii(name)[1:-1] for name in names[:_FIELDS_NAMED_MAX]),
            f" and {more} more" if more > 0 else "",
        )


def _entries(records: terrace.Namespace) -> Iterator[terrace.Entry]:
    cursor = ""
    while True:
        page = records.list(cursor, deadline=_DEADLINE_SECONDS).wait().check()
        yield from page.entries
        if not (cursor := page.cursor):
            return
