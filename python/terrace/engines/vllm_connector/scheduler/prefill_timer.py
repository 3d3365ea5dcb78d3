"""Measures how long the engine computes prompts, so that loads can be compared with that."""

from __future__ import annotations

from dataclasses import dataclass

_TOKENS_MIN = 64  # fewer show only the fixed costs of a step


@dataclass
class _Prefill:
    cached: int  # tokens before those that it computes
    began: float
    before: int  # tokens of all prompts in earlier steps
    tokens: int = 0


class PrefillTimer:
    """Measures the prefills that begin near the first token, also the fronts of jumps. Prompts that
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
        if computed == 0 or request not in self._open:
            self._open[request] = _Prefill(computed, now, self._before_step)
        new = min(tokens, max(0, prompt - computed))
        self._open[request].tokens += new
        self._scheduled += new

    def answered(self, request: str, now: float) -> tuple[int, float] | None:
        """The request has its first token. Returns the tokens that it has computed, and their time.
        None: it was not measured, or returned before."""
        prefill = self._open.pop(request, None)
        if prefill is None or prefill.tokens < max(_TOKENS_MIN, 4 * prefill.cached):
            return None
        share = prefill.tokens / max(prefill.tokens, self._scheduled - prefill.before)
        return prefill.tokens, (now - prefill.began) * share

    def drop(self, request: str) -> None:
        self._open.pop(request, None)
