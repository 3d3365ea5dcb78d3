"""Finds the objects of an engine that it does not pass to its plug-ins."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Any


def calls_with(*variables: str) -> Iterator[tuple[Any, ...]]:
    """The values of these parameters in each call on this thread's stack that has them all, the
    nearest call first."""
    wanted = set(variables)
    frame = inspect.currentframe()
    while frame is not None:
        code = frame.f_code
        if wanted.issubset(code.co_varnames[: code.co_argcount]):
            yield tuple(map(frame.f_locals.get, variables))
        frame = frame.f_back


def find_in_callers(variable: str, *attributes: str) -> Any:
    """The value of the nearest parameter with this name on this thread's stack that has all these
    attributes. None: there is none."""
    for (value,) in calls_with(variable):
        if all(hasattr(value, name) for name in attributes):
            return value
    return None
