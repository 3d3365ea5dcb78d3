"""Finds the objects of an engine that it does not pass to its plug-ins."""

from __future__ import annotations

import inspect
from typing import Any


def find_in_callers(variable: str, *attributes: str) -> Any:
    """The value of the nearest parameter with this name on this thread's stack that has all these
    attributes. None: there is none."""
    frame = inspect.currentframe()
    while frame is not None:
        if variable in frame.f_code.co_varnames[: frame.f_code.co_argcount]:
            value = frame.f_locals.get(variable)
            if all(hasattr(value, name) for name in attributes):
                return value
        frame = frame.f_back
    return None
