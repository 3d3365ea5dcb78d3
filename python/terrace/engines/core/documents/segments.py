"""Plans where the chunks of documents arrive in the blocks of their request. Pure.

A slot is the memory of one token in those blocks, and has the number of that token. Chunks arrive
as plain bytes, in cells: the K and V of a few tokens. No token arrives before its own slot. So the
tokens can be moved to their slots from the first block to the last, without other memory.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

from terrace.engines.core.documents.memory import CHUNK_TOKENS, chunks_of
from terrace.engines.core.documents.search import Source

# An engine gives up late segments one by one, but each takes an operation of the client.
_SEGMENT_CHUNKS_MIN = 16
_SEGMENTS_OF_A_DOCUMENT_MAX = 16


@dataclass(frozen=True)
class Segment:
    """Consecutive chunks of one document, which one operation loads."""

    source: Source
    tokens: range  # the positions in the prompt for which it is loaded
    chunks: range  # of the stored document
    slots: range  # in which they arrive

    @property
    def token_slots(self) -> range:
        """The slot in which each of `tokens` arrives."""
        source = self.source
        skipped = self.tokens.start - source.begin + source.offset
        skipped -= self.chunks.start * CHUNK_TOKENS
        return self.slots[skipped * source.width :: source.width][: len(self.tokens)]


def cell_tokens(block_tokens: int, width: int) -> int:
    """Whole cells fill both a chunk and a block. `width`: as in Source."""
    return math.gcd(CHUNK_TOKENS, block_tokens // width)


def round_up(number: int, unit: int) -> int:
    return -(-number // unit) * unit


def plan_segments(
    sources: Sequence[Source], first: int, slots: range, block_tokens: int
) -> list[Segment]:
    """For the stored tokens from position `first` on, as far as they fit into the free `slots`."""
    segments = []
    slot = slots.start
    for source in sources:
        if not (tokens := source.stored_tokens(first)):
            continue
        origin = source.begin - source.offset  # the position of the document's first token
        chunks = range((tokens.start - origin) // CHUNK_TOKENS, chunks_of(tokens.stop - origin))
        chunk_slots = CHUNK_TOKENS * source.width
        cell_slots = cell_tokens(block_tokens, source.width) * source.width
        slot = round_up(max(slot, tokens.start), cell_slots)
        fitting = chunks[: max(0, slots.stop - slot) // chunk_slots]
        size = max(_SEGMENT_CHUNKS_MIN, math.ceil(len(chunks) / _SEGMENTS_OF_A_DOCUMENT_MAX))
        for number in range(0, len(fitting), size):
            some = fitting[number : number + size]
            begin = max(tokens.start, origin + some.start * CHUNK_TOKENS)
            end = min(tokens.stop, origin + some.stop * CHUNK_TOKENS)
            taken = range(slot, slot + len(some) * chunk_slots)
            segments.append(Segment(source, range(begin, end), some, taken))
            slot = taken.stop
        if len(fitting) < len(chunks):
            break
    return segments
