"""How long prompts take, from the steps of an engine."""

import importlib.util
import pathlib
import sys

# Its package imports vLLM, which this test does not need.
CONNECTOR = pathlib.Path(__file__).parents[3] / "terrace/engines/vllm_connector"
PATH = CONNECTOR / "scheduler/prefill_timer.py"
spec = importlib.util.spec_from_file_location("prefill_timer", PATH)
module = importlib.util.module_from_spec(spec)
sys.modules[spec.name] = module  # dataclasses look for it there
spec.loader.exec_module(module)


def test_one_prompt_in_several_steps():
    timer = module.PrefillTimer()
    timer.schedule("a", 0, 2000, 5000, now=10)
    timer.schedule("a", 2000, 2000, 5000, now=11)
    timer.schedule("a", 4000, 1000, 5000, now=12)
    assert timer.answered("a", now=12.5) == (5000, 2.5)
    assert timer.answered("a", now=13) is None


def test_prompts_that_run_together_share_the_time():
    timer = module.PrefillTimer()
    timer.schedule("a", 0, 1000, 1000, now=0)
    timer.schedule("b", 0, 3000, 3000, now=0)
    assert timer.answered("a", now=4) == (1000, 1)
    assert timer.answered("b", now=4) == (3000, 3)


def test_a_jump_and_a_short_hit_count_with_the_tokens_that_they_compute():
    timer = module.PrefillTimer()
    timer.schedule("jump", 0, 1000, 5010, now=0)
    timer.schedule("jump", 5000, 10, 5010, now=1)
    assert timer.answered("jump", now=2) == (1010, 2)
    timer.schedule("behind a system prompt", 100, 900, 1000, now=2)
    assert timer.answered("behind a system prompt", now=3) == (900, 1)


def test_a_long_hit_and_a_prompt_of_a_few_tokens_do_not_count():
    timer = module.PrefillTimer()
    timer.schedule("hello", 0, 5, 5, now=0)
    assert timer.answered("hello", now=0.01) is None
    timer.schedule("loaded", 512, 488, 1000, now=0)
    assert timer.answered("loaded", now=1) is None
    timer.schedule("preempted", 0, 1000, 1000, now=1)
    timer.schedule("preempted", 0, 1000, 1000, now=5)
    assert timer.answered("preempted", now=7) == (1000, 2)
    timer.schedule("cancelled", 0, 1000, 1000, now=7)
    timer.drop("cancelled")
    assert timer.answered("cancelled", now=8) is None
