"""Who uses the cache, and whom it helps: one dashboard by tenant and one by client."""
from grafana_foundation_sdk.builders import dashboard

from panels import NEUTRAL, bars, lines
from queries import SHOWN, hit_ratio, rate, saved_per_load
from worst import Worst


def add_panels(board: dashboard.Dashboard, label: str) -> None:
    """`label` is `tenant` or `client`. The dashboard has a variable of this name."""
    chosen = f'{label}=~"${label}"'
    legend = f"{{{{{label}}}}}"
    board.with_row(dashboard.Row("Does the cache help them?"))
    board.with_panel(bars(
        "Tokens found", f"Share of the tokens that each {label} asked for and the cache had.",
        "percentunit", [(hit_ratio(chosen, by=label, over=SHOWN), legend)],
        [(0, "red"), (0.1, "orange"), (0.3, "green")], most=1, worst=Worst.LOWEST))
    board.with_panel(bars(
        "Time to first token saved", "Average per load: computing time avoided, less loading time.",
        "s", [(saved_per_load(chosen, by=label, over=SHOWN), legend)],
        [(0, "red"), (1e-9, "green")], worst=Worst.LOWEST))
    board.with_panel(lines(
        "Tokens found over time", f"Share of the tokens that each {label} asked for.",
        "percentunit", [(hit_ratio(chosen, by=label), legend)],
        [(0, "red"), (0.1, "orange"), (0.3, "green")], worst=Worst.LOWEST))
    board.with_panel(lines(
        "Computation avoided", "Engine time that the served tokens would have taken, per second.",
        "suffix: s/s", [(rate("terrace_server_saved_computation_seconds_total", chosen, by=label), legend)]))
    board.with_row(dashboard.Row("What do they use?"))
    board.with_panel(lines(
        "Tokens asked for", f"Tokens per second that each {label} looked up.",
        "cps", [(rate("terrace_server_requested_tokens_total", chosen, by=label), legend)],
        NEUTRAL, stacked=True))
    board.with_panel(lines(
        "Bytes served", f"Bytes per second that each {label} received.",
        "binBps", [(rate("terrace_server_served_bytes_total", chosen, by=label), legend)],
        NEUTRAL, stacked=True))
    board.with_panel(lines(
        "Bytes served by tier", f"Bytes per second that the chosen {label}s received, by tier.",
        "binBps", [(rate("terrace_server_served_bytes_total", chosen, by="tier"), "{{tier}}")],
        NEUTRAL, stacked=True))
    board.with_panel(lines(
        "Hits by quality", f"Blocks per second that the chosen {label}s could load. Hot is approximate.",
        "cps", [(rate("terrace_server_hit_blocks_total", chosen, by="quality"), "{{quality}}")],
        NEUTRAL, stacked=True))
    board.with_panel(lines(
        "Bytes saved", f"Bytes per second that hot and cold parts saved each {label} in its hits.",
        "binBps", [(rate("terrace_server_saved_bytes_total", chosen, by=label), legend)],
        NEUTRAL, stacked=True))
    waiting = rate("terrace_server_load_wait_seconds_total", chosen, by=label)
    loads = rate("terrace_server_loads_total", chosen, by=label)
    board.with_panel(lines(
        "Time to load", f"Average time that the engines of each {label} waited for a load.",
        "s", [(f"{waiting} / ({loads} > 0)", legend)], [(0, "blue"), (1, "orange")]))
