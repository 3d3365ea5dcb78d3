"""The versions of a model's basis on the nodes.

A basis is stored in pinned parts whose names have its digest. The object "version N" holds that
digest, and is stored last. A node never replaces an object, so no version changes.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Sequence
from dataclasses import dataclass

import terrace
from terrace import Status
from terrace._library import KEYS_PER_REQUEST_MAX
from terrace.engines.core.documents.memory import KvShape
from terrace.engines.core.options import Options
from terrace.forms.basis import Basis, Damaged, basis_bytes

VERSIONS_MAX = KEYS_PER_REQUEST_MAX  # one lookup finds all
_PART_BYTES = 8 << 20
_DIGEST_BYTES = 32
_PINNED = terrace.Retention(pin=True, type="basis")
_STORED = (Status.OK, Status.ALREADY_EXISTS)


@dataclass(frozen=True)
class Version:
    number: int  # from 1
    basis: Basis
    durability: str = ""  # known only to the call that stored it


class Versions:
    """All calls block, and raise terrace.Error if the nodes fail."""

    def __init__(
        self, client: terrace.Client, namespace: terrace.Namespace, shape: KvShape, options: Options
    ) -> None:
        self._client, self.namespace, self._shape, self._options = client, namespace, shape, options
        self._size = basis_bytes(shape)

    def numbers(self) -> list[int]:
        """Of the stored versions, oldest first."""
        keys = self.namespace.raw_keys([_name(n + 1) for n in range(VERSIONS_MAX)])
        deadline = self._options.find_deadline
        found = self.namespace.lookup(keys, deadline=deadline, counted=False).wait()
        numbers = [n + 1 for n, code in enumerate(found.codes) if code == Status.OK]
        if not numbers and found.status != Status.NOT_FOUND:
            found.check()
        return numbers

    def load(self, number: int | None = None) -> Version:
        """The newest version by default. Also raises Damaged."""
        number = number or max(self.numbers(), default=0)
        if not number:
            raise terrace.Error(Status.NOT_FOUND, "the nodes have no basis for this model")
        digest, data = self._digest(number), bytearray(self._size)
        self._fetch(self._part_names(digest), self._parts(data))
        if hashlib.sha256(data).digest() != digest:
            raise Damaged(f"version {number} of the basis does not have its digest")
        return Version(number, Basis(bytes(data), self._shape))

    def add(self, basis: Basis, durability: str | None = None) -> Version:
        """Stores the next version: by default on NVMe, or in memory if the node has none."""
        number = max(self.numbers(), default=0) + 1
        if number > VERSIONS_MAX:
            message = f"a model has at most {VERSIONS_MAX} versions of its basis"
            raise terrace.Error(Status.OUT_OF_RANGE, f"{message}; use another namespace")
        names = [*self._part_names(basis.digest), _name(number)]
        parts, used = self._parts(basis.data), durability or "nvme"
        # As one prompt, so that one node gets all objects.
        prompt = [terrace.Part(self.namespace, self.namespace.raw_keys(names))]
        found = self._client.lookup_prompt(prompt, counted=False).wait()
        try:
            try:
                self._put(names[:-1], parts, used, found.place)
            except terrace.Error as error:
                if durability or error.status != Status.UNAVAILABLE:
                    raise
                self._put(names[:-1], parts, used := "memory", found.place)
            self._put(names[-1:], [memoryview(basis.digest)], used, found.place)
            if self._digest(number) != basis.digest:
                message = f"another calibration has stored version {number}; run this one again"
                raise terrace.Error(Status.ABORTED, message)
        except terrace.Error:
            with contextlib.suppress(terrace.Error):
                self._erase_unless_used(basis.digest)  # pinned parts would stay for ever
            raise
        return Version(number, basis, used)

    def keep(self, count: int) -> None:
        """Erases all but the newest versions."""
        for number in self.numbers()[:-count]:
            digest = self._digest(number)
            self._erase([_name(number)])
            self._erase_unless_used(digest)

    def _erase_unless_used(self, digest: bytes) -> None:
        """Two calibrations on the same texts give two versions with the same parts."""
        if digest not in map(self._digest, self.numbers()):
            self._erase(self._part_names(digest))

    def _digest(self, number: int) -> bytes:
        digest = bytearray(_DIGEST_BYTES)
        self._fetch([_name(number)], [memoryview(digest)])
        return bytes(digest)

    def _part_names(self, digest: bytes) -> list[bytes]:
        return [f"{digest.hex()} {i}".encode() for i in range(-(-self._size // _PART_BYTES))]

    def _parts(self, data: bytes | bytearray) -> list[memoryview]:
        return [memoryview(data)[i : i + _PART_BYTES] for i in range(0, len(data), _PART_BYTES)]

    def _fetch(self, names: Sequence[bytes], into: Sequence[memoryview]) -> None:
        deadline = self._options.load_seconds(sum(map(len, into)))
        result = self.namespace.fetch(
            self.namespace.raw_keys(names), into, deadline=deadline
        ).wait()
        if result.status == Status.NOT_FOUND:
            raise terrace.Error(result.status, f'the nodes lack "{names[0].decode()}" of the basis')
        result.check()

    def _put(
        self,
        names: Sequence[bytes],
        parts: Sequence[memoryview],
        durability: str,
        place: terrace.Place | None,
    ) -> None:
        result = self.namespace.put(
            self.namespace.raw_keys(names), parts, names=names, durability=durability,
            deadline=self._options.store_seconds(self._size),
            retention=_PINNED, place=place,
        ).wait()  # fmt: skip
        if not result.codes or not all(code in _STORED for code in result.codes):
            result.check()

    def _erase(self, names: Sequence[bytes]) -> None:
        keys = self.namespace.raw_keys(names)
        result = self.namespace.erase(keys, deadline=self._options.store_deadline).wait()
        if result.status != Status.NOT_FOUND:
            result.check()


def _name(number: int) -> bytes:
    return f"version {number}".encode()
