"""Tells routers which blocks the host's nodes have, as KV events of vLLM.

All methods run on the scheduler's thread and return at once, unless they say otherwise.
"""

from __future__ import annotations

import functools
import logging
from collections import deque
from collections.abc import Sequence
from typing import Any

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.core.features import Features
from terrace.engines.core.host_blocks import Change, HostBlocks, Level
from terrace.engines.core.host_watch import HostWatch
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.rules import GroupRule
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.metadata import KeySalt
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.scheduler.block_hashes import approximate_hashes
from terrace.engines.vllm.connector.scheduler.request_state import RequestState
from terrace.engines.vllm.internals import events
from terrace.engines.vllm.internals.needs import EVENTS

log = logging.getLogger(f"vllm.{__name__}")

_MEDIA = {Level.MEMORY: "CPU", Level.DISK: "STORAGE"}


def start_publisher(
    client: terrace.Client,
    options: Options,
    features: Features,
    engine: tuple[Any, Any, Sequence[GroupRule]],
    statistics: Statistics,
) -> KvEventPublisher | None:
    """`engine`: vLLM's configuration, its manager of blocks, and its groups. None: the feature is
    off."""
    config, manager, rules = engine
    if EVENTS in features and not events.are_published(config):
        features.turn_off("vLLM has no --kv-events-config", EVENTS, chosen=True)
    if (rule := next((rule for rule in rules if rule.full), None)) is None:
        features.turn_off("no layer of the model has full attention", EVENTS)
    elif EVENTS in features:
        return KvEventPublisher(client, options, events.Events(config, manager, rule), statistics)
    return None


class KvEventPublisher:
    """Announces the blocks of one KV cache group with full attention."""

    def __init__(
        self, client: terrace.Client, options: Options, vllm: events.Events, statistics: Statistics
    ) -> None:
        self._vllm, self._rule, self._statistics = vllm, vllm.rule, statistics
        self._wake_engine = events.engine_waker()
        self._events: deque[list[tuple[Change, Any]]] = deque()
        self._of_step: list[Any] = []
        self._weights_digest = ""
        blocks = HostBlocks(options.announced_blocks)
        self._watch = HostWatch(client, blocks, options.host_node, self._tell, Warnings(log))

    def close(self) -> None:
        self._watch.close()

    def add(self, state: RequestState, salt: KeySalt, groups: Sequence[GroupNamespace]) -> None:
        """After the end of a request. Until then vLLM announces its blocks itself."""
        ours = [group for group in groups if group.rule == self._rule]
        if ours and state.hashes.tokens() >= self._rule.block_tokens:
            stored = state.hashes.content.for_routers()
            self._watch.change(functools.partial(self._add, state, stored, salt, ours))

    def use_weights(self, weights_digest: str) -> None:
        if weights_digest != self._weights_digest:
            self._weights_digest = weights_digest
            self._watch.change(HostBlocks.forget)

    def repeat(self) -> None:
        """vLLM has announced that its own cache is empty. Routers take that for all tiers."""
        self._watch.change(HostBlocks.repeat)

    def has_events(self) -> bool:
        return bool(self._events)

    def begin_step(self) -> None:
        """Chooses the events of a step. Later they would miss its statistics."""
        if not self._events:
            return
        for change, event in self._events.popleft():
            name = "blocks_announced" if change.stored else "blocks_withdrawn"
            self._statistics.add(name, len(change.blocks))
            self._of_step.append(event)
        self._watch.told()

    def take_events(self) -> list[Any]:
        taken, self._of_step = self._of_step, []
        return taken

    # On the watch's thread.

    def _add(
        self,
        state: RequestState,
        stored: list[bytes],
        salt: KeySalt,
        groups: Sequence[GroupNamespace],
        blocks: HostBlocks,
    ) -> None:
        request, step = state.request, self._rule.block_tokens // state.hashes.unit
        hashes = request.block_hashes[: len(stored)]  # routers know vLLM's own
        if state.hashes.hot:
            stored = approximate_hashes(stored, state.hashes.exact)
        ranks = [(group, shard) for group in groups for shard in group.shards]
        self._watch.use([group.namespace for group, _ in ranks])
        blocks.run_blocks = groups[0].run_blocks
        columns = []
        for group, shard in ranks:
            keys = group.keys(stored[step - 1 :: step], salt.digest, shard)
            columns.append([keys[at : at + KEY_BYTES] for at in range(0, len(keys), KEY_BYTES)])
        content = functools.partial(self._vllm.content, request)
        blocks.add_prompt(hashes[step - 1 :: step], zip(*columns, strict=True), content)

    def _tell(self, changes: list[Change]) -> None:
        self._events.append([(change, self._event(change)) for change in changes])
        self._wake_engine()

    def _event(self, change: Change) -> Any:
        hashes, medium = [block.hash for block in change.blocks], _MEDIA[change.level]
        if not change.stored:
            return self._vllm.removed(hashes, medium)
        parent, contents = change.blocks[0].parent, [block.content for block in change.blocks]
        return self._vllm.stored(hashes, None if parent is None else parent.hash, contents, medium)
