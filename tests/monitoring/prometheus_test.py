#!/usr/bin/env python3
"""Goal: every panel of the dashboards and every rule shows a plausible answer for a node under load,
and the dashboards show an outage.
Method: a real Prometheus reads a real node while engines of two tenants use three tiers and miss
some chunks. Then it answers every query. The node's counters are compared with what the engines
report themselves. The same Prometheus reads a cluster, of which first a node and then the
controller is killed.

Usage: prometheus_test.py DIRECTORY_OF_PROGRAMS"""
import json
import math
import pathlib
import re
import sys
import time
import unittest

from monitored_cluster import (
    BLOCK_TOKENS,
    CERTIFICATE_DAYS,
    JOB,
    PROMPT_BLOCKS,
    PROMPTS,
    MonitoredCluster,
)
from monitored_node import ROOT, MonitoredNode

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
WINDOW = "30s"  # about as long as the load takes
DASHBOARDS = sorted((ROOT / "deploy/grafana/dashboards").glob("*.json"))
# A sum by tier must be equal to another counter of the same bytes.
SAME_BYTES = {"terrace_server_served_bytes_total": "terrace_server_fetch_bytes_total"}


def filled(expression, job=".*", window=WINDOW):
    """The expression with a value for each variable of a dashboard."""
    expression = re.sub(r"\$__(rate_interval|range)\b", window, expression)
    expression = expression.replace("$__interval", "1s").replace("$job", job)
    return re.sub(r'"\$\w+"', '".*"', expression)


def with_zeros(expression):
    """The expression without its filter for series that are always 0."""
    filtered = re.fullmatch(r"\((.+)\) and \(max_over_time\(\(\1\).+ > 0\)", expression)
    return filtered[1] if filtered else expression


def panels_of(name):
    panels = json.loads((ROOT / f"deploy/grafana/dashboards/{name}.json").read_text())["panels"]
    return {panel["title"]: panel for panel in panels if panel["type"] != "row"}


def selectors(expression):
    """(metric, its matchers) of an expression."""
    return re.findall(r"\b((?:\w+:)?terrace_[\w:]+|up)\b(?:\{([^}]*)\})?", expression)


class PrometheusTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = MonitoredCluster(PROGRAMS)
        cls.addClassCleanup(cls.cluster.stop)
        cls.node = MonitoredNode(PROGRAMS, other_jobs=cls.cluster.start())
        cls.addClassCleanup(cls.node.stop)
        cls.wait_for_value('terrace_controller_members{state="up"}', 3)
        cls.wait_for_value("count(terrace_cluster_epoch == scalar(terrace_controller_cluster_epoch))", 3)
        cls.wait_for_value('up{job="prometheus"}', 1)
        cls.reports = []
        # A rate lacks what a client did before Prometheus read its counters first.
        for seed, requests in enumerate((1, 40, 40)):
            cls.cluster.use_index()
            cls.reports.append(cls.node.load(seed, requests))
            # The node counts a lookup before its fetch, so no single counter shows the end.
            cls.wait_for_value(f'timestamp(up{{job="terrace"}}) > bool {time.time()} '
                               'and up{job="terrace"} == 1', 1)
        cls.whole_at = cls.moment_with(targets_up=7)
        cls.cause_outage()

    @classmethod
    def cause_outage(cls):
        asked = f'sum(last_over_time(terrace_server_requested_tokens_total{{job="{JOB}"}}[1h]))'
        tokens = PROMPTS * PROMPT_BLOCKS * BLOCK_TOKENS
        for passes in 1, 2:
            cls.hits_before = cls.cluster.ask_prompts()
            cls.wait_for_value(asked, passes * tokens)
        cls.cluster.kill("c")
        cls.killed_at = time.time()
        cls.wait_for_value('terrace_controller_members{state="suspect"}', 1)
        cls.hits_after = cls.cluster.ask_prompts()
        cls.wait_for_value(asked, 3 * tokens)
        cls.node_dead_at = cls.moment_with(targets_up=6)
        cls.cluster.kill("controller")
        cls.wait_for_value("sum(terrace_cluster_controller_silent)", 2)
        cls.controller_dead_at = cls.moment_with(targets_up=5)

    @classmethod
    def moment_with(cls, targets_up):
        """A time from now on at which so many targets answered. On a busy machine a scrape can
        fail, and Prometheus records that only after its timeout. As in Grafana, the time is a
        multiple of $__interval."""
        def found():
            cls.node.asked_at = math.ceil(time.time())
            time.sleep(max(0, cls.node.asked_at + 0.6 - time.time()))
            return cls.node.value("sum(up)") == targets_up

        cls.node.wait_for(found, f"{targets_up} targets answer")
        moment, cls.node.asked_at = cls.node.asked_at, None
        return moment

    @classmethod
    def wait_for_value(cls, expression, value):
        cls.node.wait_for(lambda: cls.node.value(expression) == value, f"{expression} is {value}")

    def setUp(self):
        self.node.asked_at = self.whole_at  # rates over different windows would not add up

    def shown(self, dashboard, title, **variables):
        """What a panel shows: {legend: value}."""
        lines = {}
        for target in panels_of(dashboard)[title]["targets"]:
            for labels, value in self.node.query(filled(target["expr"], **variables)):
                legend = target["legendFormat"]
                for name, text in labels.items():
                    legend = legend.replace(f"{{{{{name}}}}}", text)
                lines[legend] = value
        return lines

    def numbers(self, *titles):
        return [self.shown("overview", title).get("") for title in titles]

    def problems_of(self, expression, unit=""):
        """What is odd about the answer."""
        for metric, matchers in selectors(expression):
            for matcher in re.findall(r'(\w+)(?:=~|!~|!=|=)"', matchers):
                if not self.node.query(f'count({metric}{{{matcher}!=""}})'):
                    yield f"no series of {metric} has the label {matcher}"
            if not self.node.query(f"count({metric})"):
                yield f"there is no {metric}"
        answer = self.node.query(expression)
        if not answer and not self.answer_in_outage(expression):
            yield "an empty answer"
        for labels, value in answer:
            if not math.isfinite(value) or value < 0:
                yield f"{labels}: {value}"
            if unit == "percentunit" and value > 1:
                yield f"{labels}: a share of {value}"
        yield from self.differences(expression, answer)

    def answer_in_outage(self, expression):
        return self.node.ask("query", query=expression, time=str(self.node_dead_at))["result"]

    def differences(self, expression, answer):
        for metric, other in SAME_BYTES.items():
            if not expression.startswith("sum by (tier)") or metric not in expression:
                continue
            total = self.node.value(f"sum(rate({other}[{WINDOW}]))")
            by_tier = sum(value for _, value in answer)
            if not math.isclose(by_tier, total, rel_tol=0.03):
                yield f"{by_tier} by tier, {total} in all"

    def test_every_panel_has_a_plausible_answer(self):
        found, queries = [], 0
        for path in DASHBOARDS:
            for panel in json.loads(path.read_text())["panels"]:
                for target in panel.get("targets", []):
                    queries += 1
                    unit = panel["fieldConfig"]["defaults"]["unit"]
                    for problem in self.problems_of(with_zeros(filled(target["expr"])), unit):
                        found.append(f"{path.name}, {panel['title']}: {problem}\n  {target['expr']}")
        self.assertGreater(queries, 50)
        self.assertFalse(found, "\n".join(["", *found]))

    def test_the_overview_shows_a_killed_node_and_the_hits_of_the_client(self):
        titles = "Nodes", "Dead nodes", "Suspect nodes", "Draining nodes", "Leading controllers"
        self.assertEqual(self.numbers(*titles), [4, 0, 0, 0, 1])  # of seven targets
        self.assertFalse(any(self.shown("overview", "Nodes that are not up").values()))
        self.node.asked_at = self.node_dead_at
        self.assertEqual(self.numbers(*titles), [3, 1, 1, 0, 1])
        self.assertEqual(self.shown("node", "Nodes"), {"": 3})
        not_up = self.shown("overview", "Nodes that are not up")
        self.assertEqual({legend for legend, value in not_up.items() if value},
                         {f"{self.cluster.metrics['c']} dead", "c suspect"})
        self.assertTrue(0.3 < self.hits_after < self.hits_before, (self.hits_after, self.hits_before))
        since_the_kill = f"{(self.node_dead_at - self.killed_at) * 1000:.0f}ms"
        found = self.shown("overview", "Tokens found", job=JOB, window=since_the_kill)
        self.assertAlmostEqual(found[""], self.hits_after, delta=0.03)

    def test_the_overview_shows_a_killed_controller(self):
        self.node.asked_at = self.controller_dead_at
        self.assertEqual(self.numbers("Leading controllers", "Suspect nodes"), [0, None])
        self.assertEqual(set(self.shown("cluster", "Failed heartbeats")) - {self.cluster.metrics["c"]},
                         {self.cluster.metrics["a"], self.cluster.metrics["b"]})

    def test_certificates_that_expire_show_and_alert(self):
        servers = set(self.cluster.metrics.values())
        self.assertAlmostEqual(self.numbers("Certificates last")[0] / 86400, CERTIFICATE_DAYS, 1)
        self.assertEqual(set(self.shown("cluster", "Certificates")), servers)
        self.node.asked_at = self.controller_dead_at
        firing = self.node.query('last_over_time(ALERTS{alertname="TerraceCertificateExpires"}[1h])')
        self.assertEqual({labels["instance"] for labels, _ in firing}, servers)

    def test_the_manual_has_the_metrics_of_a_member(self):
        page = (ROOT / "docs/reference/metrics.md").read_text()
        served = self.node.query(f'{{job="{JOB}", __name__=~"terrace_cluster_.*"}}')
        self.assertEqual(set(re.findall(r"(?m)^\| `(terrace_cluster_\w+)`", page)),
                         {labels["__name__"] for labels, _ in served})

    def test_each_graph_of_the_nodes_is_per_node(self):
        graphs = {title: panel for title, panel in panels_of("node").items() if panel["type"] != "stat"}
        self.assertGreater(len(graphs), 10)
        for title, panel in graphs.items():
            for target in panel["targets"]:
                self.assertIn("{{instance}}", target["legendFormat"], title)
                for labels, _ in self.node.query(with_zeros(filled(target["expr"]))):
                    self.assertIn("instance", labels, title)

    def test_legends_leave_out_what_is_always_0(self):
        left_out = 0
        for path in DASHBOARDS:
            for title, panel in panels_of(path.stem).items():
                unit = panel["fieldConfig"]["defaults"]["unit"]
                if panel["type"] != "timeseries" or unit == "percentunit":
                    continue
                for target in panel["targets"]:
                    expression = filled(target["expr"])
                    over_time = f"max_over_time(({with_zeros(expression)})[{WINDOW}:1s])"
                    highest = self.node.query(over_time)
                    for labels, _ in self.node.query(expression):
                        labels.pop("__name__", None)
                        self.assertNotIn((labels, 0), highest, title)
                    left_out += sum(value == 0 for _, value in highest)
        self.assertGreater(left_out, 50)
        self.assertEqual(set(self.shown("overview", "Bytes served by tier")), {"dram", "nvme", "shared"})

    def test_every_rule_works(self):
        found, recorded = [], 0
        for group in self.node.ask("rules")["groups"]:
            for rule in group["rules"]:
                if rule["health"] != "ok":
                    found.append(f"{rule['name']}: {rule['health']} {rule.get('lastError')}")
                if rule["type"] == "recording":
                    recorded += 1
                    unit = "percentunit" if ":ratio" in rule["name"] else ""
                    problems = [*self.problems_of(rule["query"], unit),
                                *self.problems_of(rule["name"], unit)]
                else:  # no alert: an empty answer is right
                    problems = set(self.problems_of(rule["query"])) - {"an empty answer"}
                found += [f"{rule['name']}: {problem}" for problem in problems]
        self.assertGreater(recorded, 3)
        self.assertFalse(found, "\n".join(["", *found]))

    def test_a_wrong_query_is_found(self):
        asked = "sum(terrace_server_requested_tokens_total)"
        found = 'sum(terrace_server_requested_tokens_total{result="found"})'
        served = f"sum by (tier) (rate(terrace_server_served_bytes_total{{tier!='dram'}}[{WINDOW}]))"
        for wrong in ("sum(rate(terrace_server_request_tokens_total[30s])) or vector(0)",
                      'sum(terrace_server_requested_tokens_total{reason="found"}) or vector(0)',
                      'terrace_storage_capacity_bytes{tier="tape"}', f"{found} - {asked}",
                      f"{asked} / {found}", f"0 * {asked} / 0", served):
            self.assertTrue(list(self.problems_of(wrong, "percentunit")), wrong)

    def test_the_counters_are_what_the_engines_report(self):
        reports = [report for load in self.reports for report in load]
        hits = sum(round(report["prefix_hit"] * report["blocks"]) for report in reports)
        self.assertGreater(hits, 100)
        value = self.node.value
        self.assertEqual(value("sum(terrace_server_requested_objects_total)"),
                         sum(report["blocks"] for report in reports))
        self.assertEqual(value('sum(terrace_server_requested_objects_total{result="found"})'), hits)
        self.assertEqual(value('sum(terrace_server_requested_tokens_total{result="found"})'),
                         hits * 512)
        failed = sum(sum(report["fetch_failures"].values()) for report in reports)
        self.assertEqual(value("sum(terrace_server_served_objects_total)"), hits - failed)
        for tier in ("dram", "nvme", "shared"):
            sent = sum(report["tiers"].get(tier, {"bytes": 0})["bytes"] for report in reports)
            self.assertGreater(sent, 0, tier)
            self.assertEqual(value(f'sum(terrace_server_served_bytes_total{{tier="{tier}"}})'), sent)
        clients = {(labels["tenant"], labels["client"]) for labels, _ in
                   self.node.query("terrace_server_loads_total > 0")}
        self.assertEqual(clients, {("chat", "engine-1"), ("chat", "engine-2"), ("agents", "engine-3")})


if __name__ == "__main__":
    unittest.main()
