"""Reads the pages and runs that SGLang's HiCache backend stored up to Terrace 0.4.0.

A run has the key of its last page. SGLang does not tell at which position a lookup begins, so the
search tries every page as the end of a run.
"""

from __future__ import annotations

import collections
import itertools
import logging
from collections.abc import Hashable, Sequence
from typing import NamedTuple

import terrace
from terrace.engines.core.batch import Batch
from terrace.engines.core.coded_store import CodedStore
from terrace.engines.core.prompts import Prompt

log = logging.getLogger("terrace")


class Source(NamedTuple):
    """The object that has a page."""

    run: bytes = b""  # its name. Empty: the page is an object of its own
    offset: int = 0  # the pages before it in the run


class FormerPages:
    def __init__(self, store: CodedStore, run_pool: str, run_pages: int) -> None:
        """`store`: of the former identity. Only `run_pool` has runs, unless `run_pages` is 1."""
        self.store = store
        self._run_pool = run_pool
        self._run_pages = run_pages
        try:
            if run_pages > 1:
                store.namespace.open_runs(run_pages)
        except terrace.Error as error:
            log.warning("Terrace reads no runs of its earlier releases: %s", error)

    def find(self, names: dict[str, list[bytes]]) -> dict[bytes, Source]:
        """`names`: by pool, of pages that follow each other. Blocks. The nodes do not count it."""
        pools = [pool for pool, own in names.items() for _ in own]
        flat = list(itertools.chain.from_iterable(names.values()))
        ends = names.get(self._run_pool, [])
        runs = self.store.find_runs(ends)
        # The client seeks no runs for a part with trailing pages.
        trailing: dict[Hashable, int] = {pool: len(own) for pool, own in names.items()}
        pages = self.store.find(flat, Prompt(pools, trailing, counted=False))
        sources = dict.fromkeys(itertools.compress(flat, pages.wait()), Source())
        for last in itertools.compress(range(len(ends)), runs.wait()):
            first = last + 1 - self._run_pages
            for page in range(max(first, 0), last + 1):
                sources[ends[page]] = Source(ends[last], page - first)
        if error := pages.error or runs.error:
            self.store.warn(error)
        return sources

    def load_runs(self, sources: Sequence[Source], pool: terrace.Pool, ids: Sequence[int]) -> Batch:
        """Loads pages that follow each other, and that all are in runs."""
        shards = terrace.Shards([terrace.Shard(self.store.namespace, pool=pool)])
        counts = collections.Counter(source.run for source in sources)
        names = terrace.Names.of(list(counts))
        skipped = sources[0].offset
        blocks = terrace.NamedBlocks(shards, names, list(counts.values()), ids, b"", skipped)
        return self.store.load_named(blocks)
