"""The option kv_form for an engine whose pages are in host memory, and whose threads may wait."""

from __future__ import annotations

import copy
import hashlib
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace

import terrace
from terrace import Operation, Place
from terrace.engines.core.batch import Batch, Started
from terrace.engines.core.engine_store import Contents, EngineStore, Memory, _is_ok, _is_stored
from terrace.engines.core.options import Options
from terrace.engines.core.prompts import Prompt

_APPROXIMATE = b".hot"  # ends all names under which a hot engine stores
_RING_BYTES_MIN = 64 << 20
_RING_PAGES = 16  # of the first pool; those of a window can be several times as large


class NotCodable(Exception):
    """Says why a pool stays plain."""


@dataclass(frozen=True)
class PageLayout:
    """The pages of one pool as the chunks of a coded namespace."""

    layer: terrace.Layer
    planes: Sequence[terrace.CodedPlane]
    pool: terrace.Pool

    @property
    def page_bytes(self) -> int:
        return sum(plane.block_bytes for plane in self.pool.planes)


class CodedStore(EngineStore):
    """An EngineStore in which parts of a prompt (Prompt.parts) can have a coded namespace. In the
    form "plain" it is an EngineStore whose client also moves blocks.

    What a hot engine has computed may depend on approximate KV. So it stores all objects, plain
    ones too, under names that only hot engines read. It reads an object under its exact name if
    that exists. To learn that, find() and the loads block for one lookup.
    """

    def __init__(
        self,
        contents: Contents,
        options: Options,
        form: str,
        page_bytes: int,
        former: Contents | None = None,
    ) -> None:
        """`page_bytes`: of the first pool."""
        self.form = form
        self._ring_bytes = max(_RING_BYTES_MIN, _RING_PAGES * page_bytes)
        self._layouts: dict[Hashable, PageLayout] = {}
        rings = dict.fromkeys(("load_ring_bytes", "save_ring_bytes"), self._ring_bytes)
        options = replace(options, client={**options.client, "device": "cpu", **rings})
        if form != "plain":
            self._lookup_form = form
        super().__init__(contents, options, former)

    def former_store(self) -> CodedStore | None:
        """The objects of the former identity. It shares this store's client, so do not close it."""
        if self._former is None:
            return None
        store = copy.copy(self)
        store.namespace = self._former
        store._coded = {}
        store._layouts = {}
        return store

    def code(self, part: Hashable, layout: PageLayout) -> None:
        """From now on the part's objects are pages, for load_pages() and store_pages(). Blocks for
        at most 2 s. NotCodable: they stay plain."""
        if layout.page_bytes > self._ring_bytes // 2:
            raise NotCodable(f"a page has {layout.page_bytes} bytes, over {self._ring_bytes // 2}")
        plain = self.namespace
        model = replace(
            plain.fingerprint, tokens_per_chunk=layout.planes[0].shape[0], layers=[layout.layer]
        )
        digest = hashlib.sha256(b"".join(plane.pack() for plane in layout.planes)).hexdigest()[:8]
        name = f"{plain.name}-coded-{digest}"
        self._coded[part] = self.client.coded_namespace(name, model, layout.planes)
        self._layouts[part] = layout

    def is_coded(self, part: Hashable) -> bool:
        return part in self._coded

    def find(self, names: Sequence[bytes], prompt: Prompt) -> Batch:
        if self.form != "hot":
            return super().find(names, prompt)
        exact = super().find(names, replace(prompt, counted=False))
        names = _found_or_approximate(names, exact)
        # A silent node costs one deadline, not two.
        return exact if exact.error else super().find(names, prompt)

    def load(
        self, names: Sequence[bytes], into: Sequence[Memory | list[Memory]], *, exact: bool = False
    ) -> Batch:
        return super().load(self._names_to_load(None, names), into, exact=exact)

    def store(
        self,
        names: Sequence[bytes],
        from_: Sequence[Memory | list[Memory]],
        lookups: Sequence[Operation | None],
        retention: terrace.Retention | None = None,
    ) -> Batch:
        return super().store(self._names_to_store(names), from_, lookups, retention)

    def load_pages(
        self,
        part: Hashable,
        names: Sequence[bytes],
        pages: Sequence[int],
        exact_ends: tuple[int, int],
    ) -> Batch:
        """`pages`: their numbers in the pool. `exact_ends`: as in terrace.Blocks."""
        names = self._names_to_load(part, names)
        size = len(names) * self._layouts[part].page_bytes
        deadline = self._options.load_seconds(size)

        def start(_: Place | None) -> Started:
            blocks = replace(self._blocks(part, names, pages), exact_ends=exact_ends)
            return [(self.client.load_blocks([blocks], deadline=deadline), _is_ok)]

        batch = Batch(len(names))
        batch.add(range(len(names)), start)
        return batch

    def store_pages(
        self, part: Hashable, names: Sequence[bytes], pages: Sequence[int], lookup: Operation | None
    ) -> Batch:
        """Blocks, because the pages must not change while they go through the ring."""
        names = self._names_to_store(names)
        size = min(len(names) * self._layouts[part].page_bytes, self._ring_bytes)
        deadline = self._options.store_seconds(size)

        def start(place: Place | None) -> Started:
            blocks = replace(self._blocks(part, names, pages), names=names, place=place)
            save = self.client.save_blocks([blocks], deadline=deadline, in_parts=True)
            return [(save, _is_stored)]

        batch = Batch(len(names))
        if names:
            batch.add(range(len(names)), start, lookup)
            batch.wait()
        return batch

    def load_named(self, blocks: terrace.NamedBlocks) -> Batch:
        """Loads pages of the plain namespace and of its runs."""
        batch, deadline = Batch(len(blocks.ids)), self._options.load_seconds(_bytes_of(blocks))
        batch.add(
            range(len(blocks.ids)),
            lambda _: [(self.client.load_named([blocks], deadline=deadline), _is_ok)],
        )
        return batch

    def find_runs(self, names: Sequence[bytes]) -> Batch:
        """Which of these pages end a stored run. The nodes do not count it."""
        if (runs := self.namespace.runs) is None:
            return Batch(0)

        def start(keys: bytes, *_: object) -> Started:
            deadline = self._options.find_deadline
            return [(runs.lookup(keys, deadline=deadline, counted=False), _is_ok)]

        return self._start(names, start)

    def _blocks(
        self, part: Hashable, names: Sequence[bytes], pages: Sequence[int]
    ) -> terrace.Blocks:
        namespace, pool = self._coded[part], self._layouts[part].pool
        return terrace.Blocks(namespace, pool, namespace.raw_keys(names), pages, form=self.form)

    def _names_to_store(self, names: Sequence[bytes]) -> Sequence[bytes]:
        return [name + _APPROXIMATE for name in names] if self.form == "hot" else names

    def _names_to_load(self, part: Hashable, names: Sequence[bytes]) -> Sequence[bytes]:
        """Asks again, because an engine may load pages that it has not looked up."""
        if self.form != "hot":
            return names
        namespace = self._namespace_of(part)

        def start(keys: bytes, *_: object) -> Started:
            deadline = self._options.find_deadline
            return [(namespace.lookup(keys, deadline=deadline, counted=False), _is_ok)]

        return _found_or_approximate(names, self._start(names, start, namespace=namespace))


def _bytes_of(blocks: terrace.NamedBlocks) -> int:
    pools = filter(None, (shard.pool for shard in blocks.shards.shards))
    return len(blocks.ids) * sum(plane.block_bytes for pool in pools for plane in pool.planes)


def _found_or_approximate(names: Sequence[bytes], exact: Batch) -> list[bytes]:
    found = exact.wait()
    return [name if has else name + _APPROXIMATE for name, has in zip(names, found, strict=True)]
