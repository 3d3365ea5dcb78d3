"""Finds the longest prefix of a prompt that the nodes can restore.

Full attention needs every block, and has one key for each run. Windows and states have a key for
each block, but a prompt resumes only at a checkpoint: the last blocks of each window, and the
states. So one lookup asks for all of full attention, and the client chooses the windows: where full
attention ends, and at the prompt's end. If they are missing, a scan finds earlier ones. Beside the
lookup of a long prompt, one shard gives an early bound of the hit. If the names of all windows
exceed the limits of a lookup, that shard comes first and chooses the windows.
"""

from __future__ import annotations

import heapq
import re
from collections.abc import Callable, Iterable, Sequence

import terrace
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.prompt_probe import (
    Asks,
    PromptProbe,
    Sample,
    begun,
    either,
    fit_one_lookup,
    merged,
    missing_of,
)
from terrace.engines.core.search.rules import GroupRule, ResumeRule, restorable_tokens
from terrace.engines.core.search.stored import Stored

_KEYS_AT_ONCE = 512  # cost so little that no early bound and no choice of windows pays
_FIRST_SCAN_KEYS = 2048  # it begins at the end, because a block may have only one token
_SCAN_GROWTH = 4
_SCANNED_WINDOWS = 8  # the last ones that a scan has met
_CHECKPOINTS_TRIED = 3
_STRETCHES_MAX = 4


class PrefixSearch:
    """Of one list of hashes in the namespaces of one identity. Sizes are in tokens."""

    def __init__(
        self,
        probe: PromptProbe,
        groups: Sequence[GroupNamespace],
        hashes: Sequence[bytes],
        hash_tokens: int,
        resume: ResumeRule,
        *,
        cached_tokens: int = 0,
    ) -> None:
        """`cached_tokens`: the first ones, which the engine has in all groups."""
        self._cached_tokens = cached_tokens
        self.probe, self.groups, self._resume = probe, groups, resume
        self.hashes, self.hash_tokens = hashes, hash_tokens
        self._windows = [group for group in groups if group.rule.trailing]
        self._missing = {
            group.rule: bytearray(b"\1") * (len(hashes) * hash_tokens // group.rule.block_tokens)
            for group in groups
        }
        self._has_asked_all = False
        self._tail = 0
        self._prompt_tokens = 0
        self.lead: terrace.Result | None = None  # of the first namespace's blocks

    def hashes_of(self, rule: GroupRule, blocks: range | None = None) -> Sequence[bytes]:
        """Of these blocks of a group; by default of all."""
        step = rule.block_tokens // self.hash_tokens
        blocks = range(len(self._missing[rule])) if blocks is None else blocks
        return self.hashes[(blocks.start + 1) * step - 1 : blocks.stop * step : blocks.step * step]

    def answer(self, limit: int) -> Stored:
        """What the search has found so far, for a hit of at most `limit` tokens."""
        missing = {rule: bytes(its) for rule, its in self._missing.items()}
        attended = restorable_tokens({r: m for r, m in missing.items() if r.full}, limit)
        return Stored(
            missing, self.lead.runs if self.lead else b"",
            self.lead.tier_masks if self.lead else b"", self.probe.place,
            failed=self.probe.failure is not None, tail=self._tail,
            hit_tokens=max(restorable_tokens(missing, limit), self._tail), attended_tokens=attended,
            claim_stamp=self.probe.claim_stamp,
        )  # fmt: skip

    def find(
        self,
        limit: int,
        prompt_tokens: int,
        *,
        counted: bool,
        lease: float,
        tell_bound: Callable[[int], None] | None = None,
    ) -> Asks[None]:
        """Calls tell_bound() if one shard shows early how long a hit of whole blocks can be."""
        self._prompt_tokens = prompt_tokens
        for rule, missing in self._missing.items():
            needless = min(self._first_needed(rule), len(missing))
            missing[:needless] = bytes(needless)
        wanted = self._all_blocks_of([group for group in self.groups if not group.rule.trailing])
        keys = sum(len(g.shards) * len(self._missing[g.rule]) // g.run_blocks for g in self.groups)
        self._has_asked_all = keys <= _KEYS_AT_ONCE or self.groups[0].rule.trailing > 0
        windows = self._all_blocks_of(self._windows)
        if self._has_asked_all:
            yield from self._ask(wanted + windows, counted=counted, lease=lease)
            return
        has_lead = bool(self._missing[self.groups[0].rule])
        if self._windows and not (has_lead and fit_one_lookup(wanted + windows)):
            end = yield from self._end_in_one_shard(limit, tell_bound)
            if self.probe.failure is None:
                # The nodes also learn of the checkpoint that the request is about to store.
                points = [end, *self._resume.of_prompt(prompt_tokens)]
                windows = self._windows_at(points, self._resume.reach)
                yield from self._ask(wanted + windows, counted=counted, lease=lease)
            return
        bound = begun(self._end_in_one_shard(limit, tell_bound)) if tell_bound else ()
        lookup = self._ask(wanted + windows, counted=counted, lease=lease, client_chooses=True)
        lookup = begun(lookup)
        yield from bound
        yield from lookup

    def _all_blocks_of(
        self, groups: Sequence[GroupNamespace]
    ) -> list[tuple[GroupNamespace, range]]:
        return [(group, range(len(self._missing[group.rule]))) for group in groups]

    def _end_in_one_shard(self, limit: int, tell_bound: Callable[[int], None] | None) -> Asks[int]:
        lead = self.groups[0]
        sample = Sample(lead, self.hashes_of(lead.rule), has_all_shards=False)
        (found,) = yield from self.probe.ask([sample])
        end = restorable_tokens({lead.rule: self._missing_of(lead.rule, found)}, limit)
        if tell_bound is not None:
            tell_bound(end)
        return end

    def _checkpoint_blocks(self, rule: GroupRule) -> int:
        """As in terrace.NamedPart. A checkpoint may end some tokens before the stored prefix or
        the prompt does."""
        if not rule.trailing:
            return 0
        resume = self._resume
        same_prompt, longer_prompt = map(resume.aligned, resume.of_prompt(self._prompt_tokens))
        unaligned = resume.alignment - rule.block_tokens
        before = resume.reach + max(0, unaligned) + longer_prompt - same_prompt
        return rule.trailing + before // rule.block_tokens

    def _missing_of(self, rule: GroupRule, found: terrace.Result) -> bytes:
        """A lookup for full attention begins at the first block. The engine has some itself."""
        missing = missing_of(found)
        tokens = max(self.probe.claimed_tokens, self._cached_tokens) if rule.full else 0
        held = min(len(missing), tokens // rule.block_tokens)
        return bytes(held) + missing[held:]

    def find_stretches(self, limit: int, lease: float) -> Asks[list[range]]:
        """After find_checkpoint(): the longest stretches of stored tokens, also behind gaps."""
        lead, stretches, resume = self.groups[0].rule, [], self._resume
        stored = [range(*each.span()) for each in re.finditer(b"\0+", self._missing[lead])]
        if lead.trailing:  # the model has no other KV than its checkpoints
            stored = [range(len(self._missing[lead]))]
        for blocks in heapq.nlargest(_STRETCHES_MAX, stored, key=len):
            begin = resume.aligned(blocks.start * lead.block_tokens + resume.alignment - 1)
            end = min(limit, blocks.stop * lead.block_tokens)
            if 0 < begin < end:
                yield from self.find_checkpoint(end, lease, begin)
            boundaries = {GroupRule(-1, resume.alignment): bytes(end // resume.alignment)}
            stretches.append(range(begin, restorable_tokens(self._behind(begin) | boundaries, end)))
        return sorted(filter(None, stretches), key=lambda each: each.start)

    def _behind(self, begin: int) -> dict[GroupRule, bytes | bytearray]:
        """What is missing once the engine has computed the first tokens."""
        has = {rule: 0 if rule.trailing else begin // rule.block_tokens for rule in self._missing}
        return {rule: bytes(count) + self._missing[rule][count:] for rule, count in has.items()}

    def find_checkpoint(self, limit: int, lease: float, begin: int = 0) -> Asks[None]:
        """After find(): searches for the last checkpoint within `limit`, unless that is known. The
        engine computes the first `begin` tokens."""
        if self._has_asked_all or not self._windows:
            return
        whole = {rule: its for rule, its in self._behind(begin).items() if not rule.trailing}
        end = self._resume.aligned(restorable_tokens(whole, limit))
        tokens = _FIRST_SCAN_KEYS * _window_tokens(self._scanned_group())
        while self.probe.failure is None:
            known = max(begin, restorable_tokens(self._behind(begin), limit))
            if known >= end:
                return
            scanned = range(max(known, end - tokens), end)
            yield from self._find_checkpoint_in(scanned, limit, lease, begin)
            end = scanned.start
            tokens *= _SCAN_GROWTH

    def _find_checkpoint_in(
        self, tokens: range, limit: int, lease: float, begin: int
    ) -> Asks[None]:
        end = tokens.stop
        rule, missing = yield from self.scan(tokens.start, end)
        boundaries = GroupRule(-1, self._resume.alignment)
        for _ in range(_CHECKPOINTS_TRIED):
            all_there = bytes(end // boundaries.block_tokens)
            end = restorable_tokens({rule: missing, boundaries: all_there}, end)
            if end <= tokens.start:
                return
            yield from self._ask(self._windows_at([end]), counted=False, lease=lease)
            if restorable_tokens(self._behind(begin), limit) >= end:
                return
            end -= 1

    def _scanned_group(self) -> GroupNamespace:
        # A checkpoint need not have a window of the draft model.
        windows = [each for each in self._windows if not each.rule.draft_window] or self._windows
        return min(windows, key=_window_tokens)

    def scan(
        self,
        begin: int,
        end: int,
        choose: Callable[[list[int]], Iterable[int]] = lambda met: met[-_SCANNED_WINDOWS:],
    ) -> Asks[tuple[GroupRule, bytearray]]:
        """Looks for windows that end between these tokens, in one shard of the group with the
        shortest window. It meets a block of each. `choose` gets the tokens before those blocks, and
        returns the ones whose windows it completes. Returns that group, and for each of its blocks
        0 if it was found."""
        group = self._scanned_group()
        rule, width = group.rule, group.rule.trailing
        missing = bytearray(b"\1") * min(end // rule.block_tokens, len(self._missing[rule]))
        # Each window has one block whose number its width divides.
        first = max(0, begin // rule.block_tokens // width - 1) * width
        if not (strided := range(first, len(missing), width)):
            return rule, missing
        (found,) = yield from self._ask_one_shard(group, [strided])
        size = rule.block_tokens
        met = [block * size for block, code in zip(strided, found.codes, strict=False) if not code]
        around = merged(
            range(max(0, at // size - width + 1), min(at // size + width, len(missing)))
            for at in choose(met)
        )
        results = yield from self._ask_one_shard(group, around)
        for blocks, result in zip(around, results, strict=True):
            missing[blocks.start : blocks.stop] = missing_of(result).ljust(len(blocks), b"\1")
        return rule, missing

    def find_tail(self, limit: int, lease: float) -> Asks[None]:
        """Searches for a checkpoint inside the block behind those that full attention has."""
        unit = self.hash_tokens
        begin = restorable_tokens({r: m for r, m in self._missing.items() if r.full}, limit)
        end = min(begin + self.groups[0].rule.block_tokens - 1, limit)
        if self.probe.failure or not (hashes := self.hashes[begin // unit : end // unit]):
            return
        samples = [Sample(group, hashes, is_prefix=False) for group in self.groups]
        missing = bytes(len(hashes))
        for found in (yield from self.probe.ask(samples, lease=lease)):
            missing = either(missing, missing_of(found).ljust(len(hashes), b"\1"))
        if 0 in missing:
            self._tail = begin + (missing.rfind(0) + 1) * unit

    def _windows_at(
        self, points: Iterable[int], reach: int = 0
    ) -> list[tuple[GroupNamespace, range]]:
        """Also those that end up to `reach` tokens before a point."""
        aligned, wanted = set(map(self._resume.aligned, points)), []
        for group in self._windows:
            rule = group.rule
            ends = (min(point // rule.block_tokens, len(self._missing[rule])) for point in aligned)
            width = rule.trailing + reach // rule.block_tokens
            ranges = merged(range(max(0, end - width), end) for end in ends)
            wanted += [(group, blocks) for blocks in ranges]
        return wanted

    def _first_needed(self, rule: GroupRule) -> int:
        """No layer reads the blocks before it, or the engine has their windows or states."""
        cached = self._cached_tokens // rule.block_tokens if rule.trailing else 0
        return max(cached, rule.first_read(self._prompt_tokens))

    def _needed_part(self, rule: GroupRule, blocks: range) -> range:
        return range(max(blocks.start, self._first_needed(rule)), blocks.stop)

    def _ask_one_shard(
        self, group: GroupNamespace, ranges: Sequence[range]
    ) -> Asks[list[terrace.Result]]:
        hashes = (self.hashes_of(group.rule, blocks) for blocks in ranges)
        samples = [Sample(group, each, is_prefix=False, has_all_shards=False) for each in hashes]
        return (yield from self.probe.ask(samples))

    def _ask(
        self, wanted: Sequence[tuple[GroupNamespace, range]], *, counted: bool, lease: float,
        client_chooses: bool = False,
    ) -> Asks[None]:  # fmt: skip
        """All namespaces of a group must be asked for the same blocks. `client_chooses`: of the
        windows, it asks only for those that a hit may need."""
        needed = ((group, self._needed_part(group.rule, blocks)) for group, blocks in wanted)
        wanted = [(group, blocks) for group, blocks in needed if blocks]
        samples = [
            Sample(
                group, self.hashes_of(group.rule, blocks), blocks.start,
                checkpoint_blocks=self._checkpoint_blocks(group.rule) if client_chooses else 0,
            )
            for group, blocks in wanted
        ]  # fmt: skip
        results = yield from self.probe.ask(samples, counted=counted, lease=lease)
        for group, blocks in wanted:
            self._missing[group.rule][blocks.start : blocks.stop] = bytes(len(blocks))
        for (group, blocks), found in zip(wanted, results, strict=True):
            missing, part = self._missing[group.rule], slice(blocks.start, blocks.stop)
            lacking = self._missing_of(group.rule, found).ljust(len(blocks), b"\1")
            missing[part] = either(missing[part], lacking)
            if group is self.groups[0] and len(found.codes) == len(missing):
                self.lead = found


def _window_tokens(group: GroupNamespace) -> int:
    return group.rule.trailing * group.rule.block_tokens
