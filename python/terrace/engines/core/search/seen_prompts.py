"""Recognizes a prompt that continues an earlier one."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence

_PROMPTS_KEPT = 8192
_STEP_TOKENS = 256  # a search looks at one page in so many tokens


class SeenPrompts:
    """A prompt is the names of its pages. A name stands for all pages up to its own."""

    def __init__(self, page_tokens: int) -> None:
        self._step = max(1, _STEP_TOKENS // page_tokens)
        # By the name at the end of a prompt's last whole step: its pages, and its last name.
        self._prompts: OrderedDict[bytes, tuple[int, bytes]] = OrderedDict()

    def add(self, names: Sequence[bytes]) -> None:
        """Ignores a very short prompt, and forgets the oldest one."""
        pages = len(names) - len(names) % self._step
        if pages == 0:
            return
        self._prompts[names[pages - 1]] = len(names), names[-1]
        self._prompts.move_to_end(names[pages - 1])
        if len(self._prompts) > _PROMPTS_KEPT:
            self._prompts.popitem(last=False)

    def has_beginning_of(self, names: Sequence[bytes]) -> bool:
        for last in reversed(range(self._step - 1, len(names), self._step)):
            pages, last_name = self._prompts.get(names[last], (0, b""))
            if 0 < pages <= len(names) and names[pages - 1] == last_name:
                return True
        return False
