"""The GPU `cuda:0` for an engine on a CPU, over the stand-in driver of tests/cuda/stand_in.h."""

import ctypes
import os
import pathlib

FOLDER = pathlib.Path(__file__).parents[2] / "build/release/stand-in"
BUILT = (FOLDER / "libcuda.so.1").exists()  # only with nvcc


def load(settings=""):
    """For this process and those that it starts. Returns the driver."""
    os.environ["TERRACE_STAND_IN"] = settings
    others = os.environ.get("LD_LIBRARY_PATH")
    os.environ["LD_LIBRARY_PATH"] = f"{FOLDER}:{others}" if others else str(FOLDER)
    driver = ctypes.CDLL(str(FOLDER / "libcuda.so.1"))
    driver.stand_in_count.restype = ctypes.c_int64
    driver.stand_in_set(f"reset,{settings}".encode())
    return driver
