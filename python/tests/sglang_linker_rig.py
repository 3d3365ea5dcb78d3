"""SGLang's real scheduler without a model, over the linker. Each forward pass checks the KV of the
prefix that it finds."""

from sglang_engine import linker  # before sglang

# isort: split
import random
from unittest import mock

from matrix.processes import in_own_process
from sglang_scheduler import VOCABULARY, Scheduler
from support.waiting import step_until
from terrace.engines.sglang.linker.loads import Loads
from terrace.engines.sglang.linker.metrics import counters

PATIENT = {"find_deadline": 30, "load_deadline": 30, "store_deadline": 30, "always_load": True}
DEVICE_TOKENS = 16384


def tokens(seed, count):
    return random.Random(seed).choices(VOCABULARY, k=count)


class Engine(Scheduler):
    def __init__(self, endpoint, kind="dense", ours=(), **theirs):
        options = {"max_total_tokens": DEVICE_TOKENS, "chunked_prefill_size": 2048} | theirs
        self.begun = []  # the answers' names, in the order of their first steps
        super().__init__(kind, **options, **linker(endpoint, **PATIENT | dict(ours)))
        self.counted = counters().totals

    def on_forward(self, chunks):
        self.begun += [name for name in chunks if name not in self.begun]

    def until(self, holds):
        step_until(holds, self.step, "the engine gets there", 120)

    def steps(self, count):
        for _ in range(count):
            self.step()

    def drain(self):
        self.until(lambda: not self.open and self.sglang.is_fully_idle())
        self.until(lambda: not self.cache.linker.pending_publications)
        self.step()  # an idle SGLang checks that no memory is lost
        assert not self.counted["unexpected_errors"]

    def store(self, *prompts):
        """Afterwards only the node has them."""
        for prompt in prompts:
            self.add([*prompt, 5], 1)
            self.drain()
        self.flush()
        self.counted.clear()
        self.begun.clear()

    def add_loading(self, prompt, **more):
        """Its load does not end before the returned patch is stopped."""
        held = mock.patch.object(Loads, "have_ended", lambda loads: loads._is_cancelled)
        held.start()
        answer = self.add([*prompt, 6], 2, **more)
        self.until(lambda: self.cache.linker.prefetches)
        return answer, held


def in_engine(test):
    """Runs the test in a process of its own, with the node as its argument."""

    def run(own_node):
        in_own_process(test, serves=own_node)

    run.__doc__ = test.__doc__
    return run
