"""Runs a unittest script, and writes its results as JUnit XML for tools/dev/count-tests.
Usage: run_unittest.py REPORT SCRIPT [ARGUMENT]..."""

import pathlib
import runpy
import sys
import unittest
import xml.etree.ElementTree as ET

REPORT, SCRIPT = map(pathlib.Path, sys.argv[1:3])


class ReportingResult(unittest.TextTestResult):
    def __init__(self, *arguments, **named):
        super().__init__(*arguments, **named)
        self.started = []

    def startTest(self, test):
        super().startTest(test)
        self.started.append(test)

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
            if outcome:
                ET.SubElement(case, outcome[0], message=ascii(outcome[1])[1:-1])
        REPORT.parent.mkdir(parents=True, exist_ok=True)
        ET.ElementTree(suite).write(REPORT)


unittest.TextTestRunner.resultclass = ReportingResult
sys.argv = sys.argv[2:]
sys.path[0] = str(SCRIPT.parent)
runpy.run_path(str(SCRIPT), run_name="__main__")
