"""Keeps the blocks of saves from vLLM's allocator until every worker's device has read them.

Otherwise vLLM could give a freed block to another request, and zero or overwrite it during the
gather. The store would then hold wrong KV with valid checksums.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container
from dataclasses import dataclass, replace

from terrace.engines.vllm_connector.messages import Save
from terrace.engines.vllm_connector.requests import Known
from terrace.engines.vllm_internals.scheduler import Blocks


@dataclass
class _Held:
    save: Save
    blocks: list[int]
    known: Known
    stored_before: int  # tokens of the request, without this save
    step: int  # unsent: the step whose loads must succeed first; sent: the step that gathers it
    earlier_tokens: int


class HeldSaves:
    def __init__(self, pool: Blocks, step_tokens: int) -> None:
        self._pool, self._step_tokens = pool, step_tokens
        self._parked: dict[str, list[_Held]] = {}  # by request
        self._windows: dict[str, _Held] = {}  # parked too
        self._unsent: deque[_Held] = deque()
        self._sent: deque[_Held] = deque()

    def __bool__(self) -> bool:
        return bool(self._unsent or self._sent)

    def add(self, save: Save, known: Known, after_step: int, earlier_tokens: int = 0) -> None:
        """The save goes to the workers once they have reported the loads of `after_step`, and its
        place is known. Call it before known.stored_tokens counts the save."""
        self._unsent.append(self._hold(save, known, after_step, earlier_tokens))
        if any(blocks.runs for blocks in save.blocks):
            for replaced in self._parked.pop(known.request.request_id, ()):
                self._pool.free(replaced.blocks)

    def park(self, save: Save, known: Known, after_step: int, tokens: int) -> None:
        """As add(), but the save waits for unpark(). The request's next run replaces it."""
        held = self._hold(save, known, after_step, tokens)
        self._parked.setdefault(known.request.request_id, []).append(held)

    def park_windows(self, save: Save, known: Known, after_step: int, tokens: int) -> None:
        """As park(), but the request's next windows replace it."""
        replaced = self._windows.get(request_id := known.request.request_id)
        self._windows[request_id] = self._hold(save, known, after_step, tokens)
        if replaced is not None:
            self._pool.free(replaced.blocks)

    def unpark(self, request_id: str) -> None:
        self._unsent += self._parked.pop(request_id, ())
        if request_id in self._windows:
            self._unsent.append(self._windows.pop(request_id))

    def unpark_preempted(self, scheduled: Container[str]) -> None:
        newest = self._windows | {name: held[-1] for name, held in self._parked.items()}
        for request_id, held in newest.items():
            if request_id not in scheduled and self._pool.has_one_user(held.blocks[-1]):
                self.unpark(request_id)

    def _hold(self, save: Save, known: Known, after_step: int, earlier_tokens: int) -> _Held:
        blocks = [i for group in save.blocks for i in group.ids]
        self._pool.hold(blocks)
        return _Held(save, blocks, known, known.stored_tokens, after_step, earlier_tokens)

    def send(self, step: int, reported_step: int) -> list[Save]:
        """The saves for the step that is being planned."""
        saves, waiting = [], []
        # Many requests may complete a run in the same step. The save ring would not hold them all.
        room = self._step_tokens // 2
        while self._unsent and self._unsent[0].step <= reported_step and room >= 0:
            held = self._unsent.popleft()
            if held.known.waits_for_place():
                waiting.append(held)
                continue
            held.step = step
            room -= held.earlier_tokens
            self._sent.append(held)
            saves.append(replace(held.save, place=held.known.place))
        self._unsent.extendleft(reversed(waiting))
        return saves

    def waits_for_place(self) -> bool:
        return any(held.known.placing is not None for held in self._unsent)

    def drop_unsent(self) -> None:
        """Requests that still run plan these saves again."""
        for request_id in [*self._parked, *self._windows]:
            self.unpark(request_id)
        while self._unsent:
            held = self._unsent.pop()
            held.known.stored_tokens = min(held.known.stored_tokens, held.stored_before)
            self._pool.free(held.blocks)

    def gathered(self, step: int) -> None:
        """All devices have read the saves up to this step."""
        while self._sent and self._sent[0].step <= step:
            self._pool.free(self._sent.popleft().blocks)

    def would_free_blocks(self) -> bool:
        """Whether some block is in use only because of a save."""
        all_held = (*self._unsent, *self._sent)
        return any(self._pool.has_one_user(block) for held in all_held for block in held.blocks)

    def without_holds(self, call: Callable[[], bool]) -> bool:
        """Makes a call that needs all blocks to be free, and that writes to none."""
        self.drop_unsent()
        return self._pool.while_free([held.blocks for held in self._sent], call)
