"""An engine over a simulated link that is as slow as its prefill. Times count its steps."""

from unittest import mock

from simulated_link import Link, Timeline
from vllm_reuse import random_tokens

from families.engines import ROUNDING, check

STORED, STEP, SPEED_UP = 2048, 256, 1.6
OPTIONS = {"always_load": None}
ARGUMENTS = {"max_num_batched_tokens": STEP}
_STEP_SECONDS = 0.25  # of a full step. A shorter one costs its share, and at least 1/16


class EvenLink:
    """`engine` has OPTIONS and ARGUMENTS. vLLM computes the first answer, so that is the oracle."""

    def __init__(self, engine, node, slack=ROUNDING, prompt=None, stored=STORED):
        self.engine, self._node, self._slack = engine, node, slack
        self.prompt, side = prompt or random_tokens("jump", stored + 9), engine.side
        side._report_prefill = lambda *_: None
        engine.alone([5, 6], 1)
        link = Link(engine.scheduler.connector, None)
        self._time = Timeline(
            engine.scheduler, link, lambda n: max(n / STEP, 1 / 16) * _STEP_SECONDS
        )
        self.right, _, self.prefill = self._timed()
        assert self.right.cached == 0
        side._client.report_compute(stored, self.prefill)
        token_bytes = checkpoint_bytes = 0
        for group in side._service.groups:
            size = group.worker_shards * group.shard_bytes
            token_bytes += 0 if group.rule.trailing else size / group.rule.block_tokens
            checkpoint_bytes += group.rule.trailing * size
        rate = (stored * token_bytes + checkpoint_bytes) / self.prefill
        link.seconds_of = lambda tokens, whole: (
            (tokens * token_bytes + whole * checkpoint_bytes) / rate
        )
        link.tell_rate([node], rate)

    def _timed(self):
        began = self._time.now
        self._time.first_tokens.clear()
        said, gained = self.engine.gained(self.engine.alone, self.prompt)
        return said, gained, max(self._time.first_tokens.values()) - began

    def ask(self):
        """Checks the answer. Returns it, what the counters have gained, and its time."""
        said, gained, seconds = self._timed()
        check(said, self.right, self._slack)
        return said, gained, seconds

    def check_jump(self):
        engine = self.engine
        with mock.patch.dict(vars(engine.side._options), always_load=True):
            loaded, _, loading = self.ask()
        hits = engine.metric("external_prefix_cache_hits")
        said, gained, seconds = self.ask()
        steps = [round(each / _STEP_SECONDS, 2) for each in (self.prefill, loading, seconds)]
        print(seen := f"steps to compute, to load and to jump: {steps}")
        assert min(self.prefill, loading) >= SPEED_UP * seconds, seen
        assert (gained["loads_with_jump"], gained["loads_plain"]) == (1, 0), gained
        assert said.cached + gained["tokens_computed_beside_loads"] == loaded.cached
        assert said.cached == engine.metric("external_prefix_cache_hits") - hits
        assert engine.metric("num_preemptions") == engine.metric("prefix_cache_hits") == 0

    def check_stall(self):
        """The node answers the lookup, and freezes before the first piece is sent."""
        jumps = self.engine.side._jumps
        send = jumps.send

        def freezing(metadata, step):
            send(metadata, step)
            if metadata.loads:
                self._node.freeze()

        self.engine.before_forget = self._node.thaw
        with mock.patch.object(jumps, "send", freezing):
            said, gained, seconds = self.ask()
        assert (said.cached, gained["loads_with_jump"], gained["loads_late"]) == (0, 1, 1), gained
        assert seconds <= 1.1 * self.prefill, (seconds, self.prefill)
