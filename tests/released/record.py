"""Writes this build's lists and stores to the folder of the last commit of commits.txt.

`tools/check-released --record` runs it. It replaces no file. Usage: record.py TEST_FILE...
"""

import importlib
import pathlib
import sys

import releases


def record_lists(module, target):
    for name, lines_of in module.LISTS.items():
        if is_new(target / name):
            lines = sorted(lines_of())
            (target / name).write_text("".join(f"{line}\n" for line in lines))


def record_store(module, target):
    if is_new(target / module.ARCHIVE):
        with releases.scratch_folder() as folder:
            module.write(folder)
            releases.pack(folder, target / module.ARCHIVE)


def is_new(path):
    """Returns whether the file is missing, and prints what happens to it."""
    exists = path.exists()
    print("keeping" if exists else "writing", path.relative_to(releases.ROOT), flush=True)
    return not exists


def main(test_files):
    target = releases.folders()[-1]
    target.mkdir(exist_ok=True)
    for test_file in test_files:
        module = importlib.import_module(pathlib.Path(test_file).stem)
        if hasattr(module, "LISTS"):
            record_lists(module, target)
        if hasattr(module, "ARCHIVE"):
            record_store(module, target)


if __name__ == "__main__":
    main(sys.argv[1:])
