"""Waits with a deadline. A wait that fails says what it waited for."""

import time
from collections.abc import Callable
from typing import TypeVar

DEADLINE_SECONDS = 60
PAUSE_SECONDS = 0.05

_Result = TypeVar("_Result")


def until(
    condition: Callable[[], _Result],
    what: str,
    seconds: float = DEADLINE_SECONDS,
    *,
    pause: float = PAUSE_SECONDS,
    details: Callable[[], object] | None = None,
) -> _Result:
    """Calls `condition` until its result is true, and returns that result.

    It sleeps for `pause` seconds between two calls. The other arguments and the error are those of
    step_until().
    """
    return step_until(condition, lambda: time.sleep(pause), what, seconds, details=details)


def step_until(
    condition: Callable[[], _Result],
    step: Callable[[], object],
    what: str,
    seconds: float = DEADLINE_SECONDS,
    *,
    details: Callable[[], object] | None = None,
) -> _Result:
    """Calls `condition` and `step` in turn until the condition's result is true, and returns it.

    It never sleeps, so it suits an engine that makes progress only in its steps. It interrupts
    neither function, and lets their exceptions pass.

    Raises AssertionError if the condition is false after `seconds`. The message has `what`, which
    states the condition ("the node is up"), and the result of `details`, such as a log.
    """
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() >= deadline:
            message = f"after {seconds} s still not: {what}"
            if details is not None:
                message += f"\n{details()}"
            raise AssertionError(message)
        step()
    return result
