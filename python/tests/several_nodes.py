"""Several real nodes, and what each of them holds. All count as nodes of the client's own host, so
conversations spread over them."""

import contextlib

import terrace
from support.waiting import until  # noqa: F401 (the benchmarks import it from here)
from terrace.local_node import LocalNode

NODE = ("--dram-bytes", "64MiB", "--slab-bytes", "64MiB")


@contextlib.contextmanager
def running(count):
    nodes = []
    try:
        nodes.extend(LocalNode(*NODE) for _ in range(count))
        yield nodes
    finally:
        for node in nodes:
            node.kill()


def options_for(nodes):
    """Of a client or an adapter. A busy machine must not hide a node's answer."""
    return {"endpoints": [node.endpoint for node in nodes], "node_patience": 10}


def run_blocks(namespace):
    return int(namespace.runs.name.rpartition("-")[2])


@contextlib.contextmanager
def alone(node, namespace, runs=False):
    """The namespace, or that of its runs, on this node only."""
    with terrace.Client(node.endpoint, follow_cluster=False) as client:
        if namespace.planes is not None:
            there = client.coded_namespace(namespace.name, namespace.fingerprint, namespace.planes)
        elif isinstance(namespace, terrace.Documents):
            there = client.documents(namespace.name, namespace.fingerprint)
        else:
            there = client.namespace(namespace.name, namespace.fingerprint)
        yield there.open_runs(run_blocks(namespace)) if runs else there


def keys_on(node, namespace, runs=False):
    keys, cursor = set(), ""
    with alone(node, namespace, runs) as there:
        while True:
            page = there.list(cursor).wait().check()
            keys |= {entry.key for entry in page.entries}
            if not (cursor := page.cursor):
                return keys


def blocks_on(node, namespace, prompts):
    """The keys of its single blocks, and of the blocks of these prompts that its runs have."""
    keys = keys_on(node, namespace)
    if namespace.runs is not None:
        runs, length = keys_on(node, namespace, runs=True), run_blocks(namespace)
        for its in prompts:
            for end in range(length, len(its) + 1):
                keys.update(its[end - length : end] if its[end - 1] in runs else ())
    return keys


def each_key(keys):
    return [keys[at : at + 32] for at in range(0, len(keys), 32)]


def holders(nodes, namespace, conversations):
    """For each conversation, given as the names of objects, the indexes of the nodes that have any
    of them. Some node must have each."""
    wanted = [each_key(namespace.raw_keys(names)) for names in conversations]
    held = [blocks_on(node, namespace, wanted) for node in nodes]
    assert set().union(*wanted) <= set().union(*held)
    return [{i for i, keys in enumerate(held) if keys & set(its)} for its in wanted]


def homes(found):
    """The one node of each conversation, from holders(). They are not all on the same one."""
    assert all(len(nodes) == 1 for nodes in found), found
    assert len(set().union(*found)) > 1, found
    return [min(nodes) for nodes in found]
