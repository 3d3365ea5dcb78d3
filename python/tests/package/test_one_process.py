"""Engines load terrace beside libraries that bring gRPC, protobuf, abseil and OpenSSL of their own.
All of them must work, whichever is loaded first."""

import importlib.util
import os
import pathlib
import subprocess
import sys

import pytest
import terrace

OTHERS = ("torch", "grpc", "google.protobuf.struct_pb2", "pyarrow.flight")
# A folder with another version of protobuf, which tools/check-python installs.
OLD_PROTOBUF = os.environ.get("TERRACE_OLD_PROTOBUF", "")


def installed(module):
    try:
        return importlib.util.find_spec(module) is not None
    except ModuleNotFoundError:  # of its package
        return False


def use_together(endpoint, modules, folders=()):
    package = pathlib.Path(terrace.__file__).parents[1]
    done = subprocess.run(
        [sys.executable, pathlib.Path(__file__).with_name("one_process.py"), endpoint, *modules],
        env=os.environ | {"PYTHONPATH": os.pathsep.join([*folders, str(package)])},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, f"{modules}: exit code {done.returncode}\n{done.stderr}"


@pytest.mark.parametrize("other", OTHERS)
def test_beside_one(node, other):
    if not installed(other):
        pytest.skip(f"{other} is not installed")
    use_together(node.endpoint, ["terrace", other])
    use_together(node.endpoint, [other, "terrace"])


def test_beside_all(node):
    others = [other for other in OTHERS if installed(other)]
    if len(others) < 2:
        pytest.skip(f"of {', '.join(OTHERS)} only {others} are installed")
    use_together(node.endpoint, ["terrace", *others])
    use_together(node.endpoint, [*others, "terrace"])


def test_beside_an_old_protobuf(node):
    if not OLD_PROTOBUF:
        pytest.skip("TERRACE_OLD_PROTOBUF names no folder with another protobuf")
    modules = ["google.protobuf.struct_pb2", "terrace"]
    use_together(node.endpoint, modules, [OLD_PROTOBUF])
    use_together(node.endpoint, modules[::-1], [OLD_PROTOBUF])
