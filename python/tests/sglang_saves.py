"""Holds the linker's saves pending inside a real SGLang. Create these objects before the engine,
so that its scheduler inherits them."""

from sglang_engine import Engine  # noqa: F401 (before sglang)

# isort: split
import contextlib
import types

from matrix.processes import FORK
from sglang.srt.managers.scheduler import Scheduler
from sglang.srt.utils import torch_memory_saver_adapter
from terrace.engines.sglang import linker as sglang_linker
from terrace.engines.sglang.linker.saves import Saves


class HeldSaves:
    """Freezes a node when a save begins. With `thaws`, the node goes on as soon as the linker
    blocks for its saves."""

    def __init__(self, node, thaws=True):
        self._node = node
        self._armed = FORK.Value("b")
        self._met = FORK.Array("c", 4096)
        saves = []
        add = Saves.add
        finish = Saves.finish
        dispatch = Scheduler._process_input_request

        def freeze_and_add(*given):
            with self._armed.get_lock():
                if self._armed.value:
                    self._armed.value = False
                    node.freeze()
            saves.append(add(*given))
            return saves[-1]

        def thaw_and_finish(its):
            with self._armed.get_lock():
                node.thaw()
            finish(its)

        def note_and_dispatch(scheduler, message):
            if any(save and save.needs_pages for save in saves):
                with self._met.get_lock():
                    self._met.value += f"{type(message).__name__} ".encode()
            return dispatch(scheduler, message)

        Saves.add = freeze_and_add
        Scheduler._process_input_request = note_and_dispatch
        if thaws:
            Saves.finish = thaw_and_finish

    @contextlib.contextmanager
    def until(self, message):
        """Asserts that the scheduler has received this type of message during a pending save."""
        self._met.value = b""
        self._armed.value = True
        yield
        self._node.thaw()
        assert message in self._met.value.decode().split(), f"no save was pending at {message}"


class MemorySaver:
    """Replaces the package torch_memory_saver, which needs a GPU. A released KV cache loses its
    contents, and a save that reads it is counted."""

    enabled = True

    def __init__(self):
        self.releases = FORK.Value("i")
        self.bad_reads = FORK.Value("i")
        self._is_released = False
        self._tensors = []
        self._saves = []
        describe = sglang_linker.groups_of
        start = Saves._start

        def note_tensors(*given):
            groups = describe(*given)
            self._tensors += [tensor for group in groups for tensor in group.tensors]
            return groups

        def note_save(saves, save, *more):
            self.bad_reads.value += self._is_released
            self._saves.append(save)
            start(saves, save, *more)

        sglang_linker.groups_of = note_tensors
        Saves._start = note_save
        package = types.SimpleNamespace(configure_subprocess=contextlib.nullcontext)
        torch_memory_saver_adapter.torch_memory_saver = package
        torch_memory_saver_adapter.import_error = None
        torch_memory_saver_adapter._memory_saver = self

    def region(self, **_):
        return contextlib.nullcontext()

    disable = region

    def pause(self, tag):
        if tag == "kv_cache":
            self._is_released = True
            self.releases.value += 1
            self.bad_reads.value += sum(save.reads_pages for save in self._saves)
            for tensor in self._tensors:
                tensor[1:] = 1

    def resume(self, tag):
        if tag == "kv_cache":
            self._is_released = False
