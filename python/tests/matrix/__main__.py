"""Compares the tokens and log-probabilities of vLLM over Terrace with those of a vLLM without a
connector, over model x path x scheduling x form x fault x moment.
"""

import argparse
import dataclasses
import os
import pathlib
import random
import shutil
import sys
import tempfile
import time
from multiprocessing.connection import wait

import conftest  # noqa: F401 (finds the package and its library)
import vllm_engine  # sets the environment, before vllm

os.environ.update(VLLM_WORKER_MULTIPROC_METHOD="fork", TQDM_DISABLE="1")

from oracle_cache import remembered
from terrace.engines.vllm.internals.identity import release
from vllm_models import WRITERS, write_eagle

from matrix import plan
from matrix.processes import Child, in_own_process
from matrix.run import ask_oracle, run_setup
from matrix.server import run_server

EXAMPLES = """examples:
  tools/check-engines --matrix                           the sample that CI runs
  tools/check-engines --matrix --all                     everything
  tools/check-engines --matrix --all window async kill   what has all these values
  tools/check-engines --matrix --all --cases 2           every engine, with two of its cases
  tools/check-engines --matrix --all --engines 9         nine engines, with all their cases

exit codes: 0 every case passed, 1 a case failed, 2 wrong usage"""


def chosen(options):
    setups = plan.whole() if options.all else plan.sample(options.seed)
    if options.cases:
        setups = plan.dealt(setups, options.cases, options.seed)
    wanted = set(options.values)
    narrowed = [
        dataclasses.replace(
            setup,
            cases=tuple(c for c in setup.cases if wanted <= set(f"{setup}/{c}".split("/"))),
        )
        for setup in setups
    ]
    setups = [setup for setup in narrowed if setup.cases]
    if options.engines and options.engines < len(setups):
        print(f"{options.engines} of {len(setups)} engines, drawn with --seed {options.seed}")
        return random.Random(options.seed).sample(setups, options.engines)
    return setups


def run_all(jobs, at_once, folder):
    """jobs: {name: (function, arguments...)}. Yields name, and result or AssertionError."""
    waiting, running = list(jobs.items()), {}
    while waiting or running:
        while waiting and len(running) < at_once:
            name, job = waiting.pop(0)
            child = Child(*job, log=folder / f"{str(name).replace('/', '.')}.log")
            running[child.pipe] = name, child
        for pipe in wait(list(running)):
            name, child = running.pop(pipe)
            try:
                yield name, child.result()
            except AssertionError as error:
                yield name, error


def main():
    parser = argparse.ArgumentParser(
        prog="tools/check-engines --matrix",
        description=__doc__,
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("values", nargs="*", help="only cases that have all these values")
    parser.add_argument("--all", action="store_true", help="the whole matrix, not the sample")
    parser.add_argument("--cases", type=int, help="of each engine, at most (default: all)")
    parser.add_argument("--engines", type=int, help="at most, drawn by the seed (default: all)")
    parser.add_argument("--seed", type=int, default=1, help="of prompts and sample (default 1)")
    parser.add_argument("--jobs", type=int, default=3, help="engines at once (default 3)")
    options = parser.parse_args()
    setups = chosen(options)
    if not setups:
        parser.error(f"no case has all of {', '.join(options.values)}")
    passed = failed = skipped = 0
    for setup in list(setups):
        if reason := setup.impossible(release()):
            print(f"skipped {setup}: {reason}")
            skipped += len(setup.cases)
            setups.remove(setup)
    began, folder = time.monotonic(), pathlib.Path(tempfile.mkdtemp(prefix="terrace-matrix-"))
    vllm_engine.import_engine()
    oracles, models = {}, {}
    for model, form in dict.fromkeys((setup.model, setup.form) for setup in setups):
        # A chunk with fewer than 64 channels on a rank would stay whole.
        kv_heads = 4 if form == "exact" else 2
        models[model, form] = in_own_process(WRITERS[model], folder / f"{model}-{form}", kv_heads)
        if any((s.model, s.form, s.scheduling) == (model, form, "eagle") for s in setups):
            in_own_process(write_eagle, f"{models[model, form]}-eagle", kv_heads)
    for oracle in dict.fromkeys(setup.oracle() for setup in setups):
        its = [setup for setup in setups if setup.oracle() == oracle]
        model = models[oracle.model, oracle.form]
        oracles[oracle] = remembered, ask_oracle, model, oracle, options.seed, its
    answers = dict(run_all(oracles, options.jobs, folder))
    for oracle, result in answers.items():
        if isinstance(result, AssertionError):
            sys.exit(f"vLLM without a connector fails as {oracle}; see {folder}\n{result}")
    runs = {s: run_server if s.scheduling == "data-parallel" else run_setup for s in setups}
    jobs = {
        s: (runs[s], s, models[s.model, s.form], options.seed, answers[s.oracle()]) for s in setups
    }
    for setup, result in run_all(jobs, options.jobs, folder):
        if isinstance(result, AssertionError):
            failed += len(setup.cases)
            print(f"FAILED {setup}, seed {options.seed}\n{str(result)[-1500:]}", flush=True)
            continue
        passed += len(result)
        print(f"ok {setup} at {time.monotonic() - began:.0f} s", *result, sep="\n   ", flush=True)
    if failed:
        print(f"the engines' output is in {folder}")
    else:
        shutil.rmtree(folder)
    print(f"matrix: {passed} passed, {failed} failed, {skipped} skipped")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
