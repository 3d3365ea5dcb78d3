"""The work of the lookup thread for models with sliding windows or states.

A checkpoint is what such layers need to resume at one position: the last blocks of each window, and
the states. If it lies inside a block of full attention, that block is its partial tail.
"""

from __future__ import annotations

import terrace
from terrace.engines.documents.search import Waits
from terrace.engines.vllm_connector.found import LEASE_SECONDS, Lookup
from terrace.engines.vllm_connector.messages import Subject
from terrace.engines.vllm_connector.options import Options


def find_tail(client: terrace.Client, options: Options, lookup: Lookup, subject: Subject) -> Waits:
    """Sets lookup.tail. Only the block behind those that full attention has can hold one."""
    unit, begin = lookup.hash_tokens, lookup.attended(lookup.tokens_max)
    end = min(begin + lookup.stores[0].rule.block_tokens - 1, lookup.tokens_max)
    if not (hashes := list(lookup.hashes[begin // unit : end // unit])):
        return
    parts = [
        terrace.Part(store.namespace, store.keys(hashes, subject, shard), trailing=1)
        for store in lookup.stores
        for shard in store.shards
    ]
    operation = client.lookup_prompt(
        parts, lease=LEASE_SECONDS, deadline=options.common.find_deadline, counted=False,
        form=options.form,
    )  # fmt: skip
    yield [operation]
    result, count = operation.result, len(hashes)
    assert result is not None
    lookup.leases += [result.lease] if result.lease else []
    lookup.place = lookup.place or result.place
    for i in range(count):
        if result.codes[i::count].count(0) == len(parts):
            lookup.tail = begin + (i + 1) * unit


def replace_before(tokens: int, alignment: int, lookup: Lookup, subject: Subject) -> None:
    """The request has a checkpoint after so many tokens. Tells the nodes of the earlier ones that
    its lookup has found."""
    unit, aligned = lookup.hash_tokens, tokens - tokens % alignment
    for store, missing in zip(lookup.stores, lookup.missing, strict=False):
        rule, hashes = store.rule, lookup.hashes_of(store)
        before = range(aligned // rule.block_tokens - rule.trailing) if rule.trailing else ()
        old = [hash_ for i, hash_ in zip(before, hashes, strict=False) if not missing[i]]
        if 0 < lookup.tail <= tokens - unit:
            old.append(lookup.hashes[lookup.tail // unit - 1])
        if old:
            keys = b"".join(store.keys(old, subject, shard) for shard in store.shards)
            store.namespace.report_replaced(keys)
