"""Completes the prefix that SGLang passes with a lookup, which lacks the last matched edge.

The nodes place and evict by prompt. Without that edge they would see no use of a system prompt.
"""

from __future__ import annotations

import threading

_PAGES_MIN = 1 << 16


class PageChain:
    """The page before each recent page. Thread-safe."""

    def __init__(self, pages_min: int) -> None:
        """It remembers at least the last `pages_min` pages, and about twice as many at most."""
        self._pages_min = max(pages_min, _PAGES_MIN)
        self._lock = threading.Lock()
        self._newer: dict[str, str] = {}
        self._older: dict[str, str] = {}

    def add(self, pages: list[str]) -> None:
        """`pages` follow each other in a prompt."""
        with self._lock:
            if len(self._newer) > self._pages_min:
                self._older = self._newer
                self._newer = {}
            self._newer.update(zip(pages[1:], pages, strict=False))

    def between(self, before: list[str], last: str | None) -> list[str]:
        """The pages behind `before`, up to and including `last`. Forgotten ones are missing."""
        known = before[-1] if before else None
        pages = []
        with self._lock:
            while last and last != known:
                pages.append(last)
                last = self._newer.get(last) or self._older.get(last)
        return pages[::-1]
