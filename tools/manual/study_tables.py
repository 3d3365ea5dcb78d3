"""The tables of docs/results.md whose figures come from studies, which print text."""

import re
import statistics

from manual.pages import rows_below, table
from manual.results import FIGURE, OUTPUT, reports

_POLICIES = {
    "learned": "**Terrace's learned policy**",
    "lru": "LRU",
    "s3-fifo": "S3-FIFO (Yang et al. 2023)",
    "arc": "ARC (Megiddo and Modha 2003)",
    "w-tinylfu": "W-TinyLFU (Einziger et al. 2017)",
    "workload-aware": "Workload-aware (KVCache Cache in the Wild, ATC 2025)",
    "belady": "Belady's upper bound, which knows the future",
}
_CAPACITIES = (  # the study, its trace, and the capacity in percent
    ("eviction-chats", "Conversations", 1),
    ("eviction-chats", "Conversations", 5),
    ("eviction-chats", "Conversations", 20),
    ("eviction-agents", "Agents", 1),
    ("eviction-agents", "Agents", 5),
)
_ENCODINGS = {
    "plain": "`plain`",
    "exact": "`exact`",
    "fp8": "A cast to fp8, for comparison",
    "hot": "`hot`",
    "hot-kvzip": "`hot` with KVzip's scores for each head",
    "hot-kvzip-token": "`hot` with one score for each token",
    "small": "PCA compression",
}
_REPAIRS = {
    "full": "Full prefill",
    "query": "`query`, 15 %",
    "epic": "`epic`",
    "cacheblend": "`cacheblend`, 15 %",
    "none": "`none`",
    "kvlink": "`kvlink`, without its fine-tuning",
}
_NUMBER = rf" +({FIGURE})"


def _lines(study: str, pattern: str) -> list[tuple[str, ...]]:
    """The groups of each line of the study's output that begins with the pattern."""
    output = reports()[study]
    if not (lines := [found.groups() for found in re.finditer(f"(?m)^ *{pattern}", output)]):
        raise ValueError(f"{OUTPUT.name}: {study} has no line that begins with {pattern}")
    return lines


def _line(study: str, pattern: str) -> tuple[str, ...]:
    return _lines(study, pattern)[0]


def _rounded(figure: str, decimals: int = 1) -> str:
    return f"{float(figure):.{decimals}f}"


def _sglang() -> str:
    rows = []
    for tokens, pages in ((1, "1, SGLang's default"), (64, "64")):
        for adapter, title in (("linker", "Linker"), ("backend", "HiCache backend")):
            figures = [
                _line("sglang-hit", f"pages of {tokens}, {adapter}: {clock}, ms:{_NUMBER}")[0]
                for clock in ("SGLang's threads", "all threads", "clock")
            ]
            rows.append((pages, title, *(_rounded(figure, 0) for figure in figures)))
    head = (
        "Tokens of a page", "[Adapter](engines/sglang.md)", "CPU time of SGLang's threads (ms)",
        "CPU time of all threads (ms)", "Duration (ms)",
    )  # fmt: skip
    return table(head, rows)


def _overlapped_loading() -> str:
    seconds = f"{_NUMBER} s"
    lines = _lines("split-loads", rf"([\d.]+){seconds * 3} +\d+% +\d+{_NUMBER * 2}")
    links, computed, loaded, chosen, killed, frozen = zip(*lines, strict=True)
    worse = (max(faults, key=float) for faults in zip(killed, frozen, strict=True))
    rows = [
        ("First token by computing, s", *map(_rounded, computed)),
        ("By loading, s (the last two are calculated)", *map(_rounded, loaded)),
        ("**By the connector's choice**, s, median of three", *map(_rounded, chosen)),
        ("With a node that is killed or frozen ÷ prefill time, worse of two", *worse),
    ]
    return table(("Time to load everything ÷ prefill time", *links), rows)


def _prefix_hit_rate(study: str, policy: str, capacity: int) -> str:
    _block_hits, prefix_hits = _line(study, rf"{policy} +{capacity}\.00 +[\d,]+{_NUMBER * 2}")
    return _rounded(prefix_hits)


def _eviction() -> str:
    rows = [
        (title, *(_prefix_hit_rate(study, policy, capacity) for study, _, capacity in _CAPACITIES))
        for policy, title in _POLICIES.items()
    ]
    columns = (f"{trace}, capacity {capacity} %" for _, trace, capacity in _CAPACITIES)
    return table(("Prefix hit rate (%)", *columns), rows)


def _cluster_hits() -> str:
    rows = []
    for requests in ("1", "64"):
        figures = [
            _line("cluster-hits", f"{requests} +{nodes} +{policy}{_NUMBER}")[0]
            for nodes in (1, 8)
            for policy in ("lru", "learned")
        ]
        rows.append((requests, *map(_rounded, figures)))
    head = (
        "Concurrent requests", "One node, LRU", "One node, default policy", "Eight nodes, LRU",
        "Eight nodes, default policy",
    )  # fmt: skip
    return table(head, rows)


def _node_loss() -> str:
    events = ("% that remain at once: worst node dies", "mean node dies", "join", "drain")
    by_prompt, by_hash = zip(*(_line("node-loss", e + _NUMBER * 2) for e in events), strict=True)
    rows = [
        ("**Terrace: each prompt on one node**", *(_rounded(each, 0) for each in by_prompt)),
        ("Each block by its hash", *(_rounded(each, 0) for each in by_hash)),
    ]
    head = (
        "Placement", "Hits that remain at once if the worst node dies (%)",
        "If the average node dies (%)", "If a node joins (%)", "If a node drains (%)",
    )  # fmt: skip
    return table(head, rows)


def _compression() -> str:
    measured = {row[0]: row for row in rows_below(OUTPUT.read_text(), "<!-- quality -->")}
    rows = []
    for encoding, title in _ENCODINGS.items():
        _, bits, with_exact_blocks, divergence, _, _, correct, _ = measured[encoding]
        sizes = map(_rounded, (bits, with_exact_blocks))
        rows.append((title, *sizes, divergence.replace("+-", "±"), correct))
    head = (
        "Encoding", "Bits per value", "With the exact blocks",
        "KL divergence from exact KV (0.001 nat, ± standard error)", "Correct answers of 48",
    )  # fmt: skip
    return table(head, rows)


def _repairs() -> str:
    times = _lines("document-speed", r"(\w+)" + f"{_NUMBER} s" * 3)
    medians = {method: f"{statistics.median(map(float, rounds)):.1f}" for method, *rounds in times}
    rows = []
    for method, title in _REPAIRS.items():
        correct, divergence = _line("document-quality", f"{method}{_NUMBER} of 90{_NUMBER}")
        rows.append((title, correct, divergence, medians.get(method, "not measured")))
    head = (
        "Method", "Correct answers of 90", "KL divergence from a full prefill (nat)",
        "Time to first token (s)",
    )  # fmt: skip
    return table(head, rows)


PARTS = {
    "sglang": _sglang,
    "overlapped-loading": _overlapped_loading,
    "eviction": _eviction,
    "cluster-hits": _cluster_hits,
    "node-loss": _node_loss,
    "compression": _compression,
    "repairs": _repairs,
}
