"""Keeps a HostBlocks true to the nodes of the engine's host, on threads of its own.

An event only says which block to look up again. So the order of events and lookups does not matter,
and several nodes on one host need no further state.
"""

from __future__ import annotations

import contextlib
import ipaddress
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence

import terrace
from terrace._library import KEYS_PER_REQUEST_MAX
from terrace.engines.core.host_blocks import Block, Change, HostBlocks, Level
from terrace.engines.core.warnings import Warnings
from terrace.operation import TIERS_OF_MASK

_READ_SECONDS = 0.25  # a frozen node counts as lost after this and the client's open_timeout
_RETRY_SECONDS = 0.1
_REFUSED_SECONDS = 2.0  # for example by a node of a release without events
_PASSING = (terrace.Status.UNAVAILABLE, terrace.Status.DEADLINE_EXCEEDED, terrace.Status.CANCELLED)
_MEMBERS_SECONDS = 0.5
_LOOKUP_SECONDS = 1.0
_LOOKUPS_PER_ROUND = 16  # then the routers hear what is known so far


def is_on_this_host(node: terrace.Node) -> bool:
    return node.data_path == "shm" or _is_loopback(node.endpoint)


def _is_loopback(endpoint: str) -> bool:
    host = endpoint.rpartition(":")[0].strip("[]")
    with contextlib.suppress(ValueError):
        return ipaddress.ip_address(host).is_loopback
    return host == "localhost"


def _level_of(tiers: Sequence[str]) -> Level:
    if "hbm" in tiers or "dram" in tiers:
        return Level.MEMORY
    return Level.DISK if "nvme" in tiers else Level.ABSENT


_LEVELS = [_level_of(tiers) for tiers in TIERS_OF_MASK]


class HostWatch:
    """Any thread may call its methods. Only close() waits."""

    def __init__(
        self,
        client: terrace.Client,
        blocks: HostBlocks,
        host_node: str,
        tell: Callable[[list[Change]], None],
        warnings: Warnings,
    ) -> None:
        """`host_node`: the id or endpoint of the host's node. Empty: the nodes that the client
        reaches over shared memory or loopback. `tell` runs on the watch's thread. Its next call
        waits for told(), so changes that no one takes need no memory."""
        self._client, self._host_node = client, host_node
        self._tell, self._warnings = tell, warnings
        self._lock = threading.Lock()
        self._blocks = blocks  # guarded by _lock
        self._answering: set[int] = set()  # ids of nodes whose events arrive; guarded by _lock
        self._namespaces: Sequence[terrace.Namespace] = ()
        self._readers: dict[tuple[int, str], tuple[terrace.EventReader, threading.Thread]] = {}
        self._jobs: deque[Callable[[HostBlocks], None]] = deque()
        self._wake = threading.Event()
        self._telling = self._ends = self._has_had_node = False
        self._thread = threading.Thread(target=self._run, name="terrace-host", daemon=True)
        self._thread.start()

    def use(self, namespaces: Sequence[terrace.Namespace]) -> None:
        """namespaces[i] is that of Block.keys[i]. Call it before the first block is added."""
        self._namespaces = namespaces

    def change(self, job: Callable[[HostBlocks], None]) -> None:
        """Runs `job` on the watch's thread, in order."""
        self._jobs.append(job)
        self._wake.set()

    def told(self) -> None:
        self._telling = False
        self._wake.set()

    def close(self) -> None:
        self._ends = True
        self._wake.set()
        self._thread.join()
        self._follow([])

    def _run(self) -> None:
        members_at, pause = 0.0, 0.0
        while not self._ends:
            self._wake.wait(pause)
            self._wake.clear()
            try:
                if time.monotonic() >= members_at:
                    members_at = time.monotonic() + _MEMBERS_SECONDS
                    self._follow([node for node in self._client.nodes() if self._is_here(node)])
                pause = self._work()
            except Exception as error:  # routers then know less, but the engine must go on
                self._warnings.log(f"routers may not know the blocks of this host: {error!r}")
                pause = _MEMBERS_SECONDS

    def _work(self) -> float:
        """Returns the seconds until it has more to do."""
        while self._jobs:
            with self._lock:
                self._jobs.popleft()(self._blocks)
        pause = self._look_up_stale()
        if not self._telling:
            with self._lock:
                changes = self._blocks.take_changes()
            if changes:
                self._telling = True
                self._tell(changes)
        return pause

    def _is_here(self, node: terrace.Node) -> bool:
        if self._host_node:
            return self._host_node in (node.node_id, node.endpoint)
        followed = (node.id, node.endpoint) in self._readers
        return followed or is_on_this_host(node)

    def _follow(self, nodes: Sequence[terrace.Node]) -> None:
        wanted = {(node.id, node.endpoint) for node in nodes}
        self._has_had_node |= bool(wanted)
        if not self._has_had_node:  # a dedicated pool: remembering prompts would only take memory
            with self._lock:
                self._blocks.forget()
        for name in self._readers.keys() - wanted:
            reader, thread = self._readers.pop(name)
            reader.close()
            thread.join()
        for id_, endpoint in wanted - self._readers.keys():
            reader = self._client.events(endpoint)
            thread = threading.Thread(
                target=self._read, args=(id_, reader), name="terrace-events", daemon=True
            )
            self._readers[id_, endpoint] = reader, thread
            thread.start()

    def _read(self, node: int, reader: terrace.EventReader) -> None:
        while True:
            try:
                batch = reader.read(_READ_SECONDS if node in self._answering else 0)
            except terrace.Error as error:
                self._note(node, None)
                if error.status is terrace.Status.CANCELLED and self._is_dropped(reader):
                    return
                self._warnings.log(f"{error}: routers do not see its blocks until it answers")
                time.sleep(_RETRY_SECONDS if error.status in _PASSING else _REFUSED_SECONDS)
            else:
                self._note(node, batch)

    def _is_dropped(self, reader: terrace.EventReader) -> bool:
        """A node that shuts down cancels calls, too."""
        return all(reader is not its for its, _ in list(self._readers.values()))

    def _note(self, node: int, batch: terrace.EventBatch | None) -> None:
        """`batch` None: the node does not answer."""
        keys = batch.keys if batch else []
        with self._lock:
            if (batch is not None) != (node in self._answering) or (batch and batch.gap):
                (self._answering.add if batch else self._answering.discard)(node)
                self._blocks.doubt()
            elif keys:
                self._blocks.changed(keys)
            else:
                return
        self._wake.set()

    def _look_up_stale(self) -> float:
        """As _work()."""
        for _ in range(_LOOKUPS_PER_ROUND):
            with self._lock:
                nodes = list(self._answering)
                blocks = self._blocks.take_stale(KEYS_PER_REQUEST_MAX) if nodes else []
            if not blocks:
                return _MEMBERS_SECONDS
            ends = list(filter(self._blocks.ends_run, blocks))
            of_runs = [each.runs for each in self._namespaces if each.runs is not None and ends]
            try:
                levels = [_levels_on(node, self._namespaces, blocks) for node in nodes]
                run_levels = [_levels_on(node, of_runs, ends) for node in nodes]
            except terrace.Error:  # the client connects again, or the node's reader notices it too
                with self._lock:
                    self._blocks.ask_again(blocks)
                return _RETRY_SECONDS
            with self._lock:
                if not self._answering.issuperset(nodes):
                    return 0  # doubt() has made the blocks stale again
                for block, *on_nodes in zip(blocks, *levels, strict=True):
                    self._blocks.found(block, max(on_nodes))
                for block, *on_nodes in zip(ends, *run_levels, strict=True):
                    self._blocks.found_run(block, max(on_nodes))
        return 0


def _levels_on(
    node: int, namespaces: Sequence[terrace.Namespace], blocks: Sequence[Block]
) -> list[Level]:
    """Of each block, by its slowest object. Raises terrace.Error."""
    levels = [Level.MEMORY] * len(blocks)
    for namespace in dict.fromkeys(namespaces):
        ranks = [i for i, each in enumerate(namespaces) if each is namespace]
        keys = b"".join(block.keys[rank] for block in blocks for rank in ranks)
        result = namespace.lookup(keys, counted=False, node=node, deadline=_LOOKUP_SECONDS).wait()
        if result.status is not terrace.Status.NOT_FOUND:
            result.check()
        found = [_LEVELS[mask] for mask in result.tier_masks]
        levels = list(map(min, levels, *(found[i :: len(ranks)] for i in range(len(ranks)))))
    return levels
