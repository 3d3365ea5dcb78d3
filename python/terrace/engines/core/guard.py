"""An error that an adapter does not expect must not end the engine."""

from __future__ import annotations

import logging
import traceback
from collections.abc import Callable
from types import TracebackType

from terrace.engines.core.warnings import Warnings


class Guard:
    """A context that counts an exception, logs it, and goes on behind the context. Use it only
    around work whose absence is a miss."""

    def __init__(self, log: logging.Logger, counted: Callable[[], None] = lambda: None) -> None:
        """`counted` is for an engine that has metrics."""
        self._warnings, self._counted = Warnings(log), counted
        self.errors = 0

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool:
        if not isinstance(error, Exception):
            return False
        self.errors += 1
        self._counted()
        where = "".join(traceback.format_tb(trace, limit=-3)).rstrip()
        self._warnings.log(f"unexpected error {self.errors} counts as a miss: {error!r}\n{where}")
        return True
