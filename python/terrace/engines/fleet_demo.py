"""The name of this command in release 0.2.0."""

import runpy

if __name__ == "__main__":
    runpy.run_module("terrace.evaluation.demos.fleet", run_name="__main__", alter_sys=True)
