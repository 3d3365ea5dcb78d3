"""Which blocks the adapters store as one object: see Namespace.open_runs()."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import overload

import terrace
from terrace.engines.core.options import whole

RUN_TOKENS = 256  # the default of the option run_tokens
RUN_TOKENS_CHECK = whole(0, 1024)
RUN_BYTES_MAX = 32 << 20


def blocks_per_run(
    tokens_max: int, block_tokens: int, block_bytes: int, bytes_max: int = RUN_BYTES_MAX
) -> int:
    """A power of two, so that ranks with similar blocks agree. 1: no runs."""
    fitting = max(1, min(tokens_max // block_tokens, bytes_max // block_bytes))
    return 1 << (fitting.bit_length() - 1)


@dataclass(frozen=True)
class PageNames(Sequence[bytes]):
    """The names of a prompt's pages, from its first one. They share one buffer, because a page may
    have only one token."""

    data: bytes
    width: int  # of each name, in bytes
    suffix: bytes  # as in terrace.NamedPart

    @staticmethod
    def of(hashes: Sequence[str], suffix: bytes) -> PageNames:
        """ValueError: the hashes differ in length."""
        data, width = "".join(hashes).encode(), len(hashes[0])
        if len(data) != width * len(hashes):
            raise ValueError(f"the hashes of a prompt's pages do not all have {width} bytes")
        return PageNames(data, width, suffix)

    def __len__(self) -> int:
        return len(self.data) // self.width

    @overload
    def __getitem__(self, pages: int) -> bytes: ...

    @overload
    def __getitem__(self, pages: slice) -> PageNames: ...

    def __getitem__(self, pages: int | slice) -> bytes | PageNames:
        chosen = range(len(self))[pages]
        if isinstance(chosen, int):
            return self._joined(chosen, chosen + 1)
        if chosen.step == 1:
            return replace(self, data=self._joined(chosen.start, chosen.stop))
        return replace(self, data=b"".join(self._joined(page, page + 1) for page in chosen))

    def packed(self) -> terrace.Names:
        return self._names(self.data)

    def part(self, shards: terrace.Shards, pages: range, trailing: int = 0) -> terrace.NamedPart:
        """For a lookup. Without `trailing`, the pages must begin with the first one."""
        names = self._names(self._joined(pages.start, pages.stop))
        return terrace.NamedPart(shards, names, self.suffix, trailing, pages.start)

    def blocks(
        self, shards: terrace.Shards, first: int, ids: Sequence[int], run_pages: int = 1,
        runs: bytes = b"",
    ) -> terrace.NamedBlocks:  # fmt: skip
        """For a load or a save of the pages from `first` on, which have these `ids` in their pool.
        `runs`: as Result.runs, which of the prompt's runs are one object."""
        names, counts, begin, end = [], [], first, first + len(ids)
        while begin < end:
            run = begin // run_pages
            behind = (run + 1) * run_pages if run_pages > 1 and run < len(runs) else end
            pages = min(behind, end) - begin
            is_run = run_pages > 1 and any(runs[run : run + 1])
            names.append(self[behind - 1] if is_run else self._joined(begin, begin + pages))
            counts += [pages] if is_run else [0] * pages
            begin = behind
        skipped = first % run_pages if counts[0] else 0
        objects = self._names(b"".join(names))
        return terrace.NamedBlocks(shards, objects, counts, ids, self.suffix, skipped)

    def _joined(self, begin: int, end: int) -> bytes:
        return self.data[begin * self.width : end * self.width]

    def _names(self, data: bytes) -> terrace.Names:
        return terrace.Names(data, array("I", [self.width]) * (len(data) // self.width))


def names_of(hashes: Sequence[bytes]) -> terrace.Names:
    return hashes.packed() if isinstance(hashes, PageNames) else terrace.Names.of(hashes)
