"""The semantic cache as the cache of LangChain. docs/semantic/adapters.md is its manual.

set_llm_cache(TerraceCache(terrace.SemanticCache("10.0.0.1:7410")))
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

from langchain_core.caches import BaseCache
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, Generation

from terrace.semantic.adapter import Adapter, Request, to_json
from terrace.semantic.cache import SemanticCache
from terrace.semantic.request import Prompt

_CHAT = '[{"lc": 1, "type": "constructor", "id": ['  # how LangChain's text for messages begins
_ROLES = {"human": "user", "ai": "assistant", "system": "system"}
# Each provider has its own words for the end of an answer.
_REASON_FIELDS = ("finish_reason", "stop_reason", "stopReason", "done_reason", "status")
_FINISHED = ("stop", "end_turn", "stop_sequence", "eos", "eos_token", "complete", "completed")
_NOT_TEXT = ("tool_calls", "invalid_tool_calls", "function_call", "audio", "refusal")


class TerraceCache(BaseCache):  # type: ignore[misc]
    """For chat models and LLMs. A request that the cache cannot use goes to the model. Thread-safe.

    Only calls with an equal `scope` get each other's answers. It is a JSON value, or a function
    that returns one in the caller's context, such as ContextVar.get. `wait`: the seconds that a
    coroutine waits for a lookup or a store."""

    def __init__(
        self,
        cache: SemanticCache,
        *,
        scope: object | Callable[[], object] = None,
        wait: float = 0.5,
    ) -> None:
        self._adapter = Adapter(cache, wait)
        if not callable(scope):
            to_json(scope)
        self._scope = scope

    def lookup(self, prompt: str, llm_string: str) -> list[Generation] | None:
        request = self._adapter.guarded(self._parse, prompt, llm_string)
        return None if request is None else self._adapter.guarded(self._lookup, request)

    async def alookup(self, prompt: str, llm_string: str) -> list[Generation] | None:
        request = self._adapter.guarded(self._parse, prompt, llm_string)
        if request is None:
            return None
        return await self._adapter.lookup_in_thread(self._lookup, request)

    def update(self, prompt: str, llm_string: str, return_val: Sequence[Generation]) -> None:
        if fresh := self._adapter.guarded(self._fresh, prompt, llm_string, return_val):
            self._adapter.guarded(self._store, *fresh)

    async def aupdate(self, prompt: str, llm_string: str, return_val: Sequence[Generation]) -> None:
        if fresh := self._adapter.guarded(self._fresh, prompt, llm_string, return_val):
            await self._adapter.store_in_thread(self._store, *fresh)

    def clear(self, **_: Any) -> None:
        """Forgets all entries of the SemanticCache's name, in all scopes."""
        self._adapter.cache.clear()

    def _parse(self, prompt: str, llm_string: str) -> Request | None:
        """`llm_string` has the model and all its parameters, also tools and stop words."""
        asked: Prompt | None = _messages_of(prompt) if prompt.startswith(_CHAT) else prompt
        scope = to_json(self._scope() if callable(self._scope) else self._scope)
        return Request(asked, llm_string, ["langchain", scope]) if asked else None

    def _lookup(self, request: Request) -> list[Generation] | None:
        found = self._adapter.check(request)
        if not found.hit:
            self._adapter.missed(request)
            return None
        hit = {"terrace": {"similarity": found.similarity}}
        return [_generation_of(each, hit) for each in json.loads(found.data)]

    def _fresh(
        self, prompt: str, llm_string: str, generations: Sequence[Generation]
    ) -> tuple[Request, str | None, object] | None:
        """A copy, because the caller may change the generations while a thread stores them."""
        request = self._parse(prompt, llm_string)
        if request is None:
            return None
        if not generations or not all(map(_is_whole_text, generations)):
            return request, None, None
        data = json.loads(to_json([_fields_of(each) for each in generations]))
        return request, "\n".join(each.text for each in generations), data

    def _store(self, request: Request, text: str | None, data: object) -> None:
        self._adapter.store(request, text, data, seconds=self._adapter.answered(request) or 0.0)


def _messages_of(prompt: str) -> list[dict[str, Any]] | None:
    """In OpenAI's form. None if one is no plain turn of a dialogue."""
    messages = []
    for each in json.loads(prompt):
        fields = each["kwargs"]
        kind = each["id"][-1].removesuffix("Chunk").removesuffix("Message").lower()
        role = fields.get("role") or _ROLES.get(kind) or _ROLES.get(fields.get("type"))
        more = fields.get("additional_kwargs", {})
        if role is None or any(fields.get(name) or more.get(name) for name in _NOT_TEXT):
            return None
        name = {"name": fields["name"]} if fields.get("name") else {}
        messages.append({"role": role, "content": fields["content"], **name})
    return messages


def _is_whole_text(generation: Generation) -> bool:
    about = dict(generation.generation_info or {})
    if isinstance(generation, ChatGeneration):
        message = generation.message
        about |= message.response_metadata
        if any(getattr(message, n, None) or message.additional_kwargs.get(n) for n in _NOT_TEXT):
            return False
        parts = [] if isinstance(message.content, str) else message.content
        kinds = {part.get("type") for part in parts if not isinstance(part, str)}
        if not kinds <= {"text", "reasoning", "thinking"}:
            return False
    reasons = [str(about[name]).lower() for name in _REASON_FIELDS if about.get(name)]
    # Some models never give a reason. Of the others, a stream that broke off has none.
    expected = "finish_reason" in about or about.get("model_provider") in ("openai", "anthropic")
    finished = all(reason in _FINISHED for reason in reasons) and bool(reasons or not expected)
    return finished and bool(generation.text.strip())


def _fields_of(generation: Generation) -> dict[str, Any]:
    """Without ids: LangGraph replaces an earlier message that has the id of a new one."""
    if not isinstance(generation, ChatGeneration):
        return {"text": generation.text, "info": generation.generation_info}
    message = generation.message
    metadata = {k: v for k, v in message.response_metadata.items() if k not in ("id", "headers")}
    fields = {
        "content": message.content,
        "additional_kwargs": message.additional_kwargs,
        "response_metadata": metadata,
        "usage_metadata": getattr(message, "usage_metadata", None),
    }
    info = {k: v for k, v in (generation.generation_info or {}).items() if k != "headers"}
    return {"message": fields, "info": info}


def _generation_of(fields: dict[str, Any], hit: dict[str, Any]) -> Generation:
    info = (fields["info"] or {}) | hit
    if "message" not in fields:
        return Generation(text=fields["text"], generation_info=info)
    message = AIMessage(**fields["message"])
    message.response_metadata |= hit
    return ChatGeneration(message=message, generation_info=info)
