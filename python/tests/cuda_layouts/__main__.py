"""Lets vLLM's CUDA platform choose the backends and the KV cache of an H100 and a B200, and runs
the connector over them in host memory. Steps write patterns instead of running kernels, and a hit
must restore every page. Compares the results with docs/engines/models.md."""

import argparse
import importlib
import os
import sys
from multiprocessing import resource_tracker
from unittest import mock

# isort: off
import vllm_engine  # noqa: F401 (sets the environment)
from cuda_layouts import gpus  # noqa: F401 (sets the platform)
from families.__main__ import compare  # finds the package
from matrix.__main__ import run_all

# isort: on
from cuda_layouts.cells import CELLS

SAMPLE = (
    ("canary", "lost"), ("DeepSeek V4 with MTP", "H100"), ("Qwen3.5 with MTP", "B200"),
    ("Kimi Linear with partial blocks", "H100"), ("Llama with EAGLE-3", "B200"),
    ("Qwen3", "draft-hits"), ("Qwen3.5", "draft-hits"), ("Qwen3", "draft-jumps"),
)  # fmt: skip
# What every engine would import, but no attention backend: those ask for the GPU at their import.
SHARED_MODULES = (
    "cuda_layouts.worker", "terrace.engines.vllm.connector", "vllm.compilation.backends",
    "vllm.entrypoints.llm", "vllm.model_executor.models.transformers", "vllm.tool_parsers",
    "vllm.v1.engine.core",
)  # fmt: skip
EXAMPLES = """examples:
  tools/check-engines --layouts                      the sample that CI runs
  tools/check-engines --layouts --all --write        every cell, into the page
  tools/check-engines --layouts --all Qwen3.5 B200   the cells of these rows and columns

exit codes: 0 the page is right, 1 a check failed or a cell differs, 2 wrong usage"""


def main():
    axes = [list(dict.fromkeys(names)) for names in zip(*CELLS, strict=True)]
    known = [name for names in axes for name in names]
    parser = argparse.ArgumentParser(
        prog="tools/check-engines --layouts",
        description=__doc__,
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", help=f"of {', '.join(known)}")
    parser.add_argument("--all", action="store_true", help="all cells, not the sample")
    parser.add_argument("--without", choices=known, metavar="NAME", help="a row or a column")
    parser.add_argument("--write", action="store_true", help="change the page where it differs")
    parser.add_argument("--jobs", type=int, default=2, help="cells that run at once; default: 2")
    options = parser.parse_args()
    rows, columns = ([name for name in of if name in options.names] or of for of in axes)
    cells = [(r, c) for r, c in (CELLS if options.all else SAMPLE) if r in rows and c in columns]
    cells = [cell for cell in cells if options.without not in cell]
    if not cells or set(options.names) - set(known):
        parser.error(f"no cell has {', '.join(options.names)}; see --help")
    for name in SHARED_MODULES:
        importlib.import_module(name)
    # An engine that fails to start leaves shared memory. A tracker of its own would end with it.
    with mock.patch.dict(os.environ, PYTHONWARNINGS="ignore"):
        resource_tracker.ensure_running()

    def results(folder):
        jobs = {cell: (CELLS[cell].text, folder / str(i)) for i, cell in enumerate(cells)}
        return run_all(jobs, max(1, options.jobs), folder)

    return compare("layouts", results, lambda *cell: CELLS[cell].titles, write=options.write)


if __name__ == "__main__":
    sys.exit(main())
