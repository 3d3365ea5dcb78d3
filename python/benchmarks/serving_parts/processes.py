"""Runs each engine in a fork of one process that has imported it."""

from __future__ import annotations

import logging
import os
import pickle
import shutil
import subprocess
import sys
import traceback
import warnings
from collections.abc import Callable
from typing import Any, TypeVar

import bench_report

T = TypeVar("T")


def import_engine() -> None:
    os.environ.update(VLLM_LOGGING_LEVEL="ERROR", VLLM_NO_USAGE_STATS="1", VLLM_HOST_IP="127.0.0.1")
    try:
        from model_free import engine
    except ImportError as error:
        raise bench_report.Unmeasurable(
            f"run it with the Python of `tools/engine-environment vllm`: {error}"
        ) from error
    engine.config_of()  # it imports the rest


def import_sglang() -> None:
    os.environ.update(SGLANG_HOST_IP="127.0.0.1", HF_HUB_OFFLINE="1", TQDM_DISABLE="1")
    for name in ("sglang", "torch.utils.cpp_extension"):
        logging.getLogger(name).setLevel(logging.ERROR)
    warnings.simplefilter("ignore", UserWarning)  # of its kernels, which need a GPU
    try:
        import sglang_scheduler  # noqa: F401
    except ImportError as error:
        raise bench_report.Unmeasurable(
            f"run it with the Python of `tools/engine-environment sglang`: {error}"
        ) from error


def use_package_of(commit: str) -> dict[str, Any]:
    """In a fork: uses that commit's Python package over this checkout's library and node. Returns
    the options that its connector needs in an engine without a model."""
    folder = bench_report.ROOT / "build/packages" / commit
    command = ["git", "-C", str(bench_report.ROOT), "archive", commit, "python/terrace"]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode:
        raise bench_report.Unmeasurable(f"the commit {commit}: {archive.stderr.decode().strip()}")
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    sys.path.insert(0, f"{folder}/python")
    for name in [name for name in sys.modules if name.partition(".")[0] == "terrace"]:
        del sys.modules[name]
    return {"side_pass": False}


def apart(call: Callable[..., T], *given: Any) -> T:
    """Returns what the call returns in a forked process. Raises Unmeasurable if it fails."""
    read, write = os.pipe()
    sys.stdout.flush()
    if (child := os.fork()) == 0:
        try:
            with open(write, "wb") as pipe:
                try:
                    pickle.dump(call(*given), pipe)
                except bench_report.Unmeasurable as problem:
                    pickle.dump(problem, pipe)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(write)
    with open(read, "rb") as pipe:
        data = pipe.read()
    os.waitpid(child, 0)
    if not data:
        raise bench_report.Unmeasurable("an engine has failed; see above")
    result: T = pickle.loads(data)
    if isinstance(result, bench_report.Unmeasurable):
        raise result
    return result
