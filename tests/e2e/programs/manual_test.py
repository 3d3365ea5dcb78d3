#!/usr/bin/env python3
"""Goal: the manual's tables of options and metrics match the programs, and its links work.
Method: compares the option table with `terraced --help`, and the metrics table with /metrics of
real nodes, in both directions. Tables of the configuration file and RDMA metrics are compared with
the source code, because no node here reports them.

Usage: manual_test.py DIRECTORY_OF_PROGRAMS"""
import json
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import unittest
import urllib.request

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
ROOT = pathlib.Path(__file__).resolve().parents[3]
DOCS = ROOT / "docs"
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}


def table_of(page, heading):
    """Yields (group, cells) of each row of the table below `heading`. A bold row begins a group."""
    text = (DOCS / page).read_text().split(f"\n{heading}\n")[1]
    lines = re.search(r"(?m)(^\|.*\n)+", text)[0].splitlines()[2:]
    group = ""
    for line in lines:
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if cells[0].startswith("**"):
            group = cells[0].strip("*")
        else:
            yield group, cells


def number_of(text):
    """Converts text like `64MiB` to a number. Returns other text unchanged."""
    found = re.fullmatch(r"(\d+)([KMGT]iB|)", text)
    return int(found[1]) * UNITS[found[2]] if found else text


def prose_of(page):
    """The text of a page without its code blocks."""
    return re.sub(r"(?ms)^```.*?^```", "", page.read_text())


def anchors_of(page):
    """The anchors that GitHub makes of the headings of a page."""
    headings = re.findall(r"(?m)^#+ (.*)$", prose_of(page))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def metrics_of(*flags):
    """The metrics of a node with these flags: {name: (type, labels)}. None: it did not start."""
    with tempfile.TemporaryDirectory(prefix="terrace-manual-") as scratch:
        with subprocess.Popen(
                [PROGRAMS / "terraced", "--dev", "--control-port", "0", "--data-port", "0",
                 "--metrics-port", "0", "--data-directory", f"{scratch}/data", "--nvme-bytes",
                 "128MiB", "--dram-bytes", "64MiB", *flags],
                env={"AWS_ACCESS_KEY_ID": "none", "AWS_SECRET_ACCESS_KEY": "none"},
                stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as node:
            ready = node.stdout.readline()
            if not ready:
                return None
            url = f"http://127.0.0.1:{json.loads(ready)['metrics_port']}/metrics"
            try:
                text = urllib.request.urlopen(url, timeout=10).read().decode()
            finally:
                node.terminate()
    served = {}
    for name, kind in re.findall(r"(?m)^# TYPE (\S+) (\S+)$", text):
        labels = set()
        for sample in re.findall(rf"(?m)^{name}(?:_bucket|_sum|_count)?\{{(.*)\}} ", text):
            labels |= set(re.findall(r'(\w+)="', sample)) - {"le", "quantile"}
        if not name.startswith("terrace_vectors_"):  # of the index service inside
            served[name] = (kind, labels)
    return served


class ManualTest(unittest.TestCase):
    def compare(self, what, documented, there):
        """Compares two dictionaries. Reports every row that is missing, surplus or different."""
        wrong = [f"missing row: {name}" for name in there if name not in documented]
        wrong += [f"surplus row: {name}" for name in documented if name not in there]
        wrong += [f"{name}: the table says {documented[name]}, the program {there[name]}"
                  for name in there if documented.get(name, there[name]) != there[name]]
        if wrong:
            self.fail(f"{what}\n" + "\n".join(sorted(wrong)))

    def unique(self, rows):
        rows = list(rows)
        names = [name for name, _ in rows]
        self.assertFalse({name for name in names if names.count(name) > 1}, "rows that stand twice")
        return dict(rows)

    def test_options_are_those_of_the_help(self):
        text = subprocess.run([PROGRAMS / "terraced", "--help"], capture_output=True, text=True,
                              check=True).stdout
        options = {name.replace("-", "_"): number_of(default.strip('"') or "empty")
                   for name, default in re.findall(r"(?m)^  --(\S+) .*\[(.*)\]$", text)}
        self.assertGreater(len(options), 50)
        documented = self.unique((cells[0].strip("`"), number_of(cells[2].strip("`")))
                                 for _, cells in table_of("configure.md", "## Options")
                                 if "[[" not in cells[0])
        self.compare("docs/configure.md and terraced --help", documented, options)

    def test_options_of_the_controller(self):
        self.compare_options("terrace-controller", "controller.md")

    def test_options_of_the_index_service(self):
        self.compare_options("terrace-index", "index-service.md")

    def compare_options(self, program, page):
        text = subprocess.run([PROGRAMS / program, "--help"], capture_output=True,
                              text=True, check=True).stdout
        options = {name.replace("-", "_"): number_of(default.strip('"') or "empty")
                   for name, default in re.findall(r"(?m)^  --(\S+) .*\[(.*)\]$", text)}
        self.assertGreater(len(options), 10)
        documented = self.unique((name, number_of(cells[1].strip("`")))
                                 for _, cells in table_of(page, "## Options")
                                 for name in re.findall(r"`(\w+)`", cells[0]))
        self.compare(f"docs/{page} and {program} --help", documented, options)

    def test_metrics_of_the_controller(self):
        source = (ROOT / "server/controller/controller_metrics.cc").read_text()
        there = dict.fromkeys(re.findall(r'"(terrace_controller_\w+)"', source), "")
        documented = self.unique((cells[0].strip("`"), "")
                                 for _, cells in table_of("controller.md", "## Metrics"))
        self.compare("docs/controller.md and its metrics", documented, there)

    def test_metrics_of_the_index_service(self):
        source = "".join(path.read_text() for path in (ROOT / "server/index").glob("*.cc"))
        there = dict.fromkeys(re.findall(r'"(terrace_vectors_\w+)"', source), "")
        documented = self.unique((cells[0].strip("`"), "")
                                 for _, cells in table_of("index-service.md", "## Metrics"))
        self.compare("docs/index-service.md and its metrics", documented, there)

    def test_options_of_the_file_alone(self):
        source = (ROOT / "server/service/tenant_config.cc").read_text()
        node = (ROOT / "server/node/config/config.cc").read_text()
        source = source.replace("{limit_name,", "{" + re.search(r'kRateName\[\] = ("\w+")', node)[1] + ",")
        there = {}
        for table, body in re.findall(r"\n[^\n]* (\w+)_words\([^)]*\w+\* \w+\) \{\n(.*?)\n\}", source, re.S):
            there |= {f"[[{table}]] {word}": "" for word in re.findall(r'\{"(\w+)",', body)}
        self.assertGreater(len(there), 3)
        documented = self.unique((cells[0].strip("`"), "")
                                 for _, cells in table_of("configure.md", "## Options")
                                 if "[[" in cells[0])
        self.compare("docs/configure.md and server/service/tenant_config.cc", documented, there)

    def documented_metrics(self, only_with=None):
        """The documented metrics of every node, or those of one option."""
        rows = self.unique((cells[0].strip("`"), (group, cells[1], set(re.findall(r"`(\w+)`", cells[3]))))
                           for group, cells in table_of("monitoring.md", "## Metrics"))
        wanted = f"Only with `{only_with}`"
        return {name: (kind, labels) for name, (group, kind, labels) in rows.items()
                if (group == wanted if only_with else not group.startswith("Only with"))}

    def test_metrics_are_those_of_a_node(self):
        self.compare("docs/monitoring.md and /metrics", self.documented_metrics(), metrics_of())

    def test_metrics_of_a_bucket(self):
        with socket.socket() as closed:  # bound but not listening, like a server that is down
            closed.bind(("127.0.0.1", 0))
            served = metrics_of("--shared-s3", f"http://127.0.0.1:{closed.getsockname()[1]}/bucket",
                                "--shared-bytes-max", "1GiB", "--shared-timeout-ms", "1000")
        if served is None:
            self.skipTest("built without S3")
        self.compare("docs/monitoring.md and /metrics with shared_s3",
                     self.documented_metrics() | self.documented_metrics("shared_s3"), served)

    def test_metrics_with_tls(self):
        with tempfile.TemporaryDirectory(prefix="terrace-manual-") as scratch:
            key, certificate = f"{scratch}/key", f"{scratch}/certificate"
            subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt",
                            "ec_paramgen_curve:prime256v1", "-nodes", "-subj", "/CN=node", "-keyout",
                            key, "-out", certificate], check=True, capture_output=True)
            served = metrics_of("--tls-certificate", certificate, "--tls-key", key)
        self.compare("docs/monitoring.md and /metrics with tls_certificate",
                     self.documented_metrics() | self.documented_metrics("tls_certificate"), served)

    def test_metrics_of_rdma(self):
        source = (ROOT / "server/node/metrics/metrics.cc").read_text()
        body = re.search(r"void add_rdma\(.*?\n}", source, re.S)[0]
        counters, gauges = (re.findall(r'\{"(\w+)",', part) for part in body.split("}},", 1))
        there = {f"terrace_transport_{name}_total": ("counter", {"transport"}) for name in counters}
        there |= {f"terrace_transport_{name}": ("gauge", {"transport"}) for name in gauges}
        self.assertGreater(len(there), 9)
        others = self.documented_metrics()  # includes those that other transports have, too
        self.compare("docs/monitoring.md and server/node/metrics/metrics.cc",
                     self.documented_metrics("rdma"),
                     {name: what for name, what in there.items() if name not in others})

    def test_pages_name_metrics_that_exist(self):
        known = {cells[0].strip("`") for _, cells in table_of("monitoring.md", "## Metrics")}
        for page in sorted(DOCS.glob("*.md")):
            named = re.findall(r"\bterrace_(?:server|storage|transport)_[a-z0-9_]*[a-z0-9]", page.read_text())
            self.assertFalse(set(named) - known, page.name)

    def test_links_lead_to_files_and_headings(self):
        links = [(page, link) for page in sorted([*ROOT.glob("*.md"), *DOCS.glob("*.md")])
                 for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", prose_of(page))]
        self.assertGreater(len(links), 100)
        broken = []
        for page, link in links:
            name, _, anchor = link.partition("#")
            target = page.parent / name if name else page
            if not target.exists() or (anchor and anchor not in anchors_of(target)):
                broken.append(f"{page.name}: {link}")
        self.assertEqual(broken, [])


if __name__ == "__main__":
    unittest.main()
