"""Runs tiny models of each family in a real vLLM over real nodes, and compares the results with
the table in docs/engines/models.md."""

import argparse
import itertools
import pathlib
import shutil
import sys
import tempfile
import time

# isort: off
from matrix.__main__ import run_all  # finds the package
import vllm_engine

# isort: on
from families.columns import COLUMNS, FP8
from families.engines import FamilyEngine
from families.models import FAMILIES, write_family

PAGE = pathlib.Path(__file__).parents[3] / "docs/engines/models.md"
HEAD = f"| Family | {' | '.join(title for title, _ in COLUMNS.values())} |"
NOT_RUN = "could not run"
SAMPLE = (
    ("Qwen3-Next", "sizes"), ("Qwen3", "tier"), ("Gemma 3", "bytes"), ("gpt-oss", "hits"),
    ("Qwen3-Next", "beside"), ("DeepSeek V3", "beside"), ("Qwen3-MoE", "fp8"),
)  # fmt: skip
EXAMPLES = """examples:
  tools/check-engines --families                     the sample that CI runs
  tools/check-engines --families --all --write       every cell, into the page
  tools/check-engines --families --all Llama sizes   the cells of these families and columns

exit codes: 0 the page is right, 1 a check failed or a cell differs, 2 wrong usage"""


def prepare(folder, family):
    """Writes the model, and runs it in vLLM alone."""
    write_family(folder, family)
    sparse = FP8 | {"block_size": 256} if family in ("DeepSeek V3.2", "DeepSeek V4") else {}
    with FamilyEngine(folder, **sparse) as engine:
        engine.alone([5, 6, 7], 1)


def results(cells, folder):
    """Yields each cell with its text, or with an AssertionError."""
    models = {family: str(folder / family) for family, _ in cells}
    errors = dict(run_all({f: (prepare, model, f) for f, model in models.items()}, 2, folder))
    for family in filter(errors.get, models):
        print(f"vLLM alone fails with {family}: {str(errors[family]).splitlines()[-1]}")
    yield from ((cell, NOT_RUN) for cell in cells if errors[cell[0]])
    jobs = {(f, column): (COLUMNS[column][1], models[f]) for f, column in cells if not errors[f]}
    yield from run_all(jobs, 2, folder)


def read_page():
    """The text before the table, its cells, and the text behind it."""
    before, rest = PAGE.read_text().split(HEAD)
    table, behind = rest.split("\n\n", 1)
    rows = [line.strip("| ").split(" | ") for line in table.splitlines()[2:]]
    cells = {(row[0], c): text for row in rows for c, text in zip(COLUMNS, row[1:], strict=True)}
    return before, cells, behind


def write_page(new):
    before, cells, behind = read_page()
    rows = [[f, *((cells | new).get((f, c), "not checked") for c in COLUMNS)] for f in FAMILIES]
    lines = [HEAD, "|---" * len(rows[0]) + "|", *(f"| {' | '.join(row)} |" for row in rows)]
    PAGE.write_text(before + "\n".join(lines) + "\n\n" + behind)


def main():
    parser = argparse.ArgumentParser(
        prog="tools/check-engines --families",
        description=__doc__,
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", help=f"of {', '.join([*FAMILIES, *COLUMNS])}")
    parser.add_argument("--all", action="store_true", help="the whole table, not the sample")
    parser.add_argument("--write", action="store_true", help="change the page where it differs")
    options = parser.parse_args()
    families, columns = ([n for n in of if n in options.names] or of for of in (FAMILIES, COLUMNS))
    cells = [each for each in itertools.product(families, columns) if options.all or each in SAMPLE]
    if not cells or set(options.names) - {*FAMILIES, *COLUMNS}:
        parser.error(f"no cell has {', '.join(options.names)}; see --help")
    vllm_engine.import_engine()
    began, folder = time.monotonic(), pathlib.Path(tempfile.mkdtemp(prefix="terrace-families-"))
    written, passed = read_page()[1], {}
    for cell, result in results(cells, folder):
        if isinstance(result, str) and (options.write or result == written.get(cell)):
            passed[cell] = result
            print(f"ok {'/'.join(cell)} at {time.monotonic() - began:.0f} s: {result}", flush=True)
        else:
            print(f"FAILED {'/'.join(cell)}, not {written.get(cell)}: {str(result)[-1500:]}")
    if options.write:
        write_page(passed)
    print(f"families: {len(passed)} passed, {len(cells) - len(passed)} failed")
    if len(passed) < len(cells):
        print(f"the engines' output is in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
