"""Warnings that a failing node would otherwise cause for each request."""

import logging
import time

_WARNING_PERIOD = 60.0  # seconds


class Warnings:
    """Logs at most one line a minute."""

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._next = 0.0

    def log(self, text: str) -> None:
        now = time.monotonic()
        if now >= self._next:
            self._next = now + _WARNING_PERIOD
            self._logger.warning("Terrace: %s", text)

    def warn(self, error: str) -> None:
        """Says why keys are misses."""
        self.log(f"{error}: the engine goes on without these keys")
