"""Reads what a new request of vLLM says about its KV. It runs on the scheduler's thread."""

from __future__ import annotations

import dataclasses
import logging

from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.documents.requests import DocumentRequests
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.scheduler.block_hashes import BlockHashes
from terrace.engines.vllm.connector.scheduler.handover import Handover
from terrace.engines.vllm.connector.scheduler.request_state import RequestOptions, RequestState
from terrace.engines.vllm.hashes import ContentHashes, EngineMedia
from terrace.engines.vllm.internals.scheduler import Request

log = logging.getLogger(f"vllm.{__name__}")


class RequestReader:
    def __init__(
        self,
        options: Options,
        hash_tokens: int,
        media: EngineMedia,
        handover: Handover,
        documents: DocumentRequests,
    ) -> None:
        self._options, self._hash_tokens, self._media = options, hash_tokens, media
        self._handover, self._documents, self._warnings = handover, documents, Warnings(log)

    def read(self, request: Request, *, by_layer: bool) -> RequestState:
        has_handover = self._handover.may_concern(request)
        handed = self._handover.media(request) if has_handover and request.has_media else ()
        gives = has_handover and self._handover.gives(request)
        options = RequestOptions.read(request, self._warnings)
        content = ContentHashes(request, self._media, handed, hands_over=gives)
        limits = options.max_load_tokens, options.max_offload_tokens
        documents = self._documents.read(request, options.retention, limits, saves=options.saves)
        if not options.saves or self._options.access == "load":
            options = dataclasses.replace(options, max_offload_tokens=0)
        hashes = BlockHashes(content, self._hash_tokens, hot=self._options.approximate)
        state = RequestState(request, hashes, options, documents=documents)
        if has_handover:
            state.foreign = self._handover.foreign(request)
            state.remote_prefill = self._handover.remote_prefill(request, by_layer=by_layer)
        state.saves.is_handed_over = gives
        if documents is not None and _needs_exact_blocks(state):
            self._documents.refuse(documents, "it is handed over from prefill to decode")
        saved = options.max_offload_tokens
        if gives and (saved is None or saved >= request.num_prompt_tokens - 1):
            state.saves.partial = self._handover.partial_block(request)
        return state


def _needs_exact_blocks(state: RequestState) -> bool:
    """A decode engine finds only those. A prefill engine still serves requests that name their
    documents."""
    plan = None if state.documents is None else state.documents.plan
    if plan is None or plan.ingest:
        return False
    is_decoded = state.foreign is not None or state.remote_prefill is not None
    return is_decoded or (state.saves.is_handed_over and plan.is_implied)
