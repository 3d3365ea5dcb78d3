"""Measures how long the engine computes prompts, so that loads can be compared with that."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass
class _Prefill:
    tokens: int
    began: float
    before: int  # tokens of all prompts in earlier steps


class PrefillTimer:
    """Follows the requests whose prompts the engine computes from the first token on. Prompts that
    are computed together share the time by their tokens. Times are in seconds."""

    def __init__(self) -> None:
        self._scheduled = 0  # tokens of all prompts so far
        self._step = 0.0  # when the last step began
        self._before_step = 0  # _scheduled then
        self._open: dict[str, _Prefill] = {}

    def schedule(self, request: str, computed: int, tokens: int, prompt: int, now: float) -> None:
        """In the step that begins at `now`, the engine computes `tokens` tokens of a request after
        the first `computed` ones."""
        if now != self._step:
            self._step, self._before_step = now, self._scheduled
        if computed == 0:
            self._open[request] = _Prefill(prompt, now, self._before_step)
        self._scheduled += min(tokens, max(0, prompt - computed))

    def answered(self, request: str, now: float) -> tuple[int, float] | None:
        """The request has its first token. Returns the length of its prompt and the time that this
        took. None: it was not measured, or returned before."""
        prefill = self._open.pop(request, None)
        if prefill is None:
            return None
        share = prefill.tokens / max(prefill.tokens, self._scheduled - prefill.before)
        return prefill.tokens, (now - prefill.began) * share

    def drop(self, request: str) -> None:
        self._open.pop(request, None)
