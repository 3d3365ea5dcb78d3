"""Is the cluster whole: its members, its controllers and their certificates."""

from grafana_foundation_sdk.builders import dashboard, timeseries
from panels import NEUTRAL, NONE_IS_GOOD, bars, lines, number
from queries import RATE, nodes_up, of_controllers, of_index_services, of_leader, rate, series
from worst import Worst, grows_with_fleet

DAY_S = 86400
TIME_LEFT = [(0, "red"), (3 * DAY_S, "orange"), (30 * DAY_S, "green")]
NONE_OR_RED = [(0, "green"), (1, "red")]


def members(state: str) -> str:
    chosen = f'state="{state}"'
    return f"sum ({of_leader('terrace_controller_members', chosen)})"


def certificate_seconds_left() -> str:
    nodes = series("terrace_server_tls_certificate_expiry_timestamp_seconds")
    controllers = of_controllers("terrace_controller_tls_certificate_expiry_timestamp_seconds")
    services = of_index_services("terrace_vectors_tls_certificate_expiry_timestamp_seconds")
    return f"({nodes} or {controllers} or {services}) - time()"


def controller_rate(metric: str, by: str) -> str:
    return f"sum by ({by}) (rate({of_controllers(metric)}[{RATE}]))"


def add_state(board: dashboard.Dashboard) -> None:
    """A row of this dashboard and of the overview."""
    board.with_row(dashboard.Row("Is the cluster whole?"))
    board.with_panel(
        number(
            "Nodes",
            "Nodes that Prometheus can read.",
            "short",
            f"sum {nodes_up()}",
            [(0, "red"), (1, "green")],
            4,
            "none",
        )
    )
    board.with_panel(
        number(
            "Dead nodes",
            "Nodes that Prometheus could read within a day, and cannot read now.",
            "short",
            f"sum (1 - {nodes_up()})",
            NONE_OR_RED,
            4,
            "no nodes",
        )
    )
    board.with_panel(
        number(
            "Suspect nodes",
            "Members that the controller does not hear from. They get no new prompts.",
            "short",
            members("suspect"),
            NONE_OR_RED,
            4,
            "no leader",
        )
    )
    board.with_panel(
        number(
            "Draining nodes",
            "Members that serve what they have, and get no new prompts.",
            "short",
            members("draining"),
            NONE_IS_GOOD,
            4,
            "no leader",
        )
    )
    # Nodes that have a cluster view need a leader, also if no controller can be read.
    leaders = (
        f"sum ({of_controllers('terrace_controller_leads')})"
        f" or 0 * count ({series('terrace_cluster_epoch')} > 0)"
    )
    board.with_panel(
        number(
            "Leading controllers",
            "One for each cluster. Without one, all keep the last cluster view.",
            "short",
            leaders,
            [(0, "red"), (1, "green")],
            4,
            "no controller",
        )
    )
    board.with_panel(
        number(
            "Certificates last",
            "Time until the first certificate of a server expires.",
            "s",
            f"min ({certificate_seconds_left()})",
            TIME_LEFT,
            4,
            "no TLS",
        )
    )


def missing_nodes() -> timeseries.Panel:
    states = of_leader("terrace_controller_member_state", 'state!="up"')
    return lines(
        "Nodes that are not up",
        "Dead: Prometheus cannot read the node. The other states come from the controller.",
        "short",
        [
            (f"1 - {nodes_up()}", "{{instance}} dead"),
            (f"max by (node, state) {states}", "{{node}} {{state}}"),
        ],
        stacked=True,
    )


def add_problems(board: dashboard.Dashboard) -> None:
    digests = f"({series('terrace_server_setting_digest')} > 0)"
    board.with_row(dashboard.Row("Do clients get what they should?"))
    for title, description, unit, queries in (
        (
            "Problems",
            "What `terrace cluster status` names, such as refused saves or a limit that is near.",
            "short",
            [(series("terrace_server_problem"), "{{instance}} {{kind}}")],
        ),
        (
            "Late loads and saves",
            "Loads and saved objects per second that miss their deadlines, by the cause.",
            "cps",
            [
                (rate(f"terrace_server_{metric}_total", by="instance, cause"), what)
                for metric, what in (
                    ("load_delays", "{{instance}} loads: {{cause}}"),
                    ("late_saves", "{{instance}} saves: {{cause}}"),
                )
            ],
        ),
        (
            "Settings that differ",
            "1 while the nodes differ in a setting that should be equal.",
            "short",
            [(f"max by (setting) {digests} != bool min by (setting) {digests}", "{{setting}}")],
        ),
        (
            "Unfinished erasing",
            "Purges that a node has not finished, and slabs that a revoked token still maps.",
            "short",
            [
                (series("terrace_server_pending_purges"), "{{instance}} purges"),
                (series("terrace_server_stale_slabs"), "{{instance}} slabs"),
            ],
        ),
    ):
        stacked = grows_with_fleet(queries)  # so the height is that of all nodes
        board.with_panel(lines(title, description, unit, queries, NONE_IS_GOOD, stacked=stacked))


def add_members(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("Members"))
    board.with_panel(
        lines(
            "Members",
            "Members of the cluster view, by state.",
            "short",
            [(f"sum by (state) {of_leader('terrace_controller_members')}", "{{state}}")],
            stacked=True,
        )
    )
    board.with_panel(missing_nodes())
    epochs = series("terrace_cluster_epoch")
    board.with_panel(
        lines(
            "Epoch",
            "The epoch grows with each change of the cluster view. Nodes follow in a second.",
            "none",
            [
                (f"max {of_leader('terrace_controller_cluster_epoch')}", "leader"),
                (f"min ({epochs} > 0)", "oldest of a node"),
            ],
        )
    )
    failures = series("terrace_cluster_heartbeat_failures_total")
    board.with_panel(
        lines(
            "Failed heartbeats",
            "Heartbeats per second of each node that no leader answered.",
            "cps",
            [(f"rate({failures}[{RATE}])", "{{instance}}")],
            NONE_IS_GOOD,
        )
    )


def add_controllers(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("Controllers"))
    board.with_panel(
        lines(
            "Leader",
            "1 for the controller that leads. Cut off: most members are silent at once, so the "
            "leader changes no state.",
            "short",
            [
                (of_controllers("terrace_controller_leads"), "{{instance}} leads"),
                (of_controllers("terrace_controller_cut_off"), "{{instance}} is cut off"),
            ],
            stacked=True,
            worst=None,
        )
    )
    board.with_panel(
        lines(
            "Store failures",
            "Failed calls per second of each controller to its directory or etcd.",
            "cps",
            [
                (
                    controller_rate("terrace_controller_store_failures_total", "instance"),
                    "{{instance}}",
                )
            ],
            NONE_IS_GOOD,
            worst=None,
        )
    )
    board.with_panel(
        lines(
            "Calls",
            "Calls per second to the controllers. They grow with nodes, not with requests.",
            "cps",
            [(controller_rate("terrace_controller_calls_total", "call"), "{{call}}")],
            NEUTRAL,
        )
    )
    board.with_panel(
        bars(
            "Certificates",
            "Time until the certificate of each server expires.",
            "s",
            [(certificate_seconds_left(), "{{instance}}")],
            TIME_LEFT,
            worst=Worst.LOWEST,
        )
    )


def add_index_services(board: dashboard.Dashboard) -> None:
    def per_second(metric: str, by: str, *filters: str) -> str:
        return f"sum by ({by}) (rate({of_index_services(metric, *filters)}[{RATE}]))"

    board.with_row(dashboard.Row("Index services"))
    board.with_panel(
        lines(
            "Index calls",
            "Calls per second to the index services, by result.",
            "cps",
            [(per_second("terrace_vectors_calls_total", "call, result"), "{{call}} {{result}}")],
        )
    )
    buckets = per_second("terrace_vectors_call_seconds_bucket", "le, instance", 'call="search"')
    board.with_panel(
        lines(
            "Slow searches",
            "99 % of the searches take less than this inside the service.",
            "s",
            [(f"histogram_quantile(0.99, {buckets}) >= 0", "{{instance}}")],
        )
    )
    used = of_index_services("terrace_vectors_used_bytes")
    board.with_panel(
        lines(
            "Index memory",
            "Memory of each tenant's entries, on all services.",
            "bytes",
            [(f"sum by (tenant) ({used})", "{{tenant}}")],
            stacked=True,
        )
    )
    dropped = per_second("terrace_vectors_dropped_entries_total", "tenant, reason")
    board.with_panel(
        lines(
            "Dropped entries",
            "Entries per second that expire, or are evicted for lack of memory.",
            "cps",
            [(dropped, "{{tenant}} {{reason}}")],
        )
    )


def add_panels(board: dashboard.Dashboard) -> None:
    add_state(board)
    add_problems(board)
    add_members(board)
    add_controllers(board)
    add_index_services(board)
