"""Tells the linker that SGLang is about to unmap device memory.

With --enable-memory-saver, SGLang unmaps its KV cache first and resets the linker afterwards. A
save that read its pages in between would end the engine.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from terrace.engines.sglang.internals import identity


def is_enabled() -> bool:
    return bool(identity.all_options().get("enable_memory_saver"))


class UnmapHook:
    """Replaces a method of a class, because the scheduler creates the instance after the linker."""

    def __init__(self, before_unmap: Callable[[], None]) -> None:
        from sglang.srt.utils.torch_memory_saver_adapter import TorchMemorySaverAdapter

        self._adapter_class = type(TorchMemorySaverAdapter.create(enable=True))
        self._pause = self._adapter_class.pause

        def pause(*arguments: Any, **named: Any) -> Any:
            before_unmap()
            return self._pause(*arguments, **named)

        self._adapter_class.pause = pause

    def close(self) -> None:
        self._adapter_class.pause = self._pause
