"""The timer beside a simulated engine whose true speed the tests know."""

import random

import pytest
from terrace.engines.core.prefill_timer import PrefillTimer

STEP_TOKENS = 8192
STEP_SECONDS = 0.006
DECODE = range(0)
EMPTY = range(1, 1)  # the model does not run


def true_seconds(chunk):
    return len(chunk) * (2.5e-5 + 8e-10 * (chunk.start + chunk.stop) / 2)


def steps_of(cached, tokens, answer=4):
    firsts = range(cached, tokens, STEP_TOKENS)
    return [range(first, min(first + STEP_TOKENS, tokens)) for first in firsts] + [DECODE] * answer


class Engine:
    """It plans one step ahead. If it `blocks`, it runs each step as soon as it has planned it."""

    def __init__(self, blocks=False, step_seconds=STEP_SECONDS):
        self.timer = PrefillTimer(2)
        self.speed = None
        self.step_seconds = step_seconds
        self._blocks = blocks
        self._now = 0

    def run(self, steps, slowness=1, is_timed=True):
        self._now += 60
        ends = []
        for chunk in steps:
            runs = chunk is not EMPTY
            self.timer.begin_step([chunk], self._now, is_timed=is_timed and runs)
            seconds = runs * self.step_seconds + slowness * true_seconds(chunk)
            ends.append(max([self._now, *ends]) + seconds)
            self._now = ends[-1] if self._blocks else self._now + 1e-6
            if len(ends) == 2:
                self._end_step(ends.pop(0))
        self._end_step(ends.pop())

    def _end_step(self, end):
        self._now = max(self._now, end) + 1e-6
        self.speed = self.timer.end_step(self._now) or self.speed

    def error(self, tokens):
        return abs(self.speed.seconds(tokens) / true_seconds(range(tokens)) - 1)


@pytest.mark.parametrize("step_seconds", [STEP_SECONDS, 0.06])
@pytest.mark.parametrize("seed", range(5))
def test_ten_requests_behind_cached_histories_show_the_time_of_whole_prompts(seed, step_seconds):
    draw = random.Random(seed)
    engine = Engine(step_seconds=step_seconds)
    for _ in range(10):
        cached = draw.randrange(8000, 60_000)
        engine.run(steps_of(cached, cached + draw.randrange(500, 10_000)), draw.uniform(0.9, 1.1))
    assert max(engine.error(20_000), engine.error(60_000)) < 0.3


@pytest.mark.parametrize("tokens", [3000, 12_000, 40_000])
@pytest.mark.parametrize("around", [DECODE, EMPTY])
def test_an_engine_that_reports_each_step_after_the_next_one(tokens, around):
    engine = Engine(blocks=True)
    for _ in range(10):
        engine.run([around, around, *steps_of(0, tokens, answer=0), around])
    assert engine.error(tokens) < 0.3


@pytest.mark.parametrize("cached", [0, 100_000])
def test_uniform_traffic_does_not_erase_the_cost_of_attention(cached):
    draw = random.Random(1)
    engine = Engine()
    engine.run(steps_of(0, 100_000))
    for _ in range(40):
        engine.run(steps_of(cached, cached + draw.randrange(300, 2000)), draw.uniform(0.9, 1.1))
    assert max(engine.error(4000), engine.error(100_000)) < 0.3


def test_a_short_prompt_gets_no_share_of_the_long_one_behind_it():
    engine = Engine()
    engine.run([DECODE, range(81), *steps_of(8192, 16_384)])
    assert engine.error(20_000) < 0.3


@pytest.mark.parametrize("slowness", [0.1, 1000])
@pytest.mark.parametrize("before", [0, 5])
def test_one_wrong_sample_is_outvoted(slowness, before):
    engine = Engine()
    for factor in [1] * before + [slowness, 1, 1]:
        engine.run(steps_of(0, 8000), factor)
    assert engine.error(8000) < 0.05


def test_slow_decoding_in_the_past_prevents_no_samples():
    engine = Engine(step_seconds=100)
    engine.run([DECODE] * 10)
    engine.step_seconds = STEP_SECONDS
    for _ in range(10):
        engine.run(steps_of(0, 8000, answer=0))
    assert engine.error(8000) < 0.05


def test_steps_without_an_end_and_ends_without_a_step():
    engine = Engine()
    assert engine.timer.end_step(0) is None
    engine.timer.begin_step([range(100)], 0)
    engine.run(steps_of(0, 8000))
    assert engine.error(8000) < 0.05


def test_few_tokens_and_steps_that_wait_are_no_samples():
    engine = Engine()
    engine.run(steps_of(0, 20))
    engine.run(steps_of(0, 8000), is_timed=False)
    assert engine.speed is None
