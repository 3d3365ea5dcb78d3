"""A GPU's fallback reaches a Python program as a warning and a statistic."""

import os
import subprocess
import sys

import pytest
import stand_in

ENGINE = """
import sys, stand_in, terrace
stand_in.load(sys.argv[2])
with terrace.Client(sys.argv[1], device="cuda:7", save_ring_bytes=1 << 20) as client:
    print(client.statistics()["device_fallbacks"])
"""


@pytest.mark.skipif(not stand_in.BUILT, reason="the stand-in for a GPU needs nvcc")
@pytest.mark.parametrize(
    ("settings", "causes"),
    [("gpu=GH200", []), ("gpu=B300,no_kernels=1", ["read-only memory", "kernels are missing"])],
)
def test_each_fallback_is_counted_and_named_on_stderr(node, settings, causes):
    ended = subprocess.run(
        [sys.executable, "-c", ENGINE, node.endpoint, settings],
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert ended.stdout == f"{len(causes)}\n"
    warnings = [line for line in ended.stderr.splitlines() if "event=device_fallback" in line]
    assert len(warnings) == len(causes)
    assert all(cause in line for cause, line in zip(causes, warnings, strict=True))
