"""The stages of a lookup for models with sliding windows or states. They run on the lookup thread.

A checkpoint is what such layers need to resume at one position: the last blocks of each window, and
the states. If it lies inside a block of full attention, that block is its partial tail.
"""

from __future__ import annotations

from collections.abc import Sequence

import terrace
from terrace.engines.documents.search import Waits
from terrace.engines.vllm_connector.found import LEASE_SECONDS, Lookup, Store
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


def replace_earlier(lookup: Lookup, subject: Subject) -> None:
    """Tells the nodes of the checkpoints before the one that the request resumes from. That one
    stays for a user who edits the last message."""
    tokens = lookup.restorable(lookup.tokens_max)
    for store, missing in zip(lookup.stores, lookup.missing, strict=True):
        if store.rule.trailing:
            hashes = lookup.hashes_of(store)
            before = range(tokens // store.rule.block_tokens - store.rule.trailing)
            report_replaced([store], [hashes[i] for i in before if not missing[i]], subject)


def report_replaced(stores: Sequence[Store], hashes: list[bytes], subject: Subject) -> None:
    for store in stores if hashes else ():
        keys = b"".join(store.keys(hashes, subject, shard) for shard in store.shards)
        store.namespace.report_replaced(keys)
