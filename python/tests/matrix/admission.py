"""The steps in which vLLM admits the requests of a burst, and in which their loads end."""

import itertools
from typing import Any

from matrix.faults import wrap

ADMITTED = ("RUNNING", "WAITING_FOR_REMOTE_KVS")


class Admissions:
    """Watches a scheduler that has a connector. It numbers the requests as they arrive."""

    def __init__(self, scheduler: Any) -> None:
        self._scheduler = scheduler
        self._step = 0
        self._numbers: dict[str, int] = {}
        self.admitted: dict[int, int] = {}  # the step, by the request's number
        self.loaded: dict[int, int] = {}
        wrap(scheduler, "schedule", self._note_admissions)
        wrap(scheduler.connector, "update_connector_output", self._note_loads)

    def _note_admissions(self, *_: object) -> None:
        self._step += 1
        for name, request in self._scheduler.requests.items():
            number = self._numbers.setdefault(name, len(self._numbers))
            if request.status.name in ADMITTED:
                self.admitted.setdefault(number, self._step)

    def _note_loads(self, _: object, output: Any) -> None:
        for name in output.finished_recving or ():
            self.loaded.setdefault(self._numbers[name], self._step)

    def check(self, first_tokens: list[int], of_oracle: list[int]) -> None:
        """Both lists have the requests' numbers. Stored prompts have the even ones."""
        steps = [self.admitted[number] for number in of_oracle]
        assert steps == sorted(steps), f"the requests were admitted in the steps {steps}"
        for earlier, later in itertools.combinations(of_oracle, 2):
            if first_tokens.index(earlier) < first_tokens.index(later):
                continue
            # A hit starts when its load has ended, and loads from two nodes can end in any order.
            is_hit, passed_by_miss = earlier % 2 == 0, later % 2 == 1
            loaded_later = self.loaded.get(earlier, 0) > self.loaded.get(later, self._step)
            may_be_passed = is_hit and (passed_by_miss or loaded_later)
            assert may_be_passed, (
                f"the first tokens came in the order {first_tokens}, after the loads {self.loaded}"
            )
