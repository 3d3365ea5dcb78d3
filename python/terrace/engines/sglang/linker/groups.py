"""What the lookups, loads and saves share: the groups of pages, and the state of a request."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import torch

import terrace
from terrace.engines.core.hit_counter import HitCounter
from terrace.engines.core.runs import PageNames
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.prefix_search import PrefixSearch
from terrace.engines.core.search.stored import Stored


@dataclass(frozen=True)
class Group:
    """A KV cache group. An object has one page or one run of it, from one rank."""

    name: str
    device: torch.device
    layers: list[int]  # of the model, for each plane of an object; they ascend
    page_slots: int
    page_bytes: int
    own: terrace.Shards  # the one that this rank loads
    looked_up: GroupNamespace  # on the first rank, with the shards of all ranks
    saves: bool  # False: another rank saves the same bytes

    @property
    def run_pages(self) -> int:
        """1: it has no runs."""
        return self.looked_up.run_blocks

    def with_runs(self, pages: int) -> Group:
        return replace(self, looked_up=replace(self.looked_up, run_blocks=pages))

    def first_slots(self, slots: torch.Tensor) -> torch.Tensor:
        """Of each page."""
        return slots[:: self.page_slots]

    def page_numbers(self, first_slots: torch.Tensor) -> array[int]:
        """Waits for the current stream, unless the tensor is in host memory."""
        return array("I", (first_slots.cpu().numpy() // self.page_slots).astype("uint32").tobytes())


@dataclass(frozen=True)
class Hit:
    """The pages from `first` to `end` can be loaded. Without any, it is false."""

    names: PageNames  # of the whole prompt
    groups: Sequence[Group]  # with the keys under which the search has found it
    search: PrefixSearch
    stored: Stored
    first: int  # the first page that the device lacks
    end: int
    has_former_keys: bool = False  # those of Terrace 0.4.0

    def __bool__(self) -> bool:
        return self.first < self.end

    def between(self, first: int, end: int) -> Hit:
        """Behind so many pages on the device, and up to the `end` on which the ranks have agreed.
        If a rank lacks that checkpoint, the load fails."""
        return replace(self, first=first, end=min(end, self.end))

    def count(self, hits: HitCounter, pages: range) -> None:
        """These of its pages have arrived."""
        size = self.stored.block_tokens
        hits.count(self.stored.tiers, size, range(pages.start * size, pages.stop * size))

    def lengths(self) -> Iterable[int]:
        """Of each load that it allows, in pages. The longest is the first."""
        if len(self.groups) == 1:
            return range(self.end - self.first, 0, -1)
        return (end - self.first for end in self._checkpoints())

    def _checkpoints(self) -> Iterator[int]:
        end = self.end
        while end > self.first:
            yield end
            end = self._longest(end - 1)

    def _longest(self, pages_max: int) -> int:
        size = self.stored.block_tokens
        return self.stored.restorable(pages_max * size) // size


@dataclass(eq=False)
class RequestState:
    place: terrace.Place | None = None  # from its last lookup
    hit: Hit | None = None  # from its last lookup, until a load takes it
    counted: bool = False  # the nodes know of the request
    may_load: bool = True  # False from the start of a load until it has succeeded
    offered_stamp: int | None = None  # Result.claim_stamp, on the first rank
    claim_stamp: int | None = None  # the same, once all ranks know it
    run_hashes: list[bytes] = field(default_factory=list)  # of its prompt, for a claim
    accepted_pages: int = 0  # see Saves.accepted_pages()
    checkpoints: dict[str, bytes] = field(default_factory=dict)  # by group: the last saved name


def handle_of(stream: Any) -> int:
    """The cudaStream_t of a stream of torch. 0 on a CPU."""
    return int(getattr(stream, "cuda_stream", 0))
