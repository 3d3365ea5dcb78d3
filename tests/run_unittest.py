"""Runs a unittest script, and writes its results as JUnit XML for tools/dev/count-tests.
Usage: run_unittest.py REPORT SCRIPT [ARGUMENT]..."""

import pathlib
import runpy
import sys
import time
import unittest
import xml.etree.ElementTree as ET

REPORT, SCRIPT = map(pathlib.Path, sys.argv[1:3])
SUPPORT_PARENT = pathlib.Path(__file__).resolve().parents[1] / "python/tests"


class ReportingResult(unittest.TextTestResult):
    def __init__(self, *arguments, **named):
        super().__init__(*arguments, **named)
        self.started = {}
        self.seconds = {}

    def startTest(self, test):
        super().startTest(test)
        self.started[test] = time.monotonic()

    def stopTest(self, test):
        now = time.monotonic()  # Python 3.12 stops a skipped test without starting it
        self.seconds[test] = now - self.started.get(test, now)
        super().stopTest(test)

    def stopTestRun(self):
        super().stopTestRun()
        outcomes = dict.fromkeys(self.started)
        for kind, tests in ("skipped", self.skipped), ("failure", self.failures + self.errors):
            for test, message in tests:  # a subtest counts as its test
                outcomes[getattr(test, "test_case", test)] = kind, message
        suite = ET.Element("testsuite")
        for test, outcome in outcomes.items():
            name = test.id().removeprefix("__main__.")
            case = ET.SubElement(suite, "testcase", classname=SCRIPT.stem, name=name)
            case.set("time", f"{self.seconds.get(test, 0):.3f}")
            if outcome:
                ET.SubElement(case, outcome[0], message=ascii(outcome[1])[1:-1])
        REPORT.parent.mkdir(parents=True, exist_ok=True)
        ET.ElementTree(suite).write(REPORT)


unittest.TextTestRunner.resultclass = ReportingResult
sys.argv = sys.argv[2:]
sys.path[:1] = [str(SCRIPT.parent), str(SUPPORT_PARENT)]
runpy.run_path(str(SCRIPT), run_name="__main__")
