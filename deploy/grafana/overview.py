"""The first dashboard: does the cache help, and what limits it?"""
from grafana_foundation_sdk.builders import dashboard

import cluster
import engines
from panels import NONE_IS_GOOD, lines, number
from queries import (
    SHOWN,
    hit_ratio,
    mean,
    rate,
    ratio,
    saved_per_load,
    series,
    total,
    unless_always_zero,
)

# What a put or a request can be refused for, without what the client did wrong or gave up.
REFUSED_PUTS = 'reason=~"space|quota|in_flight|device|device_failed"'
# NOT_FOUND: the object was evicted after its lookup. CANCELLED: the client did not want it any more.
FAILED = 'reason!~"NOT_FOUND|CANCELLED"'
SHARE_THAT_HURTS = [(0, "green"), (0.001, "orange"), (0.01, "red")]
HITS = [(0, "red"), (0.1, "orange"), (0.3, "green")]


def refused_share() -> str:
    refused = rate("terrace_storage_puts_refused_total", REFUSED_PUTS, over=SHOWN)
    stored = rate("terrace_storage_puts_committed_total", over=SHOWN)
    known = rate("terrace_storage_puts_deduplicated_total", over=SHOWN)
    return ratio(refused, f"({refused} + {stored} + {known})")


def failed_share() -> str:
    failed = f'({rate("terrace_server_fetch_misses_total", FAILED, over=SHOWN)} or vector(0))'
    served = rate("terrace_server_fetch_hits_total", over=SHOWN)
    return ratio(failed, f"({failed} + {served})")


def add_answers(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("What do the nodes find and serve?"))
    board.with_panel(number(
        "Tokens found now", "The share of the last five minutes, which shows an outage at once.",
        "percentunit", hit_ratio(over="5m"), HITS, 4))
    board.with_panel(number(
        "Tokens found", "Of the tokens of all prompts, the share that engines could load from any "
                        "node: the prefix up to the first missing block.",
        "percentunit", hit_ratio(over=SHOWN), HITS, 4))
    board.with_panel(number(
        "Time to first token saved",
        "Average per load: the time to compute the tokens, less the time to load them. Red: loading "
        "is slower than computing.",
        "s", saved_per_load(over=SHOWN), [(0, "red"), (1e-9, "green")]))
    computing = rate("terrace_server_saved_computation_seconds_total", over=SHOWN)
    board.with_panel(number(
        "Computation avoided",
        "Engine time that the served tokens would have taken, per second, as the nodes estimate it.",
        "suffix: s/s", computing, [(0, "blue"), (1, "green")], 5))
    board.with_panel(number(
        "Served", "Bytes per second that engines received from the cache, from all tiers.",
        "binBps", rate("terrace_server_served_bytes_total", over=SHOWN), [(0, "blue")], 5))


def add_limits(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("What limits it?"))
    board.with_panel(number(
        "Puts refused", "Share of the puts that the node could not store, so that they will be missed.",
        "percentunit", refused_share(), SHARE_THAT_HURTS))
    board.with_panel(number(
        "Loads failed", "Share of the objects that were there, but did not arrive in time or whole.",
        "percentunit", failed_share(), SHARE_THAT_HURTS))
    board.with_panel(number(
        "Requests refused", "Requests per second that the nodes refused because of overload.",
        "reqps", rate("terrace_server_overload_refusals_total", over=SHOWN), NONE_IS_GOOD))
    unusable = 'health=~"fenced|missing"'
    board.with_panel(number(
        "Failed devices", "NVMe devices that are fenced or missing, and shared tiers that are fenced.",
        "short", f'({total("terrace_storage_device_health", unusable)} or vector(0)) + '
                 f'{total("terrace_storage_shared_fenced")}', [(0, "green"), (1, "red")]))


def add_hits(board: dashboard.Dashboard) -> None:
    def hits(cache: str, window: str = 'window="1h"') -> str:
        return mean("terrace_server_window_hit_ratio", window, f'cache="{cache}"', by="window")

    board.with_panel(lines(
        "Hits, and those of other caches",
        "Of the keys of the last hour, the share that clients could load, with LRU order, and with twice "
        "the memory. Best possible: an unlimited cache, by window. Average of the nodes. While a node "
        "does worse than LRU, it evicts in LRU order.",
        "percentunit", [(hits("this"), "this cache"), (hits("lru"), "LRU"),
                        (hits("twice"), "twice the memory"),
                        (hits("unlimited", 'window=~".+"'), "best possible, {{window}}"),
                        (unless_always_zero(f'avg ({series("terrace_storage_lru_order")})'),
                         "nodes in LRU order")]))


def add_lines(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("Over time"))
    board.with_panel(lines(
        "Tokens found over time", "Of the tokens of all prompts, the share that engines could load.",
        "percentunit", [(hit_ratio(), "found")], HITS))
    board.with_panel(cluster.missing_nodes())
    board.with_panel(lines(
        "Tokens asked for", "Tokens per second that the cache had, and those that engines computed.",
        "cps", [(rate("terrace_server_requested_tokens_total", by="result"), "{{result}}")],
        stacked=True))
    add_hits(board)
    board.with_panel(lines(
        "Bytes served by tier", "Where the bytes came from that engines received.",
        "binBps", [(rate("terrace_server_served_bytes_total", by="tier"), "{{tier}}")],
        stacked=True))
    board.with_panel(lines(
        "Hits by quality",
        "Blocks per second that engines could load. Plain: whole chunks. Exact: a hot and a cold part. "
        "Hot: the hot part alone, which is approximate.",
        "cps", [(rate("terrace_server_hit_blocks_total", by="quality"), "{{quality}}")],
        stacked=True))
    board.with_panel(lines(
        "Bytes saved", "Bytes per second by which hits of hot and cold parts were smaller than whole chunks.",
        "binBps", [(rate("terrace_server_saved_bytes_total"), "saved")]))
    board.with_panel(lines(
        "Why keys were missed",
        "Evicted: the tiers are too small. Unknown: never stored here, or forgotten since.",
        "cps", [(rate("terrace_storage_key_misses_total", by="reason"), "{{reason}}")],
        stacked=True))
    board.with_panel(lines(
        "Evictions by tier", "Objects per second that left a tier because it needed the space.",
        "cps", [(rate("terrace_storage_evictions_total", by="tier"), "{{tier}}")]))
    board.with_panel(lines(
        "Refused", "Puts and requests per second that the nodes refused, by reason and priority.",
        "cps", [(rate("terrace_storage_puts_refused_total", by="reason"), "put: {{reason}}"),
                (rate("terrace_server_overload_refusals_total", by="lane"), "overload: {{lane}}")],
        NONE_IS_GOOD))
    board.with_panel(lines(
        "Failed", "Objects per second that were not delivered, by status code. NOT_FOUND: evicted "
                  "after the lookup.",
        "cps", [(rate("terrace_server_fetch_misses_total", by="reason"), "{{reason}}"),
                (rate("terrace_storage_quarantined_objects_total"), "damaged")], NONE_IS_GOOD))


def add_panels(board: dashboard.Dashboard) -> None:
    engines.add_panels(board)
    cluster.add_state(board)
    add_answers(board)
    add_limits(board)
    add_lines(board)
