"""Tells routers which blocks the host's nodes have, as KV events of vLLM.

All methods run on the scheduler's thread and return at once, unless they say otherwise.
"""

from __future__ import annotations

import functools
import itertools
import logging
from array import array
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from vllm.distributed.kv_events import BlockRemoved, BlockStored
from vllm.v1.core import kv_cache_utils
from vllm.v1.core.kv_cache_utils import maybe_convert_block_hash
from vllm.v1.engine import EngineCoreRequestType

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.callers import find_in_callers
from terrace.engines.engine_store import Warnings
from terrace.engines.host_blocks import Block, Change, HostBlocks, Level
from terrace.engines.host_watch import HostWatch
from terrace.engines.vllm_connector.lookup import Store
from terrace.engines.vllm_connector.messages import Subject, approximate_hashes
from terrace.engines.vllm_connector.metrics import Statistics
from terrace.engines.vllm_connector.options import Options
from terrace.engines.vllm_connector.requests import Known
from terrace.engines.vllm_connector.rules import GroupRule

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheManager
    from vllm.v1.request import Request

log = logging.getLogger(f"vllm.{__name__}")

_MEDIA = {Level.MEMORY: "CPU", Level.DISK: "STORAGE"}


class _Content(NamedTuple):
    tokens: array[int]
    lora: Any  # vLLM's LoRARequest, or None
    extra_keys: tuple[Any, ...] | None  # images, the adapter, the cache salt


def _engine_waker() -> Callable[[], None]:
    """An idle vLLM takes no events until a request comes, and has no hook to wake it. An engine in
    its caller's process has no such queue, and steps only when the caller says so."""
    core = find_in_callers("self", "input_queue")
    if core is None or not hasattr(EngineCoreRequestType, "WAKEUP"):
        return lambda: None
    return functools.partial(core.input_queue.put_nowait, (EngineCoreRequestType.WAKEUP, None))


class Announcer:
    """Announces the blocks of one KV cache group with full attention."""

    def __init__(
        self,
        client: terrace.Client,
        options: Options,
        rule: GroupRule,
        manager: KVCacheManager,
        statistics: Statistics,
    ) -> None:
        self._rule, self._statistics = rule, statistics
        kinds = getattr(manager, "kv_cache_event_metadata", None)
        self._kind = {"kv_cache_spec_kind": kinds[rule.group][0]} if kinds else {}
        self._wake_engine = _engine_waker()
        self._events: deque[list[Any]] = deque()
        self._of_step: list[Any] = []
        self._update = ""
        blocks = HostBlocks(options.announced_blocks)
        self._watch = HostWatch(client, blocks, options.host_node, self._tell, Warnings(log))

    def close(self) -> None:
        self._watch.close()

    def add(self, known: Known, subject: Subject, stores: Sequence[Store]) -> None:
        """After the end of a request. Until then vLLM announces its blocks itself."""
        ours = [store for store in stores if store.rule == self._rule]
        if ours and known.hashed_tokens() >= self._rule.block_tokens:
            self._watch.change(functools.partial(self._add, known, subject, ours))

    def use_weights(self, update: str) -> None:
        """`update`: EngineIdentity.update."""
        if update != self._update:
            self._update = update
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
        for event in self._events.popleft():
            name = "blocks_announced" if isinstance(event, BlockStored) else "blocks_withdrawn"
            self._statistics.add(name, len(event.block_hashes))
            self._of_step.append(event)
        self._watch.told()

    def take_events(self) -> list[Any]:
        events, self._of_step = self._of_step, []
        return events

    # On the watch's thread.

    def _add(
        self, known: Known, subject: Subject, stores: Sequence[Store], blocks: HostBlocks
    ) -> None:
        request, step = known.request, self._rule.block_tokens // known.hash_tokens
        hashes = stored = list(request.block_hashes)
        if known.hot:
            stored = approximate_hashes(hashes, known.exact_hashes)
        ranks = [(store.namespace, shard) for store in stores for shard in store.shards]
        self._watch.use([namespace for namespace, _ in ranks])
        columns = []
        for namespace, shard in ranks:
            keys = namespace.raw_keys(subject.names(stored[step - 1 :: step], shard))
            columns.append([keys[at : at + KEY_BYTES] for at in range(0, len(keys), KEY_BYTES)])
        content = functools.partial(self._content, request)
        blocks.add_prompt(hashes[step - 1 :: step], zip(*columns, strict=True), content)

    def _content(self, request: Request, index: int) -> _Content:
        begin, end = index * self._rule.block_tokens, (index + 1) * self._rule.block_tokens
        extra_keys, _ = kv_cache_utils.generate_block_hash_extra_keys(request, begin, end, 0)
        tokens = array("I", request.all_token_ids[begin:end])
        return _Content(tokens, request.lora_request, extra_keys)

    def _tell(self, changes: list[Change]) -> None:
        self._events.append([self._event(change) for change in changes])
        self._wake_engine()

    def _event(self, change: Change) -> Any:
        hashes = [maybe_convert_block_hash(block.hash) for block in change.blocks]
        medium, group = _MEDIA[change.level], self._rule.group
        if not change.stored:
            return BlockRemoved(block_hashes=hashes, medium=medium, group_idx=group)
        first: Block = change.blocks[0]
        contents: list[_Content] = [block.content for block in change.blocks]
        lora = contents[0].lora
        untagged = getattr(kv_cache_utils, "to_event_extra_keys", list)  # of releases that tag them
        return BlockStored(
            block_hashes=hashes,
            parent_block_hash=first.parent and maybe_convert_block_hash(first.parent.hash),
            token_ids=list(itertools.chain.from_iterable(each.tokens for each in contents)),
            block_size=self._rule.block_tokens,
            lora_id=lora and lora.adapter_id,
            medium=medium,
            lora_name=lora and lora.name,
            extra_keys=untagged([each.extra_keys for each in contents]),
            group_idx=group,
            **self._kind,
        )
