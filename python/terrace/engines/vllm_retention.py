"""What a request to vLLM says about the worth of its KV."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import fields
from typing import Any

import terrace
from terrace.engines.warnings import Warnings
from terrace.retention import SESSION_BYTES_MAX, is_tag


def retention_of(params: object, warnings: Warnings) -> terrace.Retention | None:
    """Reads `"kv_transfer_params": {"terrace": {...}}`. Wrong values are logged and ignored,
    because they must not fail the request."""
    given = params.get("terrace") if isinstance(params, Mapping) else None
    try:
        return None if given is None else _read(given)
    except ValueError as error:
        warnings.log(f'"terrace" in kv_transfer_params is ignored: {error}')
        return None


def _read(given: object) -> terrace.Retention:
    names = [each.name for each in fields(terrace.Retention)]
    if not isinstance(given, Mapping) or not given.keys() <= set(names):
        raise ValueError(f"{given!r:.200} is not an object with some of {', '.join(names)}")
    values: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
    session = str(values.get("session", ""))
    if not is_tag(session, SESSION_BYTES_MAX):  # such as a UUID; only equality matters
        session = hashlib.sha256(session.encode(errors="replace")).hexdigest()[:SESSION_BYTES_MAX]
    values["session"] = session
    return terrace.Retention(**values)
