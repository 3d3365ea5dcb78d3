"""An engine whose nodes are infinitely fast: each step lasts until all other threads sleep. So the
numbers of steps do not depend on the load of the machine."""

import collections

from support.waiting import step_until

from model_free.engine import Engine
from model_free.threads import Threads

_HANG_SECONDS = 300


def fix_timers(monkeypatch):
    """A busy machine must not change the numbers of steps."""
    from terrace.engines.vllm.connector.scheduler import planner, request_lookups

    for name in ("_WAIT_SECONDS", "_IDLE_WAIT_SECONDS"):
        monkeypatch.setattr(request_lookups, name, 5)
    monkeypatch.setattr(planner, "_BUSY_SECONDS", 0)


class Stepper(Engine):
    def __init__(self, model, transfer=None, nodes=(), **arguments):
        super().__init__(model, transfer, **arguments)
        self.threads = Threads(nodes)
        self.prefill_tokens = 0
        self.drain()
        self.threads.refresh()

    def __exit__(self, *error):
        self.threads.close()
        super().__exit__(*error)

    def step(self):
        costs = super().step(self.threads.settle)
        scheduled = self.in_flight[-1].output.num_scheduled_tokens.values()
        self.prefill_tokens += sum(count for count in scheduled if count > 1)
        return costs

    def until(self, holds):
        """Returns the costs of each step."""
        steps = []
        step_until(
            holds,
            lambda: steps.append(self.step()),
            "the engine makes progress",
            _HANG_SECONDS,
            details=lambda: self.counters,
        )
        return steps

    def drain(self):
        """Until the engine is idle, and has taken all outputs."""
        while self.until(lambda: not self.scheduler.has_requests()) or self.in_flight:
            while self.in_flight:
                self.end_step()

    def serve(self, request):
        """The costs from its arrival, just before vLLM plans a step, until its saves have ended."""
        before, arrival, computed = self.threads.seconds(), self.steps, self.prefill_tokens
        self.add(request)
        steps = self.until(request.is_finished) + [self.step() for _ in range(4)]
        total = sum(steps, collections.Counter()) + (self.threads.seconds() - before)
        total["late steps"] = self.first_step[request.request_id] - arrival - 1
        total["prefill tokens"] = self.prefill_tokens - computed
        total["longest worker"] = max(each["worker"] for each in steps)
        return total
