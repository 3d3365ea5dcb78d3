"""What the lookups, loads and saves share: the groups of pages, and the state of a request."""

from __future__ import annotations

from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
import torch

import terrace
from terrace.engines.core.runs import PageNames


@dataclass(frozen=True)
class Group:
    """A KV cache group. An object has one page or one run of it, from one rank."""

    name: str
    device: torch.device
    layers: list[int]  # of the model, for each plane of an object; they ascend
    page_slots: int
    page_bytes: int
    run_pages: int  # 1: it has no runs
    own: terrace.Shards  # the one that this rank loads
    looked_up: terrace.Shards  # on the first rank, those of all ranks
    saves: bool  # False: another rank saves the same bytes

    def first_slots(self, slots: torch.Tensor) -> torch.Tensor:
        """Of each page."""
        return slots[:: self.page_slots]

    def page_numbers(self, first_slots: torch.Tensor) -> array[int]:
        """Waits for the current stream, unless the tensor is in host memory."""
        return array("I", (first_slots.cpu().numpy() // self.page_slots).astype("uint32").tobytes())


@dataclass(frozen=True)
class Hit:
    names: PageNames  # of the whole prompt
    first: int  # the first page that the device lacks
    ends: np.ndarray  # the pages of each prefix that can be loaded; they ascend
    found: terrace.Result  # its first codes are those of all pages in the first group
    groups: Sequence[Group]  # with the keys under which the lookup has found it
    trailing: Mapping[str, int]  # as in Question

    @property
    def runs(self) -> bytes:
        return self.found.runs

    @property
    def place(self) -> terrace.Place | None:
        return self.found.place

    def between(self, first: int, end: int) -> Hit:
        """Behind so many pages on the device, and with no prefix beyond `end`."""
        return replace(self, first=first, ends=self.ends[(first < self.ends) & (self.ends <= end)])


@dataclass(eq=False)
class RequestState:
    place: terrace.Place | None = None  # from its last lookup
    hit: Hit | None = None  # from its last lookup, until a load takes it
    counted: bool = False  # the nodes know of the request
    may_load: bool = True  # False from the start of a load until it has succeeded
    checkpoints: dict[str, bytes] = field(default_factory=dict)  # by group: the last saved name


def handle_of(stream: Any) -> int:
    """The cudaStream_t of a stream of torch. 0 on a CPU."""
    return int(getattr(stream, "cuda_stream", 0))
