"""The linker under a release of SGLang that no check has run. The oracle is SGLang alone."""

from sglang_engine import Engine, linker, write_model  # before sglang

# isort: split
import functools
import gc
import json
import os
import sys
import types

import pytest
import sglang
import terrace
from deadlines import PATIENT
from matrix.processes import in_own_process
from sglang.srt.managers.io_struct import RpcReqOutput
from sglang.srt.managers.req import Req
from sglang.srt.managers.schedule_batch import ScheduleBatch
from sglang.srt.managers.scheduler import Scheduler
from sglang.srt.mem_cache.unified_cache.unified_cache_linker import UnifiedCacheLinkerWrapper
from sglang.srt.mem_cache.unified_radix_cache import UnifiedRadixCache
from sglang_saves import HeldSaves, MemorySaver
from terrace.engines.sglang.linker.loads import Loads
from vllm_reuse import random_tokens

PROMPT = random_tokens(1, 300)
OTHER = random_tokens(2, 300)
PACKAGE = os.path.dirname(terrace.__file__) + os.sep
# With these options, a tested release gets every replaced method.
OPTIONS = {"tp_size": 2, "enable_memory_saver": True}


def is_terraces_code(value):
    if type(value) is functools.partial:
        return is_terraces_code(value.func)
    if type(value) in (types.MethodType, staticmethod, classmethod):
        return is_terraces_code(value.__func__)
    return type(value) is types.FunctionType and value.__code__.co_filename.startswith(PACKAGE)


def replaced_methods():
    """Searches all modules, classes and objects of SGLang in this process."""
    gc.unfreeze()
    for owner in gc.get_objects():
        kind = owner if issubclass(type(owner), type) else type(owner)
        module = vars(owner).get("__name__") if kind is types.ModuleType else kind.__module__
        if str(module).startswith("sglang."):
            fields = getattr(owner, "__dict__", {})
            yield from (name for name, value in fields.items() if is_terraces_code(value))


def watch_changes(report):
    """An RPC then writes the names that Terrace has replaced or assigned into this file."""
    assigned = set()
    for kind in (Scheduler, ScheduleBatch, Req, UnifiedRadixCache, UnifiedCacheLinkerWrapper):

        def note_and_assign(owner, name, value, assign=kind.__setattr__):
            if sys._getframe(1).f_code.co_filename.startswith(PACKAGE):
                assigned.add(name)
            assign(owner, name, value)

        kind.__setattr__ = note_and_assign

    def write_report(*_):
        with report.open("a") as file:
            print(json.dumps([*assigned, *replaced_methods()]), file=file)
        return RpcReqOutput(success=True, message="")

    Scheduler.handle_rpc_request = write_report


@pytest.fixture(scope="module")
def model_and_answer(tmp_path_factory):
    folder = in_own_process(write_model, tmp_path_factory.mktemp("model"), "dense")
    return folder, in_own_process(lambda: Engine(folder, tp_size=2).ask(PROMPT))


def changed_names(model_and_answer, own_node, tmp_path, **options):
    """Runs a miss, a release of memory during a save, a hit, and a failed load."""
    folder, right = model_and_answer
    report = tmp_path / "changes"

    def serve(node):
        sglang.__version__ = "1.1.0"
        watch_changes(report)
        memory = MemorySaver()
        held = HeldSaves(node)
        verdicts = iter([True, False])
        failed_of = Loads._failed_of
        Loads._failed_of = lambda loads, transfer: (
            failed_of(loads, transfer) or ([] if next(verdicts) else transfer.loads)
        )
        engine = Engine(folder, **OPTIONS, **linker(node.endpoint, **PATIENT, **options))
        engine.ask(PROMPT, tokens=50)
        with held.until("ReleaseMemoryOccupationReqInput"):
            engine.ask(OTHER, flush=False)
            engine.sglang.release_memory_occupation()
        engine.sglang.resume_memory_occupation()
        assert memory.releases.value
        assert not memory.bad_reads.value
        answers = [engine.ask(PROMPT), engine.ask(PROMPT)]
        engine.sglang.collective_rpc("report")
        return answers

    answers = in_own_process(serve, serves=own_node)
    assert all(each.equals(right) for each in answers)
    assert [each.cached for each in answers] == [len(PROMPT) - 1, 0]
    return {name for line in report.read_text().splitlines() for name in json.loads(line)}


def test_the_linker_hits_and_changes_nothing_of_sglang(model_and_answer, own_node, tmp_path, capfd):
    changes = changed_names(model_and_answer, own_node, tmp_path)
    log = capfd.readouterr().err
    assert changes == set()
    assert "SGLang 1.1.0 is not a tested release" in log
    assert "set allow_untested_release to true" in log


@pytest.mark.parametrize(
    ("layerwise", "replaced"),
    [
        (False, {"check_hicache_events", "check_prefetch_progress", "pause"}),
        (True, {"mark_failed_linker_loads", "pause", "_cache_breakdown_computed"}),
    ],
)
def test_the_option_restores_the_replaced_methods(  # noqa: PLR0917
    model_and_answer, own_node, tmp_path, capfd, layerwise, replaced
):
    options = {"allow_untested_release": True, "layerwise": layerwise, "always_load": True}
    changes = changed_names(model_and_answer, own_node, tmp_path, **options)
    log = capfd.readouterr().err
    assert changes >= replaced
    assert "Because allow_untested_release is true" in log
