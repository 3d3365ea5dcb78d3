#!/usr/bin/env python3
"""Goal: every panel of the dashboards and every rule shows a plausible answer for a node under load,
and the dashboards show an outage.
Method: a real Prometheus reads a real node while engines of two tenants use three tiers and miss
some chunks. Then it answers every query. The node's counters are compared with what the engines
report themselves. The same Prometheus reads a cluster, of which first a node and then the
controller is killed. It also reads imitations of a vLLM and an SGLang. A second Prometheus has
copies of all these series for 1,000 nodes and 8,000 engines.

Usage: prometheus_test.py DIRECTORY_OF_PROGRAMS"""
import json
import math
import pathlib
import re
import sys
import time
import unittest

import imitated_engines
import large_fleet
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
SERIES_MAX = 25  # that a legend can show
EMPTY_WITH_IO_URING = "Nodes without io_uring"
SAMPLES_MAX = 50_000_000  # Prometheus' default for what a query holds in memory
GRAFANA_ROUNDING = 1.75  # it rounds the step, so a query has up to so many times its points


def filled(expression, job=".*", window=WINDOW, step="1s", engines=".*"):
    """The expression with a value for each variable of a dashboard."""
    expression = re.sub(r"\$__(rate_interval|range)\b", window, expression)
    expression = expression.replace("$__interval", step).replace("$job", job)
    expression = expression.replace("$engines", engines)
    return re.sub(r'"\$\w+"', '".*"', expression)


def with_zeros(expression):
    """The expression without its filter for series that are always 0, or not among the worst."""
    choice = r"\((?:\w+k\(\d+, )?\w+_over_time\(\(\1\).+"
    filtered = (re.fullmatch(rf"\((.+)\) and {choice}", expression)
                or re.fullmatch(rf"sum \(\((.+)\) unless {choice}", expression))
    return filtered[1] if filtered else expression


def panels_of(name):
    panels = json.loads((ROOT / f"deploy/grafana/dashboards/{name}.json").read_text())["panels"]
    return {panel["title"]: panel for panel in panels if panel["type"] != "row"}


def selectors(expression):
    """(metric, its matchers) of an expression."""
    return re.findall(r"\b((?:vllm|sglang):\w+|(?:\w+:)?terrace_[\w:]+|up)\b(?:\{([^}]*)\})?", expression)


class PrometheusTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = MonitoredCluster(PROGRAMS)
        cls.addClassCleanup(cls.cluster.stop)
        cls.engines = [imitated_engines.ImitatedEngine(name) for name in ("vllm", "sglang")]
        for engine in cls.engines:
            cls.addClassCleanup(engine.stop)
        jobs = cls.cluster.start() | {imitated_engines.JOB: [each.address for each in cls.engines]}
        cls.node = MonitoredNode(PROGRAMS, other_jobs=jobs)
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
        cls.whole_at = cls.moment_with(targets_up=9)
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
        cls.node_dead_at = cls.moment_with(targets_up=8)
        cls.cluster.kill("controller")
        cls.wait_for_value("sum(terrace_cluster_controller_silent)", 2)
        cls.controller_dead_at = cls.moment_with(targets_up=7)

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
                        if (panel["title"], problem) == (EMPTY_WITH_IO_URING, "an empty answer"):
                            continue
                        found.append(f"{path.name}, {panel['title']}: {problem}\n  {target['expr']}")
        self.assertGreater(queries, 50)
        self.assertFalse(found, "\n".join(["", *found]))

    def test_the_overview_shows_a_killed_node_and_the_hits_of_the_client(self):
        titles = "Nodes", "Dead nodes", "Suspect nodes", "Draining nodes", "Leading controllers"
        self.assertEqual(self.numbers(*titles), [4, 0, 0, 0, 1])  # of nine targets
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

    def test_the_overview_begins_with_the_engines_and_counts_no_rank_twice(self):
        right = {"Engines": 2, "Prompt tokens loaded": 0.4, "Prefill time saved": 0.8,
                 "Late loads": 4 / 50, "Declined tokens": 0.2, "Engines cut off": 2}
        self.assertEqual(list(panels_of("overview"))[:6], list(right))
        vllm, sglang = (engine.address for engine in self.engines)
        right = {title: {"": value} for title, value in right.items()} | {
            "Hit tokens by tier": {"dram": 6000, "nvme": 1800, "shared": 200, "documents": 70},
            "Prefill time saved over time": {imitated_engines.JOB: 0.8},
            "Late loads and declined tokens":
                {"late loads": 4 / 50, "declined tokens": 0.2, "failed lookups": 0.02},
            "Second saves": {"sent": 60, "late": 6},
            "Engines with late loads": {vllm: 2, sglang: 2},
            "Nodes that engines do not reach": {vllm: 1, sglang: 1},
        }
        for title, values in right.items():
            shown = self.shown("overview", title, window="3s")  # the engines are older than that
            self.assertEqual(shown.keys(), values.keys(), title)
            for legend, value in values.items():
                self.assertAlmostEqual(shown[legend] / value, 1, delta=0.01, msg=title)
        self.node.asked_at = self.node_dead_at  # which explains the node that they miss
        self.assertEqual(self.numbers("Engines cut off"), [0])

    def test_without_engines_their_panels_say_so(self):
        panels = {title: panel for title, panel in panels_of("overview").items()
                  if "$engines" in panel["targets"][0]["expr"]}
        self.assertGreater(len(panels), 10)
        for title, panel in panels.items():
            self.assertEqual(self.shown("overview", title, engines="other"), {}, title)
            self.assertIn("no engine", panel["fieldConfig"]["defaults"]["noValue"], title)

    def series_of_one_of_each(self):
        """Those that the dashboards read, as if there were one node, client, tenant and member."""
        names = {name for path in DASHBOARDS for panel in panels_of(path.stem).values()
                 for target in panel["targets"] for name, _ in selectors(target["expr"])}
        chosen = f'{{__name__=~"{"|".join(names)}", job!="prometheus"}}'
        found = set()
        for labels in self.node.ask("series", **{"match[]": chosen}):
            labels |= {label: "one" for label in ("instance", "client", "tenant", "node")
                       if label in labels}
            if "backend" in labels:
                labels["backend"] = "epoll"
            if labels["job"] == JOB:
                labels["job"] = "terrace"
            if labels["__name__"] != "up" or labels["job"] == "terrace":
                found.add(tuple(sorted(labels.items())))
        return [dict(labels) for labels in sorted(found)]

    def test_every_panel_stays_readable_in_a_large_fleet(self):
        fleet = large_fleet.LargeFleet(self.series_of_one_of_each())
        self.addCleanup(fleet.stop)
        step = large_fleet.SAMPLE_SECONDS

        def answer_to(expression, is_instant=False):
            expression = expression.replace("$__range", f"{fleet.end - fleet.begin}s")
            return fleet.answer(filled(expression, window=f"{2 * step}s", step=f"{step}s"),
                                is_instant=is_instant)

        def size_of(expression):
            return len(answer_to(expression)["result"])

        self.assertEqual(size_of("terrace_server_sessions"), 1000)
        self.assertEqual(size_of("vllm:terrace_nodes_up or sglang:terrace_nodes_up"), 8000)
        self.assertEqual(size_of("sum by (client) (terrace_server_loads_total)"), 8000)
        self.assertGreater(size_of("topk(12, terrace_server_sessions)"), SERIES_MAX)
        for path in DASHBOARDS:
            for title, panel in panels_of(path.stem).items():
                answers = [answer_to(each["expr"], each.get("instant")) for each in panel["targets"]]
                series = sum(len(each["result"]) for each in answers)
                samples = max(each["stats"]["samples"]["peakSamples"] for each in answers)
                if panel["type"] == "timeseries":
                    points = panel["maxDataPoints"] * GRAFANA_ROUNDING
                    samples *= points / (large_fleet.SAMPLES - 1)
                print("FLEET", path.stem, title, series, round(samples/1e6,1), round(sum(e["stats"]["timings"]["evalTotalTime"] for e in answers),2))
                with self.subTest(f"{path.stem}: {title}"):
                    self.assertIn(series, range(1, 2 if panel["type"] == "stat" else SERIES_MAX + 1))
                    self.assertLess(samples, SAMPLES_MAX)
        named, others = (answer_to(each["expr"], is_instant=True)["result"]
                         for each in panels_of("clients")["Bytes served"]["targets"])
        (whole,) = answer_to("sum(rate(terrace_server_served_bytes_total[2m]))", True)["result"]
        height = sum(float(each["value"][1]) for each in named + others)
        self.assertAlmostEqual(height / float(whole["value"][1]), 1)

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
        graphs = {title: panel for title, panel in panels_of("node").items() if panel["type"] == "timeseries"}
        self.assertGreater(len(graphs), 10)
        for title, panel in graphs.items():
            for target in panel["targets"]:
                self.assertRegex(target["legendFormat"], "{{instance}}|others", title)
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
