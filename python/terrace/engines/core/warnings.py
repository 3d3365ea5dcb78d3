"""Warnings that a failing node would otherwise cause for each request."""

import logging
import time

_WARNING_PERIOD = 60.0  # seconds
# A node's advice is for clients that choose their namespaces. An engine's user does not.
_CURES = {
    "open one of them again (one per model, not one per run), or raise it": "raise that option "
    "on all nodes or use another tenant, and restart the engine",
    "open one that is there": "use other nodes, and restart the engine",
}


def with_cure(message: str) -> str:
    """A node's message, with advice that the user of an engine can follow."""
    for theirs, ours in _CURES.items():
        message = message.replace(theirs, ours)
    return message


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
        self.log(f"{with_cure(error)}: the engine goes on without these keys")
