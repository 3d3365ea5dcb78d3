"""An engine that cannot jump, and believes that it computes as fast as its link delivers."""

import time

from deadlines import operations
from matrix.faults import wrap
from vllm_checks import before_next_load, worker_side
from vllm_reuse import random_tokens

from families.engines import ROUNDING, SLOW_BYTES_PER_SECOND, check

STORED = 768
OPTIONS = {"side_pass": True, "always_load": False, "layer_inputs": False, "run_tokens": 128}


class EvenLink:
    """`engine` has OPTIONS and a slow_node(). Its first answer is computed, so it is the oracle."""

    def __init__(self, engine, node, slack=ROUNDING):
        self.engine, self._node, self._slack = engine, node, slack
        engine.side._report_prefill = lambda *_: None  # vLLM's own passes are not slowed
        self.prompt = random_tokens("beside", STORED + 9)
        self._right = engine.alone(self.prompt)
        assert self._right.cached == 0
        self.seconds = 1
        self.seconds = self.ask(slowness=1000)["bytes_loaded"] / SLOW_BYTES_PER_SECOND

    def slow_down_passes(self):
        side = worker_side()._extra_passes._parts.side
        run = side.run

        def slow_run(tokens, table, rows, *more):
            time.sleep(len(rows) / STORED * self.seconds)
            run(tokens, table, rows, *more)

        side.run = slow_run

    def ask(self, slowness=1):
        """Checks the answer, and returns what the counters have gained."""
        for _ in range(60):  # each report moves the estimate by a limited factor
            self.engine.side._client.report_compute(STORED, self.seconds * slowness)
        said, gained = self.engine.gained(self.engine.alone, self.prompt)
        check(said, self._right, self._slack)
        return gained

    def check_bounded_wait(self):
        """Without side passes. The node answers lookups, and stalls in the load."""
        late_nodes, began = self.engine.side._planner._offers._late_nodes, time.monotonic()
        avoids = late_nodes.avoids
        # On a slow CPU, vLLM's prefill would outlast the node's pause and the other deadlines.
        late_nodes.avoids = lambda node, _: avoids(node, began)
        wrap(late_nodes, "late", lambda *_: self._node.thaw())
        before_next_load(self.engine, self._node.freeze)
        self.engine.before_forget = self._node.thaw
        with operations() as started:
            gained = self.ask(slowness=2)
        assert gained["loads_late"] == 1, gained
        deadlines = [one.deadline for one in started if one.call == "load_named"]
        assert 0 < sum(deadlines) < 2 * self.seconds + 2, f"{deadlines}; load_deadline is 10 s"
        gained = self.ask(slowness=1000)
        assert (gained["blocks_loaded"], gained["tokens_not_worth_loading"]) == (0, STORED), gained
