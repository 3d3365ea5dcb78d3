"""Pieces of PromQL that the dashboards share.

`$job`, `$node`, `$controller` and `$index` are variables of the dashboards. A ratio has no value
while nothing was asked, so that Grafana shows a gap and not a wrong number."""

RATE = "$__rate_interval"  # for lines
SHOWN = "$__range"  # for single numbers: the time that the dashboard shows


def series(metric: str, *filters: str) -> str:
    """The series of a metric on the chosen nodes. A filter looks like `tier="dram"`."""
    chosen = ", ".join(('job=~"$job"', 'instance=~"$node"', *filters))
    return f"{metric}{{{chosen}}}"


def total(metric: str, *filters: str, by: str = "") -> str:
    """The sum of a gauge."""
    return f"sum{f' by ({by})' if by else ''} ({series(metric, *filters)})"


def mean(metric: str, *filters: str, by: str) -> str:
    """The average of a ratio over the nodes that have one. Others report NaN."""
    return f"avg by ({by}) ({series(metric, *filters)} >= 0)"


def rate(metric: str, *filters: str, by: str = "", over: str = RATE) -> str:
    """The increase of a counter per second, summed."""
    return f"sum{f' by ({by})' if by else ''} (rate({series(metric, *filters)}[{over}]))"


def ratio(part: str, whole: str) -> str:
    return f"{part} / ({whole} > 0)"


def quantile(share: float, histogram: str, *filters: str, by: str, over: str = RATE) -> str:
    """A quantile of a histogram. The comparison drops the quantiles of nothing, which are NaN."""
    buckets = rate(f"{histogram}_bucket", *filters, by=f"le, {by}", over=over)
    return f"histogram_quantile({share}, {buckets}) >= 0"


def hit_ratio(*filters: str, by: str = "", over: str = RATE) -> str:
    """Of the tokens that clients asked for, the share that the cache had."""
    asked = "terrace_server_requested_tokens_total"
    return ratio(rate(asked, 'result="found"', *filters, by=by, over=over),
                 rate(asked, *filters, by=by, over=over))


def saved_per_load(*filters: str, by: str = "", over: str = RATE) -> str:
    """Time to first token saved: computing time avoided, less the time that engines waited."""
    computing = rate("terrace_server_saved_computation_seconds_total", *filters, by=by, over=over)
    waiting = rate("terrace_server_load_wait_seconds_total", *filters, by=by, over=over)
    loads = rate("terrace_server_loads_total", *filters, by=by, over=over)
    return ratio(f"({computing} - {waiting})", loads)


def unless_always_zero(expression: str) -> str:
    """Leaves out each series that is 0 in all the time that the dashboard shows."""
    highest = f"max_over_time(({expression})[{SHOWN}:$__interval] @ end())"
    return f"({expression}) and ({highest} > 0)"


def nodes_up() -> str:
    """For each chosen node, 1 if Prometheus can read it, else 0. `up` alone has every target of
    Prometheus, so this keeps those that were a node within a day."""
    known = f"last_over_time({series('terrace_server_build_info')}[1d])"
    return f"({series('up')} and on (job, instance) {known})"


def of_controllers(metric: str, *filters: str) -> str:
    """The series of a metric on the chosen controllers."""
    chosen = ", ".join(('job=~"$controller"', *filters))
    return f"{metric}{{{chosen}}}"


def of_leader(metric: str, *filters: str) -> str:
    """The same on the controller that leads. The others may know an older state."""
    leads = of_controllers("terrace_controller_leads")
    return f"({of_controllers(metric, *filters)} and on (job, instance) {leads} == 1)"


def of_index_services(metric: str, *filters: str) -> str:
    """The series of a metric on the chosen index services."""
    chosen = ", ".join(('job=~"$index"', *filters))
    return f"{metric}{{{chosen}}}"
