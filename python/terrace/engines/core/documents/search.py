"""Finds the best stored KV for each document of a request.

A search is a generator that yields the operations it waits for, so one thread runs many of them.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
from collections.abc import Generator, Sequence
from dataclasses import dataclass

import terrace
from terrace import DocumentId, Operation, Place, Status
from terrace.batching import split_keys
from terrace.engines.core.documents.host_buffers import registered
from terrace.engines.core.documents.memory import CHUNK_TOKENS, chunks_of
from terrace.engines.core.documents.plan import DocumentPlan
from terrace.engines.core.documents.variants import MARK_BYTES, Variant
from terrace.operation import TIERS_OF_MASK

Waits = Generator[list[Operation], None, None]

_OVERLAP_MIN = 0.5  # with less, a document gets one more variant while it has room for one


@dataclass
class Source:
    """One document of a prompt, or a passage of one: its names, and what the nodes have of them."""

    begin: int  # its first token in the prompt
    end: int
    alone: DocumentId  # as computed directly behind the shared prefix, or by its ingest
    in_path: DocumentId | None = None  # behind all that precedes it here
    in_moved_path: DocumentId | None = None  # the same, if some of that was moved
    offset: int = 0  # the stored document's tokens before `begin`
    alone_place: Place | None = None
    path_place: Place | None = None
    found: DocumentId | None = None  # the one to load; the nodes have some of its chunks
    found_place: Place | None = None
    stored_chunks: int = 0  # that they have, of those with its tokens
    stored_end: int = 0  # the position in the prompt at which the last of those ends
    width: int = 1  # a stored token has so many times the bytes of a token in the engine's cache
    on_disk: bool = False  # some of its chunks are not in memory
    variant: Variant | None = None  # its notes, if `found` is a variant
    free_slot: int | None = None  # for the notes of a new variant

    @property
    def mark(self) -> bytes:
        return self.alone.digest[:MARK_BYTES]

    @property
    def chunks(self) -> range:
        """Those of the stored document that have its tokens."""
        return range(self.offset // CHUNK_TOKENS, chunks_of(self.offset + self.end - self.begin))

    @property
    def whole(self) -> bool:
        return self.stored_chunks == len(self.chunks)

    @property
    def is_named(self) -> bool:
        """By its request. Otherwise a search has found it by its content."""
        return self.in_moved_path is not None

    def stored_tokens(self, first: int) -> range:
        """The positions from `first` on that are worth a load."""
        return range(max(self.begin, first), self.stored_end)

    def take(self, name: DocumentId, results: list[terrace.Result], width: int) -> None:
        """`results`: of the lookup of all chunks of the stored document, on each shard. Has no
        effect unless they have more of its tokens than it has found so far."""
        results = [result.part(self.chunks.start, self.chunks.stop) for result in results]
        codes = zip(self.chunks, *(result.codes for result in results), strict=True)
        stored = [chunk for chunk, *of_shards in codes if not any(of_shards)]
        if len(stored) <= self.stored_chunks:
            return
        self.found = name
        self.found_place = results[0].place
        self.stored_chunks = len(stored)
        self.stored_end = min(self.end, self.begin - self.offset + (stored[-1] + 1) * CHUNK_TOKENS)
        self.width = width
        tiers = {TIERS_OF_MASK[mask][:1] for result in results for mask in result.tier_masks}
        self.on_disk = bool(tiers & {("nvme",), ("shared",)})


def name_documents(plan: DocumentPlan, tokens: Sequence[int], extra: bytes) -> list[Source]:
    """`extra`: as in DocumentId.root()."""
    if not plan.ranges:
        return []
    shared = DocumentId.root(tokens[: plan.prefix], extra)
    quality = "exact" if plan.lead == plan.prefix else "approximate"
    at = plan.ranges[0][0]
    path, sources = DocumentId.root(tokens[:at], extra), []
    for begin, end in plan.ranges:
        path = path.then(tokens[at:begin]) if at < begin else path
        own = tokens[begin:end]
        moved = path.then(own, "approximate")
        path = path.then(own)
        sources.append(Source(begin, end, shared.then(own, quality), path, moved))
        at = end
    return sources


class DocumentFinder:
    """The document namespaces of all ranks. The generators raise terrace.Error."""

    def __init__(
        self,
        client: terrace.Client,
        shards: Sequence[tuple[terrace.Documents, int]],
        deadline: float,
        variants_max: int,
        width: int = 1,
    ) -> None:
        """`width`: Source.width of their documents."""
        self._width = width
        self._client = client
        self._shards = shards
        self._deadline = deadline
        self._slots = range(variants_max)
        first = shards[0][0]
        about = dataclasses.replace(first.fingerprint, layers=(), tokens_per_chunk=0)
        self._notes = client.namespace(f"{first.name}-notes", about)

    def find(self, plan: DocumentPlan, sources: list[Source], tags: terrace.Retention) -> Waits:
        """Fills in the sources of name_documents()."""
        paths = [source.in_path for source in sources if source.in_path is not None]
        # Most paths are new, so they would spoil the nodes' hit ratio.
        path = self._look_up(paths, tags, counted=False)
        if plan.method == "cachecraft":
            yield from self._choose_variants(sources, path)
        wanted = [source.variant.name if source.variant else source.alone for source in sources]
        lookups = [self._look_up([name], tags, counted=True) for name in wanted]
        yield [path, *lookups]
        on_path = self._results(path, paths)
        for source, name, lookup, exact in zip(sources, wanted, lookups, on_path, strict=True):
            (other,) = self._results(lookup, [name])
            source.alone_place, source.path_place = other[0].place, exact[0].place
            if _whole(exact) and plan.uses_tree and source.in_path is not None:
                source.variant = source.free_slot = None
                source.take(source.in_path, exact, self._width)
            elif source.variant is not None and _whole(other):
                source.free_slot = None
                source.take(name, other, self._width)
            elif plan.method == "cachecraft":
                source.variant = None
            else:
                source.take(name, other, self._width)

    def find_ingested(self, sources: list[Source], tags: terrace.Retention) -> Waits:
        """Fills in sources that only have the name of their ingest."""
        names = dict.fromkeys(source.alone for source in sources)
        lookups = {name: self._look_up([name], tags, counted=True) for name in names}
        yield list(lookups.values())
        for source in sources:
            (results,) = self._results(lookups[source.alone], [source.alone])
            source.take(source.alone, results, self._width)

    def prefetch(self, sources: list[Source]) -> Waits:
        """Brings what find() has found to DRAM, while its request waits for its turn."""
        own = (source for source in sources if source.width == self._width)
        names = [source.found for source in own if source.found and source.on_disk]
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
        with registered(self._client, notes):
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
        with registered(self._client, memory):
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


def _whole(results: list[terrace.Result]) -> bool:
    return not any(any(result.codes) for result in results)
