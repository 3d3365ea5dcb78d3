"""Finds the best stored KV for each document of a request.

A search is a generator that yields the operations it waits for, so one thread runs many of them.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass

import terrace
from terrace import DocumentId, Operation, Place, Status
from terrace.batching import split_keys
from terrace.engines.core.documents.plan import DocumentPlan
from terrace.engines.core.documents.variants import MARK_BYTES, Variant

Waits = Generator[list[Operation], None, None]

_OVERLAP_MIN = 0.5  # with less, a document gets one more variant while it has room for one


@dataclass
class Source:
    """The names of one document, and what the nodes have of them."""

    alone: DocumentId  # as computed directly behind the shared prefix
    in_path: DocumentId  # behind all that precedes it here: a node of the knowledge tree
    in_moved_path: DocumentId  # the same, if some of that was moved
    alone_place: Place | None = None
    path_place: Place | None = None
    found: DocumentId | None = None  # the one to load; the nodes have at least its first chunk
    found_place: Place | None = None
    whole: bool = False  # they have all its chunks
    on_disk: bool = False  # some of them are not in memory
    variant: Variant | None = None  # its notes, if `found` is a variant
    free_slot: int | None = None  # for the notes of a new variant

    @property
    def mark(self) -> bytes:
        return self.alone.digest[:MARK_BYTES]

    def take(self, name: DocumentId, results: list[terrace.Result]) -> None:
        """`results`: of its lookup, on each shard."""
        self.found, self.found_place, self.whole = name, results[0].place, _whole(results)
        tiers = {info.tiers[:1] for result in results for info in result.infos}
        self.on_disk = bool(tiers & {("nvme",), ("shared",)})


def name_documents(plan: DocumentPlan, tokens: Sequence[int], extra: bytes) -> list[Source]:
    """`extra`: as in DocumentId.root()."""
    shared = DocumentId.root(tokens[: plan.prefix], extra)
    at = plan.ranges[0][0]
    path, sources = DocumentId.root(tokens[:at], extra), []
    for begin, end in plan.ranges:
        path = path.then(tokens[at:begin]) if at < begin else path
        own = tokens[begin:end]
        sources.append(Source(shared.then(own), path.then(own), path.then(own, "approximate")))
        path, at = sources[-1].in_path, end
    return sources


class DocumentFinder:
    """The document namespaces of all ranks. The generators raise terrace.Error."""

    def __init__(
        self,
        client: terrace.Client,
        shards: Sequence[tuple[terrace.Documents, int]],
        deadline: float,
        variants_max: int,
    ) -> None:
        self._client = client
        self._shards = shards
        self._deadline = deadline
        self._slots = range(variants_max)
        first = shards[0][0]
        about = dataclasses.replace(first.fingerprint, layers=(), tokens_per_chunk=0)
        self._notes = client.namespace(f"{first.name}-notes", about)

    def find(self, plan: DocumentPlan, sources: list[Source], tags: terrace.Retention) -> Waits:
        """Fills in the sources."""
        # Most paths are new, so they would spoil the nodes' hit ratio.
        path = self._look_up([source.in_path for source in sources], tags, counted=False)
        if plan.method == "cachecraft":
            yield from self._choose_variants(sources, path)
        wanted = [source.variant.name if source.variant else source.alone for source in sources]
        lookups = [self._look_up([name], tags, counted=True) for name in wanted]
        yield [path, *lookups]
        on_path = self._results(path, [source.in_path for source in sources])
        for source, name, lookup, exact in zip(sources, wanted, lookups, on_path, strict=True):
            (other,) = self._results(lookup, [name])
            source.alone_place, source.path_place = other[0].place, exact[0].place
            if _whole(exact) and plan.uses_tree:
                source.variant = source.free_slot = None
                source.take(source.in_path, exact)
            elif source.variant is not None and _whole(other):
                source.free_slot = None
                source.take(name, other)
            elif plan.method == "cachecraft":
                source.variant = None
            elif all(result.codes[0] == Status.OK for result in other):
                source.take(name, other)

    def prefetch(self, sources: list[Source]) -> Waits:
        """Brings what find() has found to DRAM, while its request waits for its turn."""
        names = [source.found for source in sources if source.found and source.on_disk]
        operations = []
        with contextlib.suppress(terrace.Error):  # the load then reads the slower tier
            for name, (namespace, shard) in itertools.product(names, self._shards):
                for keys, _ in split_keys(namespace.keys(name, shard)):
                    operations.append(namespace.prefetch(keys))
        yield operations

    def add_variant(
        self, source: Source, variant: Variant, retention: terrace.Retention | None = None
    ) -> Waits:
        """Replaces the notes in the source's free slot."""
        assert source.free_slot is not None
        key, notes = self._notes_key(source, source.free_slot), bytearray(variant.pack())
        yield [self._notes.erase(key)]
        with self._registered(notes):
            yield [self._notes.put(key, [notes], retention=retention)]

    def _look_up(
        self, names: Sequence[DocumentId], tags: terrace.Retention, *, counted: bool
    ) -> Operation:
        parts = [
            terrace.Part(namespace, b"".join(namespace.keys(name, shard) for name in names))
            for namespace, shard in self._shards
        ]
        tokens = sum(name.tokens for name in names)
        return self._client.lookup_prompt(
            parts, prompt_tokens=tokens, tags=tags, deadline=self._deadline, counted=counted
        )

    def _results(
        self, lookup: Operation, names: Sequence[DocumentId]
    ) -> list[list[terrace.Result]]:
        """For each name, the result on each shard."""
        result = lookup.result
        assert result is not None
        if result.status is not Status.NOT_FOUND:
            result.check()
        of_shard, size = len(result.codes) // len(self._shards), self._shards[0][0].chunks
        results, first = [], 0
        for name in names:
            begins = range(first, len(result.codes), of_shard)
            results.append([result.part(begin, begin + size(name)) for begin in begins])
            first += size(name)
        return results

    def _notes_key(self, source: Source, slot: int) -> bytes:
        return self._notes.raw_keys([source.alone.digest + bytes([slot])])

    def _choose_variants(self, sources: list[Source], path: Operation) -> Waits:
        """Sets each source's best variant, and the slot that a new one would take."""
        sizes = [Variant.packed_bytes(source.alone.tokens) for source in sources]
        memory = bytearray(sum(sizes) * len(self._slots))
        rest, buffers, fetches = memoryview(memory), [], []
        with self._registered(memory):
            for source, size in zip(sources, sizes, strict=True):
                buffers.append([rest[slot * size :][:size] for slot in self._slots])
                rest = rest[size * len(self._slots) :]
                keys = b"".join(self._notes_key(source, slot) for slot in self._slots)
                fetches.append(self._notes.fetch(keys, buffers[-1], deadline=self._deadline))
            yield [path, *fetches]
        for number, (source, fetch) in enumerate(zip(sources, fetches, strict=True)):
            assert fetch.result is not None
            now = [each.mark for each in sources[:number]]
            stored = {
                slot: Variant.unpack(bytes(buffers[number][slot]))
                for slot, code in enumerate(fetch.result.codes)
                if code == Status.OK
            }
            source.free_slot = min(set(self._slots) - stored.keys(), default=None)
            if stored:
                _, slot = min((each.share_to_repair(now, 1), i) for i, each in stored.items())
                if source.free_slot is None or stored[slot].overlap(now) >= _OVERLAP_MIN:
                    source.variant, source.free_slot = stored[slot], slot

    @contextlib.contextmanager
    def _registered(self, memory: bytearray) -> Iterator[None]:
        self._client.register(memory)
        try:
            yield
        finally:
            with contextlib.suppress(terrace.Error):  # the client is closed
                self._client.unregister(memory)


def _whole(results: list[terrace.Result]) -> bool:
    return not any(any(result.codes) for result in results)
