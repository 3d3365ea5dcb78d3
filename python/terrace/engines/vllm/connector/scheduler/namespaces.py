"""Opens the workers' namespaces in the scheduler's client."""

from __future__ import annotations

from collections.abc import Sequence

import terrace
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.rules import GroupRule
from terrace.engines.vllm.connector.metadata import NamespaceSpec, suffix_of_shard


def open_namespaces(
    client: terrace.Client,
    workers: Sequence[list[NamespaceSpec]],
    run_blocks: dict[GroupRule, int],
) -> list[GroupNamespace]:
    """`run_blocks`: of every group. Blocks, and raises terrace.Error."""
    opened, specs = [], [spec for its in workers for spec in its]
    # The first one should have every block: the estimate and the nodes go by it.
    for rule in sorted(run_blocks, key=lambda rule: (not rule.full, rule.trailing > 0)):
        for name, spec in {s.namespace: s for s in specs if s.group == rule.group}.items():
            numbers = sorted({each.shard for each in specs if each.namespace == name})
            shards = tuple(map(suffix_of_shard, numbers))
            loaded = sum(each.namespace == name for each in workers[0])
            namespace = spec.open(client)
            if run_blocks[rule] > 1:
                namespace.open_runs(run_blocks[rule])
            opened.append(
                GroupNamespace(rule, shards, namespace, spec.block_bytes, loaded, run_blocks[rule])
            )
    return opened
