"""Brings the hit of a waiting request from disk to DRAM. It runs on the lookup thread."""

from __future__ import annotations

from terrace.engines.core.search.prefix_search import PrefixSearch
from terrace.engines.core.search.prompt_probe import Asks
from terrace.engines.vllm.connector.scheduler.lookup import Answer

_DEADLINE_SECONDS = 4.0  # so that it ends before its answer is renewed


def prefetch(search: PrefixSearch, answer: Answer, begin: int, form: str) -> Asks[None]:
    """The hit behind the first `begin` tokens. A node skips what DRAM has already."""
    operations = []
    for group in search.groups:
        rule, size = group.rule, group.run_blocks
        first, end = begin // rule.block_tokens, answer.hit_tokens // rule.block_tokens
        if rule.trailing:
            first = max(first, end - rule.trailing)
        hashes, stored = search.hashes_of(rule), answer.runs if size > 1 else b""
        runs: list[bytes] = []
        singles: list[bytes] = []
        for run in range(first // size, -(-end // size)):
            if stored[run : run + 1] == b"\1":
                runs.append(hashes[(run + 1) * size - 1])
            else:
                singles += hashes[max(first, run * size) : min(end, (run + 1) * size)]
        for namespace, wanted in ((group.namespace.runs, runs), (group.namespace, singles)):
            if namespace is not None and wanted:
                keys = group.keys_of_all_shards(wanted, search.probe.salt)
                operations.append(
                    namespace.prefetch_chunks(keys, form=form, deadline=_DEADLINE_SECONDS)
                )
    yield operations
