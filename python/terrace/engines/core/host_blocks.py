"""What an engine tells routers about the blocks on its host's nodes. No I/O, and not thread-safe.

A router needs the tokens of a block, and only the engine knows them. So the engine remembers the
blocks of its prompts as a tree. A hit ends at the first missing block and is as slow as its slowest
block. So a block is announced in the slowest tier of its prefix, or not at all.
"""

from __future__ import annotations

import enum
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any


class Level(enum.IntEnum):
    ABSENT = 0
    DISK = 1
    MEMORY = 2


@dataclass(eq=False, slots=True)
class Block:
    hash: bytes  # the engine's
    parent: Block | None
    depth: int
    content: Any  # what the engine needs for an event
    keys: tuple[bytes, ...] = ()  # of its objects, one for each rank
    children: list[Block] = field(default_factory=list)
    level: Level = Level.ABSENT  # by the last lookup
    announced: Level = Level.ABSENT
    runs: dict[Block, Level] = field(default_factory=dict)  # that have it, by their last blocks


@dataclass
class Change:
    """Stored blocks are consecutive, and the parent of the first one is announced before them."""

    stored: bool  # False: withdrawn
    level: Level
    blocks: list[Block]


class HostBlocks:
    """Remembers at most `limit` blocks. It withdraws and forgets those of the oldest prompts."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.run_blocks = 1  # of each run; set it before the first prompt
        # The most recently used block is last. A block comes before its parent.
        self._blocks: OrderedDict[bytes, Block] = OrderedDict()
        self._by_key: dict[bytes, Block] = {}
        self._stale: OrderedDict[Block, None] = OrderedDict()  # need a lookup
        self._unsettled: set[Block] = set()  # `announced` may be outdated
        self._withdrawn: dict[Level, list[Block]] = {}

    def __len__(self) -> int:
        return len(self._blocks)

    def add_prompt(
        self,
        hashes: Sequence[bytes],
        keys: Iterable[tuple[bytes, ...]],
        content: Callable[[int], Any],
    ) -> None:
        """`hashes` and `keys`: of each full block. `content` gets the index of a new block."""
        path: list[Block] = []
        for depth, (hash_, its_keys) in enumerate(zip(hashes[: self._limit], keys, strict=False)):
            if (block := self._blocks.get(hash_)) is None:
                block = Block(hash_, path[-1] if path else None, depth, content(depth))
                self._blocks[hash_] = block
                if block.parent is not None:
                    block.parent.children.append(block)
            if block.keys != its_keys:
                self._set_keys(block, its_keys)
                self._stale[block] = None
            path.append(block)
        for block in reversed(path):
            self._blocks.move_to_end(block.hash)
        self._keep(self._limit)

    def forget(self) -> None:
        """The engine cannot use any of the blocks."""
        self._keep(0)

    def changed(self, keys: Iterable[bytes]) -> None:
        """A node has stored, moved or removed these objects."""
        for key in keys:
            if (block := self._by_key.get(key)) is not None:
                self._stale[block] = None

    def doubt(self) -> None:
        """Events are lost. Withdraws all blocks until a lookup has found them again."""
        self._stale = OrderedDict.fromkeys(reversed(self._blocks.values()))
        for block in self._stale:
            block.level = Level.ABSENT
            block.runs.clear()
            self._withdraw(block)

    def repeat(self) -> None:
        """Routers may have dropped all blocks. Withdraws them, and announces them again."""
        for block in self._blocks.values():
            self._withdraw(block)
            if block.parent is None:
                self._unsettled.add(block)

    def take_stale(self, keys_max: int) -> list[Block]:
        """Blocks to look up, with at most so many keys. Pass each to found() or ask_again()."""
        blocks: list[Block] = []
        for block in self._stale:
            if (keys_max := keys_max - len(block.keys)) < 0:
                break
            blocks.append(block)
        for block in blocks:
            del self._stale[block]
        return blocks

    def ask_again(self, blocks: Iterable[Block]) -> None:
        self._stale.update((block, None) for block in blocks if block.keys)

    def found(self, block: Block, level: Level) -> None:
        if block.keys and block.level != level:  # no keys: it is forgotten
            block.level = level
            self._unsettled.add(block)

    def ends_run(self, block: Block) -> bool:
        """A run has the keys of its last block."""
        return self.run_blocks > 1 and (block.depth + 1) % self.run_blocks == 0

    def found_run(self, last: Block, level: Level) -> None:
        if not last.keys or last.runs.get(last, Level.ABSENT) == level:
            return
        block: Block | None = last
        while block is not None and last.depth - block.depth < self.run_blocks:
            block.runs[last] = level
            if level is Level.ABSENT:
                del block.runs[last]
            self._unsettled.add(block)
            block = block.parent

    def take_changes(self) -> list[Change]:
        """What routers must hear, in this order."""
        first = self._take_withdrawn()
        stored: list[Change] = []
        pending = sorted(self._unsettled, key=attrgetter("depth"), reverse=True)
        self._unsettled = set()
        while pending:
            block = pending.pop()
            own = max([block.level, *block.runs.values()])
            level = min(own, block.parent.announced) if block.parent else own
            if level == block.announced:
                continue
            self._withdraw(block)
            block.announced = level
            pending += block.children
            if level is Level.ABSENT:
                continue
            if not stored or stored[-1].level != level or stored[-1].blocks[-1] is not block.parent:
                stored.append(Change(True, level, []))
            stored[-1].blocks.append(block)
        # A block that moves enters its new tier before it leaves the old one.
        return first + stored + self._take_withdrawn()

    def _take_withdrawn(self) -> list[Change]:
        withdrawn, self._withdrawn = self._withdrawn, {}
        return [Change(False, level, blocks) for level, blocks in withdrawn.items()]

    def _withdraw(self, block: Block) -> None:
        if block.announced is not Level.ABSENT:
            self._withdrawn.setdefault(block.announced, []).append(block)
            block.announced = Level.ABSENT

    def _set_keys(self, block: Block, keys: tuple[bytes, ...]) -> None:
        for key in block.keys:
            del self._by_key[key]
        block.keys = keys
        self._by_key.update(dict.fromkeys(keys, block))

    def _keep(self, count: int) -> None:
        while len(self._blocks) > count:
            _, block = self._blocks.popitem(last=False)
            self.found_run(block, Level.ABSENT)
            self._withdraw(block)
            self._set_keys(block, ())
            self._stale.pop(block, None)
            self._unsettled.discard(block)
            if block.parent is not None:
                block.parent.children.remove(block)
