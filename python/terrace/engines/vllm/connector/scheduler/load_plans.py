"""Turns an offer into the workers' load, by runs. Pure."""

from __future__ import annotations

import math
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import replace

import terrace
from terrace.engines.core.search.rules import GroupRule
from terrace.engines.vllm.connector.metadata import GroupBlocks, Load, OverlappedLoad
from terrace.engines.vllm.connector.scheduler.block_hashes import BlockHashes
from terrace.engines.vllm.connector.scheduler.handover import PartialBlock
from terrace.engines.vllm.connector.scheduler.lookup import Lookup
from terrace.engines.vllm.connector.scheduler.request_state import Offer, RequestState
from terrace.engines.vllm.connector.scheduler.run_rule import RunRule
from terrace.engines.vllm.internals.blocks import NULL_BLOCK, Table, first_needed, ids_of

_EXACT_LAST_TOKENS = 64  # of a load in `hot`


def blocks_to_load(
    hashes: BlockHashes,
    offer: Offer,
    tables: Sequence[Table],
    run_blocks: dict[GroupRule, int],
    partial: PartialBlock | None,
) -> list[GroupBlocks]:
    """`run_blocks`: of every group. `partial`: what a prefill engine has stored last."""
    begin, end = 0 if offer.overlaps else offer.begin, offer.end
    if partial is not None and partial.end != end:
        partial = None
    elif partial is not None and partial.whole:
        end, partial = end + 1, None
    wanted = []
    for rule, size in run_blocks.items():
        table, stop = tables[rule.group], end // rule.block_tokens
        if (first := first_needed(table, min(begin // rule.block_tokens, stop), stop)) < stop:
            runs = offer.answer.runs if size > 1 else b""
            wanted.append(_of_group(hashes, rule, table, range(first, stop), (size, runs)))
    if partial is not None:
        wanted.append(GroupBlocks.singles(0, [partial.hash], [tables[0][partial.index].block_id]))
    elif end == offer.answer.tail:
        for rule in (rule for rule in run_blocks if end % rule.block_tokens):
            block = tables[rule.group][end // rule.block_tokens]
            wanted.append(GroupBlocks.singles(rule.group, [hashes.at(end)], [block.block_id]))
    return wanted


def places_of(
    rules: Sequence[GroupRule], tokens: range, prompt_tokens: int, *, has_checkpoint: bool
) -> dict[GroupRule, range]:
    """The blocks of each group that have these tokens, and maybe the checkpoint at their end."""
    places = {}
    for rule in rules:
        first, stop = tokens.start // rule.block_tokens, tokens.stop // rule.block_tokens
        if rule.trailing:
            first = max(stop - rule.trailing, rule.first_read(prompt_tokens))
        if not rule.trailing or (has_checkpoint and first < stop):
            places[rule] = range(first, stop)
    return places


def piece_to_load(  # noqa: PLR0917
    name: str,
    state: RequestState,
    lookup: Lookup,
    places: Mapping[GroupRule, range],
    tables: Mapping[GroupRule, Table],
    runs: RunRule,
) -> Load:
    """Of a jump. The tables end with its last piece."""
    answer, salt, blocks = lookup.answer, lookup.question.salt(), []
    assert answer is not None and salt is not None  # noqa: PT018
    for rule, its in places.items():
        size = runs.blocks_of(rule)
        some = _of_group(state.hashes, rule, tables[rule], its, (size, answer.runs * (size > 1)))
        exact = max(0, some.exact_ends[1] - (len(tables[rule]) - its.stop))
        blocks.append(replace(some, exact_ends=(some.exact_ends[0], exact)))
    return Load(name, salt, blocks, False, False, answer.place, jump=state.request.request_id)


def _of_group(
    hashes: BlockHashes, rule: GroupRule, table: Table, blocks: range, runs: tuple[int, bytes]
) -> GroupBlocks:
    """`runs`: the blocks of a run, and which runs are stored."""
    (size, stored), tokens = runs, rule.block_tokens
    ids = array("I", ids_of(table[blocks.start : blocks.stop]))
    assert len(ids) == len(blocks) and NULL_BLOCK not in ids  # noqa: PT018
    names: list[bytes] = []
    counts: list[int] = []
    at = blocks.start
    while at < blocks.stop:  # over stretches of runs, and of single blocks
        run = at // size
        if stored[run : run + 1] == b"\1":
            last = min((stored + b"\0").find(0, run), -(-blocks.stop // size))
            stop = min(last * size, blocks.stop)
            names += hashes.between(run * size * tokens, last * size * tokens, size * tokens)
            counts += [min(stop, (r + 1) * size) - max(at, r * size) for r in range(run, last)]
        else:
            following = stored.find(1, run)
            stop = blocks.stop if following < 0 else min(following * size, blocks.stop)
            names += hashes.between(at * tokens, stop * tokens, tokens)
            counts += [0] * (stop - at)
        at = stop
    return GroupBlocks(
        rule.group, terrace.Names.of(names), array("I", counts), ids,
        skipped=blocks.start % size if counts[0] else 0,
        exact_ends=(int(blocks.start == 0), math.ceil(_EXACT_LAST_TOKENS / tokens)),
    )  # fmt: skip


def overlapped_load(state: RequestState, offer: Offer, rates: bytes) -> OverlappedLoad:
    """If the offer overlaps."""
    plan, size, request = offer.answer.choice.overlap, offer.answer.block_tokens, state.request
    assert plan is not None
    return OverlappedLoad(
        array("i", request.all_token_ids[: offer.end]),
        state.hashes.between(0, offer.end, size),
        request.num_tokens,
        offer.begin // size,
        plan.found.first(offer.end // size),
        plan.inputs_found and plan.inputs_found.first(offer.end // size),
        rates,
        plan.estimate.compute_seconds,
    )
