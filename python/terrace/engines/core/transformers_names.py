"""The releases of transformers, and the name under which their models take a cache."""

from __future__ import annotations

import inspect
from typing import Any

TESTED_RELEASES = ((5, 19), (5, 27))  # the oldest and the newest
CACHE_NAMES = ("cache", "past_key_values")  # the newer first


def releases() -> str:
    """For the message of an error that may be due to transformers, and not to the model."""
    import transformers

    tested = " and ".join(f"{major}.{minor}" for major, minor in TESTED_RELEASES)
    return f"this is transformers {transformers.__version__}; Terrace is tested with {tested}"


def cache_name(model: Any) -> str:
    """Of the parameter of forward(), and of the field of its result. Raises ValueError, because a
    model ignores a keyword that it does not know."""
    for module in model.modules():  # a wrapper, such as PEFT's, passes on all keywords
        parameters = inspect.signature(type(module).forward).parameters
        for name in CACHE_NAMES:
            if name in parameters:
                return name
    raise ValueError(f"{type(model).__name__}.forward() takes no {' or '.join(CACHE_NAMES)}")


def call_with_cache(model: Any, cache: Any, *arguments: Any, **options: Any) -> Any:
    """One forward pass. Raises as cache_name() does."""
    return model(*arguments, **options, **{cache_name(model): cache})
