"""Keeps the answers of engines without a connector in the user's cache, so that a later run need
not start those engines. Terrace's code has no part in such an answer."""

import functools
import hashlib
import importlib.metadata
import inspect
import os
import pathlib
import pickle
import re
import sys
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

Result = TypeVar("Result")
SWITCHES = ("OMP_NUM_THREADS", "TERRACE_TRITON_ATTENTION", "TERRACE_VLLM_COMPILES")
TESTS = pathlib.Path(__file__).parent
CACHE = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache")


def _digest_of(files: Iterable[pathlib.Path]) -> bytes:
    return b"".join(hashlib.sha256(file.read_bytes()).digest() for file in sorted(files))


@functools.cache
def _surroundings() -> bytes:
    """The releases, the rigs of the tests, and the CPU, whose instructions decide the rounding."""
    releases = [f"{each.name} {each.version}" for each in importlib.metadata.distributions()]
    cpu = re.findall(r"^(?:flags|Features).*", pathlib.Path("/proc/cpuinfo").read_text(), re.M)[:1]
    rigs = [file for file in TESTS.rglob("*.py") if not file.name.startswith("test_")]
    return repr((sys.version, sorted(releases), cpu)).encode() + _digest_of(rigs)


def remembered(ask: Callable[..., Result], model: Any, *arguments: Any) -> Result:
    """ask(model, *arguments), or its result of an earlier run. `model` is a folder. The result may
    depend only on the files in it, and on what repr() shows of the arguments."""
    if os.environ.get("TERRACE_VLLM_PYTHON"):  # a build of the user's own, or a GPU
        return ask(model, *arguments)
    files = [file for file in pathlib.Path(model).rglob("*") if file.is_file()]
    settings = (ask.__qualname__, arguments, [os.environ.get(name) for name in SWITCHES])
    digest = hashlib.sha256(_surroundings() + repr(settings).encode())
    digest.update(_digest_of(files) + _digest_of([pathlib.Path(inspect.getfile(ask))]))
    path = CACHE / "terrace/oracles" / digest.hexdigest()
    if path.exists():
        print(f"the answers of {ask.__qualname__} are from {path}")
        return pickle.loads(path.read_bytes())
    result = ask(model, *arguments)
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_suffix(f".{os.getpid()}")
    unfinished.write_bytes(pickle.dumps(result))
    unfinished.replace(path)
    return result
