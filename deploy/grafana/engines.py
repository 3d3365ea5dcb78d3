"""Does the cache help the engines? From their own metrics, for vLLM and SGLang alike.

An engine here is what Prometheus scrapes: a server, with all its ranks."""

from grafana_foundation_sdk.builders import dashboard
from panels import NEUTRAL, NONE_IS_GOOD, Steps, lines, number
from queries import RATE, SHOWN, nodes_up, ratio

JOBS = 'label_values({__name__=~"(vllm|sglang):terrace_lookups_total"}, job)'
NO_ENGINE = "no engine is scraped"
NOTHING = f"none, or {NO_ENGINE}"
# These three are also in deploy/prometheus/terrace.rules.yml.
LATE_SHARE_MAX = 0.1
SESSIONS_KEPT = 64  # with more nodes, a client connects only to those that it needs
SESSIONS_MIN = 2  # that a busy engine then has: its host's node, and another one
LATE_SHARES: Steps = [(0, "green"), (0.01, "orange"), (LATE_SHARE_MAX, "red")]
ENGINE = "job, instance"


def selector(engine: str, metric: str) -> str:
    return f'{engine}:{metric}{{job=~"$engines"}}'


def of_each(*counters: str, over: str = RATE) -> str:
    """The sum of these counters' rates, in each replica. Each rank of SGLang counts the same
    requests, so its highest rank stands for all."""

    def added(engine: str, names: list[str]) -> str:
        rates = (f"rate({selector(engine, f'terrace_{name}_total')}[{over}])" for name in names)
        return " + ".join(rates)

    of_sglang = added("sglang", [name for name in counters if name != "loads_with_jump"])
    return f"({added('vllm', list(counters))} or max without (tp_rank) ({of_sglang}))"


def summed(*counters: str, by: str = "", over: str = RATE) -> str:
    return f"sum{f' by ({by})' if by else ''} {of_each(*counters, over=over)}"


def gauge(name: str) -> str:
    return f"({selector('vllm', f'terrace_{name}')} or {selector('sglang', f'terrace_{name}')})"


def engines() -> str:
    """A series for each engine that has an adapter."""
    return f"group by ({ENGINE}) {gauge('lookups_total')}"


def loaded_share(over: str) -> str:
    """An engine may count a prompt later than its load, so the ratio can briefly exceed 1."""
    vllm, sglang = (
        f"rate({selector(engine, 'prompt_tokens_total')}[{over}])" for engine in ("vllm", "sglang")
    )
    prompts = f"sum (({vllm} or {sglang}) and on ({ENGINE}) {engines()})"
    return f"clamp_max({ratio(summed('tokens_loaded', over=over), prompts)}, 1)"


def late_share(by: str = "", over: str = RATE) -> str:
    loads = summed("loads_plain", "loads_by_layer", "loads_with_jump", by=by, over=over)
    return f"clamp_max({ratio(summed('loads_late', by=by, over=over), loads)}, 1)"


def declined_share(over: str) -> str:
    declined = summed("tokens_not_worth_loading", over=over)
    return ratio(declined, f"({declined} + {summed('tokens_loaded', over=over)})")


def nodes_missed() -> str:
    """For each engine that has had lookups, the nodes that its worst rank should reach and does
    not. The gauges of an idle engine are old."""
    known, reached = gauge("nodes_known"), gauge("nodes_up")
    missed = f"(({known} <= {SESSIONS_KEPT}) - {reached} or {known} - ({reached} < {SESSIONS_MIN}))"
    return f"(max by ({ENGINE}) {missed} and ({summed('lookups', by=ENGINE, over='5m')} > 0))"


def add_numbers(board: dashboard.Dashboard) -> None:
    def add(  # noqa: PLR0917
        title: str, text: str, unit: str, expression: str, steps: Steps, absent: str
    ) -> None:
        board.with_panel(number(title, text, unit, expression, steps, 4, absent))

    add(
        "Engines",
        "Servers of vLLM or SGLang with Terrace's metrics. If there is none, add their HTTP ports "
        "to Prometheus as in deploy/prometheus/prometheus.yml. SGLang needs --enable-metrics.",
        "short", f"count ({engines()})", [(0, "orange"), (1, "green")], NO_ENGINE,
    )  # fmt: skip
    add(
        "Prompt tokens loaded",
        "Of the tokens of all prompts, the share that engines loaded. They computed the others, or "
        "had them in their own caches.",
        "percentunit", loaded_share(SHOWN), NEUTRAL, "no engine has prompts",
    )  # fmt: skip
    add(
        "Prefill time saved",
        "Seconds of prefill per second that the loaded tokens would have taken. At 1, the cache "
        "does the work of one engine.",
        "suffix: s/s", summed("prefill_seconds_saved", over=SHOWN), NEUTRAL, NO_ENGINE,
    )  # fmt: skip
    add(
        "Late loads",
        "Share of the loads that came too late, so that the engine computed their tokens.",
        "percentunit", late_share(over=SHOWN), LATE_SHARES, "no engine has loads",
    )  # fmt: skip
    add(
        "Declined tokens",
        "Of the tokens that were loaded or declined, the share that engines computed because "
        "loading would have taken longer.",
        "percentunit", declined_share(SHOWN), [(0, "green"), (0.5, "orange")], "no engine has hits",
    )  # fmt: skip
    dead = f"scalar(sum (1 - {nodes_up()}) or vector(0))"
    add(
        "Engines cut off",
        "Engines that fail to reach more nodes than are dead.",
        "short", f"count ({nodes_missed()} > {dead}) or 0 * count ({engines()})",
        [(0, "green"), (1, "red")], NO_ENGINE,
    )  # fmt: skip


def add_gains(board: dashboard.Dashboard) -> None:
    documents = selector("vllm", "terrace_document_tokens_loaded_total")
    board.with_panel(
        lines(
            "Hit tokens by tier",
            "Tokens per second that engines loaded, by the tier that had them at the lookup. "
            "Documents that vLLM reuses have no tier.",
            "cps",
            [
                (summed("tokens_loaded", by="tier"), "{{tier}}"),
                (f"sum (rate({documents}[{RATE}]))", "documents"),
            ],
            stacked=True,
            absent=NOTHING,
        )
    )
    board.with_panel(
        lines(
            "Prefill time saved over time",
            "Seconds of prefill per second that the loaded tokens would have taken, at the speed "
            "that each engine has measured.",
            "suffix: s/s",
            [(summed("prefill_seconds_saved", by="job"), "{{job}}")],
            stacked=True,
            absent=NOTHING,
        )
    )


def add_losses(board: dashboard.Dashboard) -> None:
    for title, description, unit, queries, steps in (
        (
            "Late loads and declined tokens",
            "The shares of the loads that were late, of the tokens that engines declined to load, "
            "and of the lookups that got no answer in time.",
            "percentunit",
            [
                (late_share(), "late loads"),
                (declined_share(RATE), "declined tokens"),
                (ratio(summed("lookups_failed"), summed("lookups")), "failed lookups"),
            ],
            NEUTRAL,
        ),
        (
            "Second saves",
            "Blocks per second that engines saved again, because a full node may have evicted "
            "them. Late: the engine lost them first, so they may be missed.",
            "cps",
            [
                (summed("blocks_second_save"), "sent"),
                (summed("blocks_second_save_late"), "late"),
            ],
            NEUTRAL,
        ),
        (
            "Engines with late loads",
            "Late loads per second of each engine.",
            "cps",
            [(summed("loads_late", by=ENGINE), "{{instance}}")],
            NONE_IS_GOOD,
        ),
        (
            "Nodes that engines do not reach",
            "Nodes that a busy engine knows, but has no session with. With more than "
            f"{SESSIONS_KEPT} nodes, an engine shows only if it reaches at most one.",
            "short",
            [(nodes_missed(), "{{instance}}")],
            NONE_IS_GOOD,
        ),
    ):
        board.with_panel(lines(title, description, unit, queries, steps, absent=NOTHING))


def add_panels(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("Does the cache help the engines?"))
    add_numbers(board)
    add_gains(board)
    add_losses(board)
