"""The tables and the chart of docs/results.md, from the output of tools/bench-all."""

import re
from xml.sax.saxutils import escape

from manual.pages import ROOT, rows_below, table

OUTPUT = ROOT / "tools/bench/measurements.md"
CHART = ROOT / "docs/images/peers.svg"

# For each row of a table: its title, the benchmark, and how that benchmark's rows begin.
_MOONCAKE = (
    ("Objects of 2 MiB over TCP", "TCP:"),
    ("Objects of 2 MiB on the same host", "same host:"),
    ("70B over TCP, each block contiguous", "70B over TCP, contiguous blocks:"),
    ("70B over TCP, a block's layers apart", "70B over TCP, layers apart:"),
)
_CEILINGS = (
    ("Fetch from DRAM over TCP", "fetch-tcp", "Raw sockets", "raw socket"),
    ("Fetch from DRAM over TLS", "fetch-tls", "OpenSSL over a socket", "OpenSSL over"),
    ("Fetch from DRAM over shared memory", "fetch-shm", "`memcpy` on two threads", "memcpy"),
    ("Fetch from DRAM over software RDMA", "fetch-rdma", "`ib_write_bw`", "ib_write_bw"),
    ("Fetch from NVMe over TCP", "fetch-nvme", "fio and sockets together", "fio and raw sockets"),
    ("Put to DRAM over TCP", "put-dram", "Raw sockets", "raw socket"),
    ("Durable put to NVMe over TCP", "put-nvme", "fio", "fio 1 MiB write"),
)
_CONNECTOR = (
    ("Load from DRAM on the same host", "cpu-shm: load"),
    ("Load from DRAM over TCP", "cpu-tcp: load"),
    ("Load from NVMe on the same host", "cpu-shm-nvme: load"),
    ("Save to DRAM on the same host", "cpu-shm: save"),
)
_HOST = (
    ("Load from DRAM on the same host", "load from views"),
    ("Load from DRAM over TCP", "load over TCP"),
    ("Load from NVMe on the same host", "load from NVMe"),
    ("Save with full tiers", "save with full tiers"),
)


def _figure(benchmark: str, begin: str) -> float:
    """The highest figure of the rows that begin like this."""
    rows = rows_below(OUTPUT.read_text(), f"<!-- {benchmark} -->")
    cells = [re.match(r"\**([\d,.]+)", row[1]) for row in rows if row[0].startswith(begin)]
    if not (figures := [float(cell[1].rstrip(",").replace(",", "")) for cell in cells if cell]):
        raise ValueError(f"{OUTPUT.name}: {benchmark} has no figure for {begin}")
    return max(figures)


def _commit(benchmark: str) -> str:
    found = re.search(rf"<!-- {benchmark} -->\n.* commit (.*):\n", OUTPUT.read_text())
    if not found:
        raise ValueError(f"{OUTPUT.name}: {benchmark} names no commit")
    return found[1]


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 20 else f"{value:.1f}" if value >= 1 else f"{value:.2f}"


def _mooncake() -> list[tuple[str, float, float]]:
    return [
        (title, _figure("mooncake", f"{row} Terrace"), _figure("mooncake", f"{row} Mooncake"))
        for title, row in _MOONCAKE
    ]


def _peers() -> str:
    rows = [
        (title, _number(ours), "Mooncake Store", _number(theirs), _commit("mooncake"))
        for title, ours, theirs in _mooncake()
    ]
    for title, row in (("LMCache loads", "load"), ("LMCache stores", "store")):
        for peer in ("files", "Redis"):
            ours, theirs = (_figure("lmcache", f"{row}, {who}, GB/s") for who in ("Terrace", peer))
            name = f"LMCache's backend for {peer}"
            rows.append((title, _number(ours), name, _number(theirs), _commit("lmcache")))
    return table(("Work", "Terrace (GB/s)", "Peer", "Peer (GB/s)", "Commit"), rows)


def _vllm() -> str:
    rows = [
        (store, _number(_figure("vllm", f"first token, warm, {store}")), _commit("vllm"))
        for store in ("Terrace", "vLLM's offloading", "LMCache")
    ]
    return table(("Store", "Time to first token of a stored prefix (ms)", "Commit"), rows)


def _ceilings() -> str:
    rows = [
        (title, _number(_figure(of, "Terrace")), name, _number(_figure(of, row)), _commit(of))
        for title, of, name, row in _CEILINGS
    ]
    return table(("Work", "Terrace (GB/s)", "Ceiling", "Ceiling (GB/s)", "Commit"), rows)


def _connector() -> str:
    rows = []
    for title, row in _CONNECTOR:
        large = _figure("engine-shapes", f"{row} of large chunks")
        rate = large * _figure("engine-shapes", f"{row}, 70B")  # which is relative to large chunks
        rows.append((title, _number(rate), _commit("engine-shapes")))
    return table(("Work", "Measured throughput of one rank (GB/s)", "Commit"), rows)


def _host() -> str:
    rows = [
        (title, _number(_figure("host", f"{row}: extrapolated")), _commit("host"))
        for title, row in _HOST
    ]
    return table(("Work", "Extrapolated limit of one node (GB/s)", "Commit"), rows)


TABLES = {
    "peers": _peers,
    "vllm": _vllm,
    "ceilings": _ceilings,
    "connector": _connector,
    "host": _host,
}


def chart() -> str:
    """Pairs of bars, as SVG."""
    rows, left, pitch, longest = _mooncake(), 270, 52, 300
    scale = longest / max(max(ours, theirs) for _, ours, theirs in rows)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{48 + pitch * len(rows)}"'
        ' font-family="sans-serif" font-size="13" fill="#222">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        '<text x="10" y="22" font-weight="bold">Loads from DRAM in GB/s (higher is better)</text>',
    ]
    for number, (title, ours, theirs) in enumerate(rows):
        top = 42 + number * pitch
        parts.append(f'<text x="10" y="{top + 24}">{escape(title)}</text>')
        for y, name, value, color in (
            (top, "Terrace", ours, "#1f6fb2"),
            (top + 20, "Mooncake Store", theirs, "#9aa3ab"),
        ):
            width = round(value * scale)
            parts += [
                f'<rect x="{left}" y="{y}" width="{width}" height="18" fill="{color}"/>',
                f'<text x="{left + width + 6}" y="{y + 14}">{_number(value)} {name}</text>',
            ]
    return "\n".join([*parts, "</svg>\n"])
