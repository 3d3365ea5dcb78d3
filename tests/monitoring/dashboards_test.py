#!/usr/bin/env python3
"""Goal: the dashboards are what their code makes, every panel explains itself, and the alerts fire
when they should. Method: deploy/grafana/make compares; promtool runs the unit tests of the rules."""
import json
import pathlib
import re
import subprocess
import sys
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
RULES = ROOT / "deploy/prometheus"


class DashboardsTest(unittest.TestCase):
    def run_tool(self, *command, cwd=ROOT):
        done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
        if done.returncode == 77:
            self.skipTest(done.stderr)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_they_are_what_the_code_makes(self):
        self.run_tool(ROOT / "deploy/grafana/make", "--check")

    def test_every_panel_explains_itself(self):
        files = sorted((ROOT / "deploy/grafana/dashboards").glob("*.json"))
        self.assertEqual(len(files), 6)
        for path in files:
            board = json.loads(path.read_text())
            names = [variable["name"] for variable in board["templating"]["list"]]
            self.assertEqual(names[:3], ["datasource", "job", "node"])
            taken = set()
            for panel in board["panels"]:
                at = panel["gridPos"]
                cells = {(x, y) for x in range(at["x"], at["x"] + at["w"])
                         for y in range(at["y"], at["y"] + at["h"])}
                self.assertFalse(cells & taken, f"{path.name}: {panel['title']} covers another panel")
                self.assertLessEqual(at["x"] + at["w"], 24, panel["title"])
                taken |= cells
                if panel["type"] == "row":
                    continue
                defaults = panel["fieldConfig"]["defaults"]
                self.assertRegex(panel["description"], r"^[A-Z0-9].+\.$", panel["title"])
                self.assertTrue(defaults["unit"] and defaults["thresholds"]["steps"], panel["title"])
                self.assertTrue(panel["targets"], panel["title"])

    def test_the_alerts_fire_when_they_should(self):
        self.run_tool("promtool", "check", "rules", "terrace.rules.yml", cwd=RULES)
        self.run_tool("promtool", "check", "config", "prometheus.yml", cwd=RULES)
        self.run_tool("promtool", "test", "rules", "terrace.rules_test.yml", cwd=RULES)

    def test_each_alert_is_tested_and_explained(self):
        alerts = set(re.findall(r"alert: (\w+)", (RULES / "terrace.rules.yml").read_text()))
        self.assertGreater(len(alerts), 5)
        fired = re.findall(r"alertname: (\w+)\n *eval_time: \w+\n *exp_alerts:",
                           (RULES / "terrace.rules_test.yml").read_text())
        self.assertEqual(set(fired), alerts)
        page = (ROOT / "docs/operate/monitor.md").read_text()
        self.assertEqual(set(re.findall(r"(?m)^\| `(Terrace\w+)` \|", page)), alerts)


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
