#!/usr/bin/env python3
"""Checks that the installed headers are exactly those of ENTRIES and the headers that they include.

Usage: sdk_headers.py ROOT HEADER..."""
import pathlib
import re
import sys

# The headers that engines include.
ENTRIES = ("client/terrace.h", "client/documents.h", "client/events.h", "client/planned_blocks.h",
           "client/index.h", "client/ranked.h")


def included(root, header, found):
    if header in found:
        return
    found.add(header)
    for name in re.findall(r'^#include "(.+)"', (root / header).read_text(), re.MULTILINE):
        included(root, name, found)


def main():
    needed = set()
    for entry in ENTRIES:
        included(pathlib.Path(sys.argv[1]), entry, needed)
    installed = set(sys.argv[2:])
    for header in sorted(needed - installed):
        print(f"{header}: engines need it; add it to TERRACE_SDK_HEADERS in "
              "cmake/install.cmake")
    for header in sorted(installed - needed):
        print(f"{header}: none of {', '.join(ENTRIES)} includes it; remove it from "
              "TERRACE_SDK_HEADERS in cmake/install.cmake")
    return 1 if needed != installed else 0


if __name__ == "__main__":
    sys.exit(main())
