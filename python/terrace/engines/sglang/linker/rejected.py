"""The pages in SGLang's tree that come from a request whose output SGLang has rejected.

Later requests can match those pages, and a save stores all missing pages of its prompt. So it is
not enough to skip the rejected request's own save.
"""

from __future__ import annotations

import functools
import logging

from terrace.engines.sglang.internals.linker import Edge
from terrace.engines.sglang.internals.scheduler import has_rejected_output

log = logging.getLogger("terrace")


class RejectedPages:
    def __init__(self) -> None:
        self._hashes: set[str] = set()  # one for each rejected edge
        self._kept: set[str] = set()  # those of them that stay until a flush

    def note_attach(self) -> None:
        """SGLang offers all edges to a new linker again, so an offer shows no new computation."""
        self._kept = set(self._hashes)

    def note(self, edge: Edge, *, is_new: bool) -> None:
        """Without `is_new`, the request has added only a window or a state to the edge."""
        if has_rejected_output(edge.request):
            log.warning(
                "Terrace: SGLang has ended a request for an invalid token. The linker saves no "
                "prompt that uses this request's KV; /flush_cache removes that KV from the engine"
            )
            self._hashes.add(edge.hashes[edge.first])
        elif is_new and self._hashes:  # SGLang may have evicted them and computed them again
            self._hashes -= set(edge.hashes[edge.first :]) - self._kept

    def affect(self, edge: Edge) -> bool:
        return bool(self._hashes) and not self._hashes.isdisjoint(edge.hashes)

    def clear(self) -> None:
        self._hashes.clear()
        self._kept.clear()


rejected_pages = functools.cache(RejectedPages)  # SGLang keeps its tree when it detaches the linker
