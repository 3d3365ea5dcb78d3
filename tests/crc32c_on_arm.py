#!/usr/bin/env python3
"""Compiles base/crc32c/variants_test.cc and kernels/codec/split_test.cc for 64-bit ARM and runs them
in an emulator, because that CPU has variants of its own. Exits with 77, which ctest shows as skipped,
where the tools are absent.

Usage: crc32c_on_arm.py ROOT"""
import pathlib
import shutil
import subprocess
import sys
import tempfile

GTEST = pathlib.Path("/usr/src/googletest/googletest")
SOURCES = ["base/crc32c/variants_test.cc", "base/crc32c/variants.cc", "base/crc32c/choice.cc",
           "base/crc32c/fold128.cc", "base/crc32c/fold256.cc", "base/crc32c/fold512.cc",
           "base/crc32c/fold_arm.cc", "base/clock.cc", "base/system/prng.cc",
           "kernels/codec/split_test.cc", "kernels/codec/neon.cc", "kernels/codec/scalar.cc",
           "kernels/codec/split.cc", "kernels/codec/tiles.cc", "kernels/codec/fp8.cc"]
# There is no ISA-L for ARM here.
WITHOUT_ISAL = """#include "base/crc32c/variants.h"
void terrace::add_isal_variant(std::vector<Crc32cVariant>*) {}
"""


def main(root):
    compiler = shutil.which("aarch64-linux-gnu-g++")
    emulator = shutil.which("qemu-aarch64") or shutil.which("qemu-aarch64-static")
    if not compiler or not emulator or not GTEST.is_dir():
        print("skipped: needs the Debian packages in tools/dev/packages-arm.txt (tools/setup --arm)")
        return 77
    with tempfile.TemporaryDirectory() as scratch:
        stub = pathlib.Path(scratch) / "without_isal.cc"
        stub.write_text(WITHOUT_ISAL)
        program = pathlib.Path(scratch) / "variants_test"
        subprocess.run([compiler, "-std=c++20", "-O1", "-static", "-pthread", "-o", program,
                        f"-I{root}", f"-I{GTEST}", f"-I{GTEST}/include",
                        *(root / name for name in SOURCES), stub,
                        GTEST / "src/gtest-all.cc", GTEST / "src/gtest_main.cc"], check=True)
        return subprocess.run([emulator, program], check=False).returncode


if __name__ == "__main__":
    sys.exit(main(pathlib.Path(sys.argv[1])))
