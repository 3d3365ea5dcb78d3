"""The linker and the HiCache backend for SGLang."""

from __future__ import annotations

from typing import Any


def __getattr__(name: str) -> Any:
    """Launch lines give this package as the module of the backend, which imports SGLang."""
    if name != "TerraceHiCache":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from terrace.engines.sglang.hicache import TerraceHiCache

    return TerraceHiCache
