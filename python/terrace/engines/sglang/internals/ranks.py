"""Lets one rank of an engine ask the others for a value, from any thread.

SGLang's storage threads make different calls on each rank, so a collective could hang there. The
questions and answers use queues in the key-value store of torch.distributed instead.
"""

from __future__ import annotations

import atexit
import datetime
import json
import logging
import threading
from collections.abc import Callable
from typing import Any

import torch

log = logging.getLogger("terrace")

ANSWER_SECONDS = 10.0  # a rank may first compute the checksums of its weights
_IDLE_TIMEOUT = datetime.timedelta(days=20)  # the store counts milliseconds in 31 bits
_QUESTIONS = "terrace/questions/{}"
_ANSWERS = "terrace/answers/{}"
_STOP = "null"


def count_ranks() -> int:
    """Of all kinds of parallelism that divide one copy of the model."""
    return torch.distributed.get_world_size() if torch.distributed.is_initialized() else 1


class OtherRanks:
    """One for the process. Its thread answers until the process ends."""

    def __init__(self, answer: Callable[[], Any]) -> None:
        """`answer` returns a value that JSON can hold, and does not raise."""
        self._answer = answer
        self.own_rank: int = torch.distributed.get_rank()
        self._others = [rank for rank in range(count_ranks()) if rank != self.own_rank]
        self._question = 0
        # A wait blocks its whole connection, so each side has its own.
        store = torch.distributed.distributed_c10d._get_default_store()
        self._asking = store.clone()
        self._asking.set_timeout(datetime.timedelta(seconds=ANSWER_SECONDS))
        self._answering = store.clone()
        self._answering.set_timeout(_IDLE_TIMEOUT)
        self._thread = threading.Thread(target=self._serve, name="terrace-ranks", daemon=True)
        self._thread.start()
        atexit.register(self._stop)

    def ask(self) -> list[Any]:
        """The values that the other ranks have after this call begins, in the order of the ranks.
        One thread at a time. RuntimeError: a rank was silent for ANSWER_SECONDS."""
        self._question += 1
        message = json.dumps([self.own_rank, self._question])
        for rank in self._others:
            self._asking.queue_push(_QUESTIONS.format(rank), message)
        values: dict[int, Any] = {}
        while len(values) < len(self._others):
            reply = self._asking.queue_pop(_ANSWERS.format(self.own_rank))
            rank, question, value = json.loads(reply)
            if question == self._question:
                values[rank] = value
        return [values[rank] for rank in self._others]

    def _serve(self) -> None:
        try:
            while all(questions := self._next_questions()):
                value = self._answer()
                for rank, question in questions:
                    reply = json.dumps([self.own_rank, question, value])
                    self._answering.queue_push(_ANSWERS.format(rank), reply)
        except RuntimeError as error:
            log.warning("Terrace: this rank no longer answers the engine's other ranks: %s", error)

    def _next_questions(self) -> list[Any]:
        """All that are waiting, because the ranks tend to ask at the same time."""
        queue = _QUESTIONS.format(self.own_rank)
        try:
            messages = [self._answering.queue_pop(queue)]
        except torch.distributed.DistStoreError:  # the timeout
            messages = []
        waiting = self._answering.queue_len(queue)
        messages += [self._answering.queue_pop(queue) for _ in range(waiting)]
        return list(map(json.loads, messages))

    def _stop(self) -> None:
        """A thread that returns from torch during Python's shutdown aborts the process."""
        if self._thread.is_alive():
            self._asking.queue_push(_QUESTIONS.format(self.own_rank), _STOP)
            self._thread.join(ANSWER_SECONDS)
