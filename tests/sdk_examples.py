#!/usr/bin/env python3
"""Checks that the C++ examples of docs/sdk/cpp.md compile, in their order, as one program.

Usage: sdk_examples.py ROOT COMPILER"""
import pathlib
import re
import subprocess
import sys


def main():
    root, compiler = pathlib.Path(sys.argv[1]), sys.argv[2]
    page = root / "docs/sdk/cpp.md"
    text = page.read_text()
    program = ""
    for example in re.finditer(r"(?ms)^```cpp\n(.*?)^```", text):
        line = text.count("\n", 0, example.start(1)) + 1
        program += f'#line {line} "{page}"\n{example[1]}'
    command = [compiler, "-std=c++20", "-Wall", "-Wextra", "-Werror", "-fsyntax-only", "-I", root,
               "-x", "c++", "-"]
    return subprocess.run(command, input=program, text=True, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
