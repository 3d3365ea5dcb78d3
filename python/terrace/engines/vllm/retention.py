"""What a request to vLLM says about the worth of its KV."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from typing import Any

import terrace
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.internals.scheduler import Request
from terrace.retention import SESSION_BYTES_MAX, is_tag


@dataclass(frozen=True)
class Hints:
    retention: terrace.Retention | None = None
    saves: bool = True


_NO_HINTS = Hints()
_FIELDS = [each.name for each in fields(terrace.Retention) if each.name != "cache_salt"]


def hints_of(params: object, request: Request | None, warnings: Warnings) -> Hints:
    """Reads vLLM's session_id, kv_hints and cache_salt. The fields of retention_of() come before
    the first two."""
    hints = _hints_without_salt(params, request, warnings)
    salt = request.cache_salt if request is not None else None
    if not salt:
        return hints
    return Hints(replace(hints.retention or terrace.Retention(), cache_salt=salt), hints.saves)


def _hints_without_salt(params: object, request: Request | None, warnings: Warnings) -> Hints:
    if request is None or not request.has_hints:
        return _NO_HINTS if params is None else Hints(retention_of(params, warnings))
    retained, saves = set(), True
    for action, payload in request.hints():
        lease = str(payload.get("lease_id") or request.session_id)
        if action == "cpu.retain":
            retained.add(lease)
        elif action == "cpu.release":
            retained.discard(lease)
        elif action == "cpu.invalidate" and payload.get("scope") == "request":
            saves = False
        else:
            warnings.log(
                f"the action {action!r:.80} of kv_hints is ignored; Terrace follows cpu.retain, "
                'cpu.release, and cpu.invalidate with the scope "request"'
            )
    defaults = {"session": request.session_id, "priority": "high" if retained else ""}
    return Hints(retention_of(params, warnings, **{k: v for k, v in defaults.items() if v}), saves)


def token_limit_of(params: object, name: str, warnings: Warnings) -> int | None:
    """Reads vLLM's max_load_tokens or max_offload_tokens from kv_transfer_params. None: there is
    no limit. A wrong value is logged and ignored, as by vLLM's own offloading."""
    given = params.get(name) if isinstance(params, Mapping) else None
    if given is None or (type(given) is int and given >= 0):
        return given
    warnings.log(
        f'"{name}" in kv_transfer_params is ignored: {given!r:.80} is not a whole number from 0'
    )
    return None


def retention_of(params: object, warnings: Warnings, **defaults: str) -> terrace.Retention | None:
    """Reads `"kv_transfer_params": {"terrace": {...}}`. A wrong field is logged and ignored,
    because it must not fail the request. The other fields hold, or a purge would miss its KV."""
    given = params.get("terrace") if isinstance(params, Mapping) else None
    if given is not None and not isinstance(given, Mapping):
        warnings.log(
            f'"terrace" in kv_transfer_params is ignored: {given!r:.200} is not an object with '
            f"some of {', '.join(_FIELDS)}"
        )
        given = None
    retention = None
    for name, value in (*defaults.items(), *(given or {}).items()):
        try:
            retention = _with_field(retention or terrace.Retention(), name, value)
        except ValueError as error:
            warnings.log(f'a field of "terrace" in kv_transfer_params is ignored: {error}')
    return retention


def _with_field(retention: terrace.Retention, name: str, value: Any) -> terrace.Retention:
    """Raises ValueError."""
    if name not in _FIELDS:
        raise ValueError(f"{name!r:.80} is none of {', '.join(_FIELDS)}")
    if value is None:
        return retention
    if name == "session":
        return replace(retention, session=_session_tag(str(value)))
    return replace(retention, **{name: value})


def _session_tag(session: str) -> str:
    if is_tag(session, SESSION_BYTES_MAX):
        return session
    # Such as a UUID. Only equality matters.
    return hashlib.sha256(session.encode(errors="replace")).hexdigest()[:SESSION_BYTES_MAX]
