"""Asks the nodes for chosen blocks of one prompt."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass
from typing import TypeAlias, TypeVar

import terrace
from terrace import _library
from terrace.engines.core.runs import names_of
from terrace.engines.core.search.group_namespace import GroupNamespace

_T = TypeVar("_T")
# A task that waits for the nodes. Its caller resumes it when the yielded operations are done.
Asks: TypeAlias = Generator[list[terrace.Operation], None, _T]

_IS_ERROR = bytes([0] + [1] * 255)
_SHARDS_MAX = _library.PROMPT_PARTS_MAX // 2  # of an operation; a coded one counts twice


def begun(task: Asks[_T]) -> Asks[_T]:
    """Submits the first operations of the task now. The result continues the task."""

    def continued(operations: list[terrace.Operation]) -> Asks[_T]:
        yield operations
        return (yield from task)

    def ended(result: _T) -> Asks[_T]:
        yield from ()
        return result

    try:
        return continued(next(task))
    except StopIteration as end:
        return ended(end.value)


def missing_of(found: terrace.Result) -> bytes:
    """For each key 0 if it was found, else 1."""
    return found.codes.tobytes()[:: found.codes.itemsize].translate(_IS_ERROR)


def either(first: bytes | bytearray, second: bytes) -> bytes:
    """The bytewise OR. Both are equally long."""
    bits = int.from_bytes(first, "big") | int.from_bytes(second, "big")
    return bits.to_bytes(len(first), "big")


def merged(ranges: Iterable[range]) -> list[range]:
    """In their order, without overlaps and without empty ones."""
    result: list[range] = []
    for each in sorted(filter(None, ranges), key=lambda each: each.start):
        if result and each.start <= result[-1].stop:
            result[-1] = range(result[-1].start, max(result[-1].stop, each.stop))
        else:
            result.append(each)
    return result


@dataclass(frozen=True)
class Sample:
    """Blocks of one namespace, by their hashes."""

    group: GroupNamespace
    hashes: Sequence[bytes]
    first: int = 0  # the prompt's blocks before them
    is_prefix: bool = True  # False: they are not consecutive, so they have no runs
    has_all_shards: bool = True  # False: only the first one
    checkpoint_blocks: int = 0  # as in terrace.NamedPart


@dataclass(frozen=True)
class PromptFacts:
    """What the operations of one lookup have in common. See Client.lookup_named()."""

    salt: bytes
    tokens: int = 0
    tags: terrace.Retention | None = None
    form: str = "exact"
    seed: int = 0


class PromptProbe:
    """Makes the operations of one lookup, and holds what they leave behind."""

    def __init__(
        self, client: terrace.Client, facts: PromptFacts, deadline: float, claimed_tokens: int = 0
    ) -> None:
        """`claimed_tokens`: the first ones, which count as found for full attention."""
        self._client = client
        self._facts = facts
        self.salt = facts.salt
        self.deadline = deadline  # of each further operation, in seconds
        self.place: terrace.Place | None = None
        self.claimed_tokens = claimed_tokens
        self.claim_stamp: int | None = None
        self.leases: list[int] = []
        self.failure: terrace.Result | None = None  # the first result with an error

    def ask(
        self, samples: Sequence[Sample], *, counted: bool = False, lease: float = 0
    ) -> Asks[list[terrace.Result]]:
        """Returns a result for each sample, with a code for each hash that was asked for. A sample
        that is too long for a lookup loses its end. Raises terrace.Error."""
        facts = self._facts
        results: list[terrace.Result] = []
        for parts in _within_limits(list(map(self._part, samples))):
            operation = self._client.lookup_named(
                parts, prompt_tokens=facts.tokens, tags=facts.tags, form=facts.form,
                seed=facts.seed, lease=lease, deadline=self.deadline,
                counted=counted and not results,
                place=None if counted and not results else self.place,
            )  # fmt: skip
            yield [operation]
            result = operation.wait()
            self.leases += [result.lease] if result.lease else []
            if result.status not in (terrace.Status.OK, terrace.Status.NOT_FOUND):
                self.failure = self.failure or result
            if counted and not results:
                self.claim_stamp = result.claim_stamp
            if not results and samples[0].is_prefix and samples[0].first == 0:
                self.place = result.place or self.place
            self.place, end = self.place or result.place, 0
            for part in parts:
                begin, end = end, end + len(part.names.lengths)
                results.append(result.part(begin, end))
        return results

    def _part(self, sample: Sample) -> terrace.NamedPart:
        group = sample.group
        shards = group.all_shards if sample.has_all_shards else group.first_shard
        names = names_of(sample.hashes[: _library.PROMPT_KEYS_MAX // len(shards.shards)])
        trailing = group.rule.trailing if sample.is_prefix else 1
        claimed = 0 if trailing else self.claimed_tokens // group.rule.block_tokens
        return terrace.NamedPart(
            shards, names, self.salt, trailing, sample.first, claimed, sample.checkpoint_blocks
        )


def fit_one_lookup(wanted: Sequence[tuple[GroupNamespace, range]]) -> bool:
    """Whether one operation takes all shards of these blocks."""
    shards = sum(len(group.shards) for group, _ in wanted)
    keys = sum(len(group.shards) * len(blocks) for group, blocks in wanted)
    return shards <= _SHARDS_MAX and keys <= _library.PROMPT_KEYS_MAX


def _within_limits(parts: Sequence[terrace.NamedPart]) -> list[list[terrace.NamedPart]]:
    """The parts in as few operations as the client's limits allow: nearly always one."""
    operations: list[list[terrace.NamedPart]] = []
    shards_left = keys_left = 0
    for part in parts:
        shards = len(part.shards.shards)
        keys = shards * len(part.names.lengths)
        if shards > shards_left or keys > keys_left:
            operations.append([])
            shards_left, keys_left = _SHARDS_MAX, _library.PROMPT_KEYS_MAX
        operations[-1].append(part)
        shards_left, keys_left = shards_left - shards, keys_left - keys
    return operations
