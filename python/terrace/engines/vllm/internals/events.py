"""vLLM's KV events, for blocks that it does not hold itself. Any thread."""

from __future__ import annotations

import functools
import itertools
from array import array
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from terrace.engines.core.callers import find_in_callers
from terrace.engines.core.search.rules import GroupRule
from terrace.engines.vllm.internals.identity import lookahead_tokens
from terrace.engines.vllm.internals.scheduler import Request


class Content(NamedTuple):
    """What an event says of one block."""

    tokens: array[int]  # with those behind the block that its hash covers
    lora: Any  # vLLM's LoRARequest, or None
    extra_keys: tuple[Any, ...] | None  # images, the adapter, the cache salt


def are_published(config: Any) -> bool:
    events = config.kv_events_config
    return bool(events and events.enable_kv_cache_events)


def engine_waker() -> Callable[[], None]:
    """An idle vLLM takes no events until a request comes, and has no hook to wake it. An engine in
    its caller's process has no such queue, and steps only when the caller says so."""
    from vllm.v1 import engine

    core = find_in_callers("self", "input_queue")
    wake_up = getattr(getattr(engine, "EngineCoreRequestType", None), "WAKEUP", None)
    if core is None or wake_up is None:
        return lambda: None
    return functools.partial(core.input_queue.put_nowait, (wake_up, None))


class Events:
    """Of one KV cache group."""

    def __init__(self, config: Any, manager: Any, rule: GroupRule) -> None:
        from vllm.distributed import kv_events
        from vllm.v1.core import kv_cache_utils

        self._kinds, self._utils = kv_events, kv_cache_utils
        self.rule, self._lookahead = rule, lookahead_tokens(config)
        kinds = getattr(manager, "kv_cache_event_metadata", None)
        self._fields = {"group_idx": rule.group}
        if kinds:
            self._fields["kv_cache_spec_kind"] = kinds[rule.group][0]

    def content(self, request: Request, index: int) -> Content:
        begin = index * self.rule.block_tokens
        end = begin + self.rule.block_tokens + self._lookahead
        extra_keys, _ = self._utils.generate_block_hash_extra_keys(request.theirs, begin, end, 0)
        tokens = array("I", request.all_token_ids[begin:end])
        return Content(tokens, request.theirs.lora_request, extra_keys)

    def removed(self, hashes: Sequence[bytes], medium: str) -> Any:
        theirs = list(map(self._utils.maybe_convert_block_hash, hashes))
        return self._kinds.BlockRemoved(
            block_hashes=theirs, medium=medium, group_idx=self.rule.group
        )

    def stored(
        self,
        hashes: Sequence[bytes],
        parent: bytes | None,
        contents: Sequence[Content],
        medium: str,
    ) -> Any:
        size, lora = self.rule.block_tokens, contents[0].lora
        convert = self._utils.maybe_convert_block_hash
        untagged = getattr(self._utils, "to_event_extra_keys", list)  # of releases that tag them
        event = self._kinds.BlockStored(
            block_hashes=list(map(convert, hashes)),
            parent_block_hash=parent and convert(parent),
            token_ids=list(itertools.chain.from_iterable(each.tokens[:size] for each in contents)),
            block_size=size,
            lora_id=lora and lora.adapter_id,
            medium=medium,
            lora_name=lora and lora.name,
            extra_keys=untagged([each.extra_keys for each in contents]),
            **self._fields,
        )
        if self._lookahead and hasattr(event, "lookahead_token_ids"):
            event.lookahead_token_ids = [each.tokens[size:].tolist() for each in contents]
        return event
