"""Tells others what an ended request has left on the nodes. It runs on the scheduler's thread."""

from __future__ import annotations

from typing import Any

from terrace.engines.vllm.connector.scheduler.engine_identity import EngineIdentity
from terrace.engines.vllm.connector.scheduler.handover import Handover
from terrace.engines.vllm.connector.scheduler.kv_events import KvEventPublisher
from terrace.engines.vllm.connector.scheduler.lookup_service import LookupService
from terrace.engines.vllm.connector.scheduler.request_state import RequestState
from terrace.engines.vllm.internals import scheduler as vllm


class RequestEnds:
    def __init__(
        self,
        engine: vllm.Scheduler,
        service: LookupService,
        identity: EngineIdentity,
        handover: Handover,
        events: KvEventPublisher | None,
    ) -> None:
        self._engine, self._service, self._identity = engine, service, identity
        self._handover, self._events = handover, events

    def replace_checkpoints(self, state: RequestState) -> None:
        """The one at the end of the prompt stays, because the next turn may drop the answer."""
        lookup = state.lookups.first
        tokens, _ = self._engine.resume.of_prompt(state.request.num_prompt_tokens)
        if self._engine.keeps_prefix or state.saves.planned + state.hashes.unit <= tokens:
            return
        if lookup and lookup.answer and (lookup.answer.attended_tokens or lookup.answer.hit_tokens):
            self._service.replace_checkpoints(lookup.question, lookup.answer, tokens)

    def report(self, state: RequestState) -> dict[str, Any]:
        """To the nodes and the routers. Returns the kv_transfer_params for a decode engine."""
        request, salt = state.request, state.salt(self._identity.weights_digest)
        if salt is None or state.reuses_documents:
            return {}
        answer = state.lookups.current and state.lookups.current.answer
        found = min(answer.hit_tokens, state.hashes.tokens()) if answer else 0
        stored = max(state.saves.planned, found)
        if stored and request.num_output_tokens:
            self._service.report_output(state.hashes, stored, salt, request.num_output_tokens)
        response = self._handover.response(
            request, max(stored, state.saves.partial_end), self._identity.name,
            state.hashes.content.digests,
        )  # fmt: skip
        if self._events is not None and self._identity.current:
            self._events.add(state, salt, self._service.groups)
        return response
