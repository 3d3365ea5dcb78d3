"""What a request to vLLM says about the worth of its KV."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from typing import Any

import terrace
from terrace.engines.vllm_internals.scheduler import Request
from terrace.engines.warnings import Warnings
from terrace.retention import SESSION_BYTES_MAX, is_tag


@dataclass(frozen=True)
class Hints:
    retention: terrace.Retention | None = None
    saves: bool = True


_NO_HINTS = Hints()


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
    """Reads `"kv_transfer_params": {"terrace": {...}}`. Wrong values are logged and ignored,
    because they must not fail the request."""
    given = params.get("terrace") if isinstance(params, Mapping) else None
    try:
        if given is not None:
            return _read(given, defaults)
    except ValueError as error:
        warnings.log(f'"terrace" in kv_transfer_params is ignored: {error}')
    return _read({}, defaults) if defaults else None


def _read(given: object, defaults: dict[str, Any]) -> terrace.Retention:
    names = [each.name for each in fields(terrace.Retention) if each.name != "cache_salt"]
    if not isinstance(given, Mapping) or not given.keys() <= set(names):
        raise ValueError(f"{given!r:.200} is not an object with some of {', '.join(names)}")
    values = defaults | {name: value for name, value in given.items() if value is not None}
    session = str(values.get("session", ""))
    if not is_tag(session, SESSION_BYTES_MAX):  # such as a UUID; only equality matters
        session = hashlib.sha256(session.encode(errors="replace")).hexdigest()[:SESSION_BYTES_MAX]
    values["session"] = session
    return terrace.Retention(**values)
