"""Goal: programs in C and C++ that were written against a release still compile, link and run.
Method: builds each with the flags of this build's pkg-config files, and runs it against a node."""

import shlex
import subprocess

import pytest
import releases
from terrace.local_node import LocalNode

RUN_SECONDS = 120


def flags_of(package, headers):
    """Returns the flags of a pkg-config file, for the build's folder in place of an installation.

    tools/check-install tests the installation itself.
    """
    command = [
        "pkg-config",
        f"--define-variable=includedir={headers}",
        f"--define-variable=libdir={releases.BUILD}",
        "--cflags",
        "--libs",
        releases.BUILD / f"{package}.pc",
    ]
    return shlex.split(subprocess.check_output(command, text=True))


def build_and_run(command, folder):
    program = folder / "program"
    subprocess.run([*command, "-o", program], check=True)
    with LocalNode("--dram-bytes", "64MiB") as node:
        subprocess.run([program, node.endpoint], check=True, timeout=RUN_SECONDS)


@pytest.mark.parametrize("source", releases.files_named("sdk_client.cc"), ids=releases.release_of)
def test_a_program_in_cpp_runs(source, tmp_path):
    flags = flags_of("terrace", releases.ROOT)
    build_and_run(["c++", "-std=c++20", source, *flags], tmp_path)


@pytest.mark.parametrize("source", releases.files_named("c_client.c"), ids=releases.release_of)
def test_a_program_in_c_runs(source, tmp_path):
    flags = flags_of("terrace-c", releases.ROOT / "client/capi")
    flags += ["-Werror=implicit-function-declaration", f"-Wl,-rpath,{releases.BUILD}"]
    build_and_run(["cc", "-std=c11", source, *flags], tmp_path)
