"""What each node does: requests, clients, puts, traffic. Every line names its node."""
from grafana_foundation_sdk.builders import dashboard

from panels import NEUTRAL, NONE_IS_GOOD, bars, lines, number
from queries import hit_ratio, nodes_up, quantile, rate, ratio, series, total
from worst import Worst

NODE = "{{instance}}"


def node_rate(metric: str, *filters: str, what: str = "", by: str = "") -> tuple[str, str]:
    """A counter's rate for each node and each value of the label `by`, and its legend."""
    legend = " ".join(filter(None, (NODE, by and f"{{{{{by}}}}}", what)))
    return rate(metric, *filters, by=f"instance, {by}" if by else "instance"), legend


def add_shares(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("Each node's share"))
    board.with_panel(lines(
        "Tokens found", "Of the prompts whose new blocks a node gets, the share of the tokens that "
                        "engines could load.",
        "percentunit", [(hit_ratio(by="instance"), NODE)], worst=Worst.LOWEST))
    full = ratio(total("terrace_storage_used_bytes", 'tier!="shared"', by="instance"),
                 total("terrace_storage_capacity_bytes", 'tier!="shared"', by="instance"))
    board.with_panel(lines(
        "Full", "Share of each node's own tiers that is in use.", "percentunit", [(full, NODE)]))


def add_requests(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("Requests"))
    board.with_panel(lines(
        "Requests", "Requests per second that each node answered, by kind.",
        "reqps", [node_rate("terrace_server_operations_total", by="op")]))
    latency, slow = "terrace_server_operation_latency_seconds", [(0, "blue"), (1, "orange")]
    average = ratio(*(rate(f"{latency}_{part}", by="instance, op") for part in ("sum", "count")))
    board.with_panel(lines(
        "Time to answer", "Average time in which each node answered the requests of a kind.",
        "s", [(average, NODE + " {{op}}")], slow))
    # As lines, the buckets of a large fleet would exceed Prometheus' limit of samples.
    board.with_panel(bars(
        "Slowest hundredth",
        "In the last five minutes, 99 % of the requests of a kind were answered faster than this.",
        "s", [(quantile(0.99, latency, by="instance, op", over="5m"), NODE + " {{op}}")], slow))
    board.with_panel(lines(
        "Results", "Requests per second by status code. NOT_FOUND is a miss, not a failure.",
        "reqps", [node_rate("terrace_server_operations_total", by="code")]))
    board.with_panel(lines(
        "Running and waiting", "Requests that run, and those that wait for room on the network.",
        "short", [(series("terrace_server_operations_in_flight"), NODE + " running"),
                  (series("terrace_server_paced_waiting"), NODE + " waiting: {{lane}}")], width=24))


def add_clients(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("Clients and traffic"))
    board.with_panel(lines(
        "Sessions", "Clients that are connected to each node.",
        "short", [(series("terrace_server_sessions"), NODE)]))
    board.with_panel(lines(
        "Traffic", "Bytes per second that each node sent and received, by transport.",
        "binBps",
        [node_rate("terrace_transport_sent_bytes_total", by="transport", what="sent"),
         node_rate("terrace_transport_received_bytes_total", by="transport", what="received")]))
    board.with_panel(lines(
        "Connections closed", "Per second, by reason. Asked and peer_closed are normal.",
        "cps", [node_rate("terrace_transport_closes_total", by="reason")]))
    board.with_panel(lines(
        "Views", "Bytes of each node's memory that engines on the same host read directly.",
        "bytes", [(series("terrace_server_view_bytes"), NODE)]))


def add_puts(board: dashboard.Dashboard) -> None:
    board.with_row(dashboard.Row("Puts"))
    board.with_panel(lines(
        "Puts", "Objects per second that were stored, that were there already, and that were refused.",
        "cps", [node_rate("terrace_storage_puts_committed_total", what="stored"),
                node_rate("terrace_storage_puts_deduplicated_total", what="already there"),
                node_rate("terrace_storage_puts_refused_total", what="refused")]))
    board.with_panel(lines(
        "Bytes stored", "Bytes per second that each node received in puts and verified.",
        "binBps", [node_rate("terrace_server_put_bytes_total")]))
    board.with_row(dashboard.Row("Learning together"))
    board.with_panel(lines(
        "Versions", "Version of the fleet's learned parameters that each node uses.",
        "short", [(series("terrace_server_controller_parameters_version"), NODE)],
        worst=Worst.LOWEST))
    board.with_panel(lines(
        "Nodes without a controller", "1 for a node that no controller answers. It learns alone.",
        "short", [(series("terrace_server_controller_silent"), NODE)], stacked=True))
    board.with_row(dashboard.Row("Event loop"))
    board.with_panel(bars(
        "Event loops", "Nodes by what their event loop uses. Containers often deny io_uring.",
        "short", [(total("terrace_server_event_loop_info", by="backend"), "{{backend}}")], NEUTRAL))
    fallbacks = series("terrace_server_event_loop_info", 'backend!="io_uring"')
    board.with_panel(lines(
        "Nodes without io_uring", "1 for a node whose event loop uses epoll.",
        "short", [(fallbacks, NODE)], stacked=True))


def add_panels(board: dashboard.Dashboard) -> None:
    board.with_panel(number(
        "Running since", "Time since the last restart of a chosen node.",
        "s", f'min({series("terrace_server_uptime_seconds")})', [(0, "orange"), (600, "green")], 8))
    board.with_panel(number(
        "Nodes", "Nodes that Prometheus can read.",
        "short", f"sum {nodes_up()}", [(0, "red"), (1, "green")], 8, "none"))
    board.with_panel(number(
        "Malformed requests", "Connections per second that a node closed because of one.",
        "cps", rate("terrace_server_protocol_errors_total", over="$__range"), NONE_IS_GOOD, 8))
    board.with_panel(number(
        "Late loads", "Loads per second that clients gave up, because the node delivered too little.",
        "ops", rate("terrace_server_late_loads_total", over="$__range"), NONE_IS_GOOD, 8))
    board.with_panel(number(
        "Damaged loads", "Objects per second that failed their checksums in a client.",
        "ops", rate("terrace_server_damaged_loads_total", over="$__range"), NONE_IS_GOOD, 8))
    board.with_panel(number(
        "Slow links", "Pairs of a tenant and a host whose clients avoid a chosen node now.",
        "short", f'sum({series("terrace_server_slow_links")})', NONE_IS_GOOD, 8))
    add_shares(board)
    add_requests(board)
    add_clients(board)
    add_puts(board)
