"""Runs tiny models of each family in a real vLLM over real nodes, and compares the results with
the table in docs/engines/models.md."""

import argparse
import functools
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
from oracle_cache import remembered

from families.columns import COLUMNS
from families.engines import FamilyEngine
from families.models import FAMILIES, write_family

PAGE = pathlib.Path(__file__).parents[3] / "docs/engines/models.md"
BY_PATTERNS = " †"  # ends the cells that cuda_layouts checks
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


def run_alone(folder):
    with FamilyEngine(folder) as engine:
        engine.alone([5, 6, 7], 1)


def prepare(folder, family):
    """Writes the model, and runs it in vLLM alone."""
    write_family(folder, family)
    remembered(run_alone, folder)


def results(cells, folder):
    """Yields each cell with its text, or with an AssertionError."""
    models = {family: str(folder / family) for family, _ in cells}
    errors = dict(run_all({f: (prepare, model, f) for f, model in models.items()}, 2, folder))
    for family in filter(errors.get, models):
        print(f"vLLM alone fails with {family}: {str(errors[family]).splitlines()[-1]}")
    yield from ((cell, NOT_RUN) for cell in cells if errors[cell[0]])
    jobs = {(f, column): (COLUMNS[column][1], models[f]) for f, column in cells if not errors[f]}
    yield from run_all(jobs, 2, folder)


def _places(lines):
    """Yields the cells of all tables: the titles of their row and column, their line's number and
    fields, and their index in those."""
    titles = None
    for number, line in enumerate(lines):
        fields = line.strip("| ").split(" | ")
        titles = (titles or fields) if line.startswith("|") else None
        for field in range(1, len(fields)) if titles else ():
            yield (fields[0], titles[field]), number, fields, field


def read_page():
    """The text of each cell, by the titles of its row and column."""
    return {cell: fields[i] for cell, _, fields, i in _places(PAGE.read_text().split("\n"))}


def write_page(new):
    lines = PAGE.read_text().split("\n")
    for cell, number, fields, i in _places(lines):
        if cell in new:
            fields[i] = new[cell]
            lines[number] = f"| {' | '.join(fields)} |"
    PAGE.write_text("\n".join(lines))


def compare(name, results_in, titles_of, *, write):
    """Prints how results_in(folder) differ from the page, and returns the exit code. titles_of()
    finds a cell in the page; None: the page has no cell for this check."""
    began, folder = time.monotonic(), pathlib.Path(tempfile.mkdtemp(prefix=f"terrace-{name}-"))
    written, passed, failed = read_page(), {}, 0
    for cell, result in results_in(folder):
        titles = titles_of(*cell)
        right = written.get(titles, "in the page")
        if isinstance(result, str) and (
            result == right or not titles or (write and titles in written)
        ):
            passed[cell] = result
            print(f"ok {'/'.join(cell)} at {time.monotonic() - began:.0f} s: {result}", flush=True)
        else:
            failed += 1
            print(f"FAILED {'/'.join(cell)}, not {right}: {str(result)[-1500:]}", flush=True)
    if write:
        write_page({titles_of(*cell): text for cell, text in passed.items()})
    if failed:
        print(f"the engines' output is in {folder}")
    else:
        shutil.rmtree(folder)
    print(f"{name}: {len(passed)} passed, {failed} failed")
    return int(failed > 0)


def titles_of(family, column):
    return family, COLUMNS[column][0]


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
    written = read_page()
    cells = [each for each in cells if not written.get(titles_of(*each), "").endswith(BY_PATTERNS)]
    if not cells:
        parser.error("these cells need CUDA kernels; tools/check-engines --layouts checks them")
    vllm_engine.import_engine()
    return compare("families", functools.partial(results, cells), titles_of, write=options.write)


if __name__ == "__main__":
    sys.exit(main())
