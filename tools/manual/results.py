"""The tables and charts of docs/results.md, from the output of tools/bench-all."""

import pathlib
import re
from typing import NamedTuple
from xml.sax.saxutils import escape

from manual.pages import ROOT, escaped, rows_below, table

OUTPUT = ROOT / "tools/bench/measurements.md"
IMAGES = ROOT / "docs/images"
# The benchmarks and studies that the page quotes.
SOURCES = (
    "mooncake", "lmcache", "vllm", "fetch-tcp", "fetch-tls", "fetch-shm", "fetch-rdma",
    "fetch-nvme", "put-dram", "put-nvme", "small-shm", "engine-shapes", "host", "sglang-hit",
    "split-loads", "eviction-chats", "eviction-agents", "cluster-hits",
    "node-loss", "hot-cold-hits", "quality", "document-speed", "document-quality", "semantic-prose",
    "semantic-cache", "semantic-answers",
)  # fmt: skip

_REPORT = re.compile(r"(?ms)^<!-- ([\w-]+) -->\n(.*?)^<!-- end -->")
FIGURE = r"[\d.]+(?:e[+-]\d+)?"  # a report writes 1,040 as 1.04e+03
_MISSED_MARK = re.compile(r"^MISSED|, missed\*\*")
_MISSED_ROW = re.compile(r"\| (.*) \| \*\*(\S+), missed\*\* \| (.*) \|")
_MISSED_LINE = re.compile(r"MISSED +(.*): (\S+) \((at \w+ \S+)\)")

# For each row of a table: its title, the benchmark, and how that benchmark's rows begin.
_MOONCAKE = (
    ("Objects of 2 MiB over TCP", "TCP:"),
    ("Objects of 2 MiB on the same host", "same host:"),
    ("70B over TCP, each block contiguous", "70B over TCP, contiguous blocks:"),
    ("70B over TCP, layers apart (vLLM's default)", "70B over TCP, layers apart:"),
)
_CEILINGS = (
    ("Fetch from DRAM over TCP", "fetch-tcp", "Raw sockets", "raw socket"),
    ("Fetch from DRAM over TLS", "fetch-tls", "OpenSSL over a socket", "OpenSSL over"),
    ("Fetch from DRAM over shared memory", "fetch-shm", "`memcpy` on two threads", "memcpy"),
    ("Fetch from DRAM over software RDMA", "fetch-rdma", "`ib_write_bw`", "ib_write_bw"),
    ("Fetch from NVMe over TCP", "fetch-nvme", "fio", "fio 1 MiB read"),
    ("Put to DRAM over TCP", "put-dram", "Raw sockets", "raw socket"),
    ("Durable put to NVMe over TCP", "put-nvme", "fio", "fio 1 MiB write"),
)
_CONNECTOR = (  # the rows of engine-shapes, and of host
    ("Load from DRAM on the same host", "cpu-shm: load", "load from views"),
    ("Load from DRAM over TCP", "cpu-tcp: load", "load over TCP"),
    ("Load from NVMe on the same host", "cpu-shm-nvme: load", "load from NVMe"),
    ("Save on the same host", "cpu-shm: save", "save with full tiers"),
)


class Pair(NamedTuple):
    """Throughputs in GB/s. `other` names a peer or a ceiling."""

    work: str
    ours: float
    other: str
    theirs: float


def _figure(benchmark: str, begin: str) -> float:
    """The highest figure of the rows that begin like this."""
    rows = rows_below(OUTPUT.read_text(), f"<!-- {benchmark} -->")
    cells = [row[1].replace(",", "") for row in rows if row[0].startswith(begin)]
    matches = [re.match(rf"\**({FIGURE})", cell) for cell in cells]
    if not (figures := [float(match[1]) for match in matches if match]):
        raise ValueError(f"{OUTPUT.name}: {benchmark} has no figure for {begin}")
    return max(figures)


def _origin() -> str:
    """ValueError: the page would mix commits or machines."""
    output, names = OUTPUT.read_text(), dict[str, list[str]]()
    for name in SOURCES:
        found = re.search(rf"<!-- {name} -->\n`.*` on (.*):\n", output)
        names.setdefault(found[1] if found else "no output", []).append(name)
    if len(names) > 1:
        listed = "; ".join(f"{', '.join(each)}: {origin}" for origin, each in names.items())
        raise ValueError(f"{OUTPUT.name} mixes runs, so run tools/bench-all --results: {listed}")
    return f"The figures were measured on **{next(iter(names))}**.\n"


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 20 else f"{value:.1f}" if value >= 1 else f"{value:.2f}"


def _mooncake() -> list[Pair]:
    return [
        Pair(
            work,
            _figure("mooncake", f"{row} Terrace"),
            "Mooncake Store",
            _figure("mooncake", f"{row} Mooncake"),
        )
        for work, row in _MOONCAKE
    ]


def _lmcache() -> list[Pair]:
    return [
        Pair(
            f"LMCache {row}s",
            _figure("lmcache", f"{row}, Terrace, GB/s"),
            f"LMCache's backend for {peer}",
            _figure("lmcache", f"{row}, {peer}, GB/s"),
        )
        for row in ("load", "store")
        for peer in ("files", "Redis")
    ]


def _ceilings() -> list[Pair]:
    return [
        Pair(work, _figure(of, "Terrace"), name, _figure(of, row))
        for work, of, name, row in _CEILINGS
    ]


def _pairs(other: str, pairs: list[Pair]) -> str:
    rows = [(each.work, _number(each.ours), each.other, _number(each.theirs)) for each in pairs]
    return table(("Work", "Terrace (GB/s)", other, f"{other} (GB/s)"), rows)


def _vllm() -> str:
    rows = [
        (store, _number(_figure("vllm", f"first token, warm, {store}")))
        for store in ("Terrace", "vLLM's offloading", "LMCache")
    ]
    return table(("Store", "Time to first token of a stored prefix (ms)"), rows)


def _connector() -> str:
    rows = []
    for work, row, host_row in _CONNECTOR:
        large = _figure("engine-shapes", f"{row} of large chunks")
        rate = large * _figure("engine-shapes", f"{row}, 70B")  # which is relative to large chunks
        rows.append((work, _number(rate), _number(_figure("host", f"{host_row}: extrapolated"))))
    head = ("Work", "Measured throughput of one rank (GB/s)", "Extrapolated limit of a node (GB/s)")
    return table(head, rows)


def reports() -> dict[str, str]:
    """The text of each report, by the name of its benchmark."""
    return dict(_REPORT.findall(OUTPUT.read_text()))


def lines_with_misses(report: str) -> list[str]:
    return list(filter(_MISSED_MARK.search, report.splitlines()))


def _missed() -> str:
    """Of all reports, also those that the page does not quote."""
    rows = []
    for name, report in reports().items():
        for line in lines_with_misses(report):
            if not (found := _MISSED_ROW.fullmatch(line) or _MISSED_LINE.fullmatch(line)):
                raise ValueError(f"{OUTPUT.name}: {name} has a miss in an unknown form: {line}")
            what, value, target = found.groups()
            rows.append((f"`{name}`", escaped(what), value, target))
    return table(("Benchmark", "Figure", "Measured", "Target"), rows)


PARTS = {
    "origin": _origin,
    "peers": lambda: _pairs("Peer", _mooncake() + _lmcache()),
    "vllm": _vllm,
    "ceilings": lambda: _pairs("Ceiling", _ceilings()),
    "connector": _connector,
    "missed": _missed,
}


def _chart(title: str, pairs: list[Pair]) -> str:
    """Two bars for each pair, as SVG."""
    left, pitch, longest = 290, 52, 300
    scale = longest / max(max(each.ours, each.theirs) for each in pairs)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="780" height="{48 + pitch * len(pairs)}"'
        ' font-family="sans-serif" font-size="13" fill="#222">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="10" y="22" font-weight="bold">{title} in GB/s (higher is better)</text>',
    ]
    for number, pair in enumerate(pairs):
        top = 42 + number * pitch
        parts.append(f'<text x="10" y="{top + 24}">{escape(pair.work)}</text>')
        for y, name, value, color in (
            (top, "Terrace", pair.ours, "#1f6fb2"),
            (top + 20, pair.other.replace("`", ""), pair.theirs, "#9aa3ab"),
        ):
            width = round(value * scale)
            parts += [
                f'<rect x="{left}" y="{y}" width="{width}" height="18" fill="{color}"/>',
                f'<text x="{left + width + 6}" y="{y + 14}">{_number(value)} {name}</text>',
            ]
    return "\n".join([*parts, "</svg>\n"])


def charts() -> dict[pathlib.Path, str]:
    return {
        IMAGES / "peers.svg": _chart("Loads from DRAM", _mooncake()),
        IMAGES / "ceilings.svg": _chart("Throughput beside the machine's ceiling", _ceilings()),
    }
