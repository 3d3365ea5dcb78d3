#include "server/node/metrics/metrics.h"

#include "base/version.h"
#include "server/index/index_service.h"
#include "server/node/cluster/heartbeat_link.h"
#include "server/node/cluster/link_reports.h"
#include "server/node/learning/controller_link.h"
#include "server/node/learning/prompt_observer.h"
#include "server/node/metrics/accounting_metrics.h"
#include "server/node/metrics/learning_metrics.h"
#include "server/node/metrics/storage_metrics.h"
#include "server/service/listen_port.h"
#include "server/service/metric_sink.h"
#include "server/service/serve_metrics.h"
#include "server/service/server_credentials.h"

namespace terrace {
namespace {

using Labels = MetricSink::Labels;

Labels priority_label(size_t priority) {
  return {{"lane", name_of(static_cast<OpPriority>(priority))}};
}

void add_pacing(const Pacer::Metrics& m, MetricSink* out) {
  for (size_t l = 0; l < kPriorities; ++l) {
    out->counter("terrace_server_paced_bytes_total", "Bytes sent and received, by priority.",
                 m.granted_bytes[l], priority_label(l));
    out->gauge("terrace_server_paced_waiting", "Operations waiting for wire_window_bytes.",
               m.waiting[l], priority_label(l));
  }
  out->gauge("terrace_server_wire_in_flight_bytes", "Bytes in flight to and from clients.",
             m.in_flight_bytes);
  out->gauge("terrace_server_slow_peers", "Clients 8 times slower than the fastest.", m.slow_peers);
}

void add_operations(const NodeCounters& c, MetricSink* out) {
  for (size_t k = 0; k < kOpKinds; ++k) {
    const std::string op = name_of(static_cast<OpKind>(k));
    for (size_t code = 0; code < NodeCounters::kCodes; ++code) {
      if (code != 0 && c.ops[k].by_code[code].get() == 0) continue;
      out->counter("terrace_server_operations_total", "Operations answered, by kind and result.",
                   c.ops[k].by_code[code],
                   {{"op", op}, {"code", name_of(static_cast<StatusCode>(code))}});
    }
    out->histogram("terrace_server_operation_latency_seconds",
                   "Time from the arrival of a request to its answer.", c.ops[k].latency,
                   {{"op", op}});
  }
  for (size_t code = 0; code < NodeCounters::kCodes; ++code) {
    if (code == 0) {
      out->counter("terrace_server_fetch_hits_total", "Keys fetched.", c.fetch_keys_by_code[code]);
    } else if (c.fetch_keys_by_code[code].get() > 0 || code == 5) {
      out->counter("terrace_server_fetch_misses_total", "Keys not fetched, by status code.",
                   c.fetch_keys_by_code[code],
                   {{"reason", name_of(static_cast<StatusCode>(code))}});
    }
  }
  out->counter("terrace_server_lookup_keys_total", "Keys looked up.", c.keys_looked_up);
  out->counter("terrace_server_lookup_keys_found_total", "Keys looked up and found.", c.keys_found);
  for (size_t t = 0; t < kTierCount; ++t) {
    out->counter("terrace_server_fetch_bytes_total", "Bytes sent to clients, by source tier.",
                 c.fetch_bytes_by_tier[t], {{"tier", name_of(static_cast<Tier>(t))}});
  }
  out->counter("terrace_server_put_bytes_total", "Bytes received and verified.", c.put_bytes);
  out->counter("terrace_server_put_mapped_bytes_total",
               "Bytes of puts that the node copied directly from a client's save ring.",
               c.put_mapped_bytes);
  out->counter("terrace_server_leases_refused_total",
               "Lookups answered without a lease, because their session had too many.",
               c.leases_refused);
  out->gauge("terrace_server_leases", "Leases that clients hold.", c.leases);
  out->counter("terrace_server_leases_granted_total", "Leases granted by lookups.",
               c.leases_granted);
  out->gauge("terrace_server_sessions", "Open sessions.", c.sessions);
  out->counter("terrace_server_sessions_opened_total", "Sessions opened.", c.sessions_opened);
  out->counter("terrace_server_sessions_refused_total", "Sessions refused because of sessions_max.",
               c.sessions_refused);
  out->counter("terrace_server_sessions_displaced_total",
               "Idle sessions of other hosts that were closed because of sessions_max.",
               c.sessions_displaced);
  out->gauge("terrace_server_operations_in_flight", "Operations running.", c.operations_in_flight);
  for (size_t l = 0; l < kPriorities; ++l) {
    out->counter("terrace_server_overload_refusals_total", "Operations refused for overload.",
                 c.overload_refusals[l], priority_label(l));
  }
  out->counter("terrace_server_protocol_errors_total",
               "Connections closed because of a malformed request.", c.protocol_errors);
  out->counter("terrace_server_sessions_revoked_total",
               "Sessions that were closed because their token was removed.", c.sessions_revoked);
}

void add_link_reports(const LinkReportMetrics& m, MetricSink* out) {
  out->counter("terrace_server_late_loads_total",
               "Loads from this node that clients have given up.", m.late);
  out->counter("terrace_server_damaged_loads_total",
               "Objects from this node that failed their checksums in a client.", m.damaged);
  out->gauge("terrace_server_slow_links",
             "Pairs of a tenant and a host whose clients avoid this node because of late loads.",
             m.slow_links);
  for (size_t i = 0; i < kDelayCauses; ++i) {
    const Labels cause = {{"cause", name_of(static_cast<DelayCause>(i))}};
    out->counter("terrace_server_load_delays_total", "Late loads, by what they waited for.",
                 m.load_delays[i], cause);
    out->counter("terrace_server_late_saves_total",
                 "Objects whose saves have missed their deadlines, by what they waited for.",
                 m.late_saves[i], cause);
  }
}

void add_health(const HealthGauges& health, MetricSink* out) {
  for (size_t i = 0; i < kProblemNames.size(); ++i) {
    out->gauge("terrace_server_problem", "1 while `terrace cluster status` names this problem.",
               health.problems[i], {{"kind", kProblemNames[i]}});
  }
  for (size_t i = 0; i < kSettingNames.size(); ++i) {
    out->gauge("terrace_server_setting_digest",
               "A number that is equal on nodes with the same setting; 0: the node has none.",
               health.settings[i], {{"setting", kSettingNames[i]}});
  }
  out->gauge("terrace_server_pending_purges", "Purges that the node has not finished.",
             health.pending_purges);
  out->gauge("terrace_server_stale_slabs",
             "Slabs that a revoked token has mapped, and that still wait for new memory.",
             health.stale_slabs);
}

using CounterList = std::vector<std::tuple<const char*, const char*, const Counter*>>;

/// Exports the counters that all transports have, with the transport as label.
void add_transport(const std::string& name, const CounterList& counters, const CounterList& gauges,
                   const std::array<Counter, kCloseReasons>& closes, MetricSink* out) {
  for (const auto& [what, help, count] : counters) {
    out->counter(std::string("terrace_transport_") + what + "_total", help, *count,
                 {{"transport", name}});
  }
  for (const auto& [what, help, value] : gauges) {
    out->gauge(std::string("terrace_transport_") + what, help, *value, {{"transport", name}});
  }
  static constexpr const char* kReasons[kCloseReasons] = {
      "asked", "peer_closed", "bad_frame", "stalled", "handshake", "secret", "full"};
  for (size_t i = 0; i < kCloseReasons; ++i) {
    out->counter("terrace_transport_closes_total", "Connections closed, by reason.", closes[i],
                 {{"transport", name}, {"reason", kReasons[i]}});
  }
}

void add_tcp(const TcpMetrics& m, MetricSink* out) {
  add_transport("tcp",
                {{"received_bytes", "Bytes received.", &m.bytes_in},
                 {"sent_bytes", "Bytes sent.", &m.bytes_out},
                 {"received_messages", "Messages received.", &m.messages_in},
                 {"sent_messages", "Messages sent.", &m.messages_out},
                 {"accepted_connections", "Connections accepted.", &m.accepted},
                 {"zero_copy_sends", "Zero-copy sends requested.", &m.zero_copy_sends},
                 {"zero_copy_fallbacks", "Connections on which the kernel copied anyway.",
                  &m.zero_copy_fallbacks}},
                {{"queued_bytes", "Bytes accepted and not yet sent.", &m.queued_bytes},
                 {"connections", "Open TCP connections.", &m.connections},
                 {"peers", "Connected clients.", &m.peers}},
                m.closes, out);
}

void add_shm(const ShmMetrics& m, MetricSink* out) {
  add_transport("shm",
                {{"received_bytes", "Bytes received.", &m.bytes_in},
                 {"sent_bytes", "Bytes sent.", &m.bytes_out},
                 {"received_messages", "Messages received.", &m.messages_in},
                 {"sent_messages", "Messages sent.", &m.messages_out},
                 {"accepted_connections", "Connections accepted.", &m.accepted},
                 {"bounced_bytes", "Bytes copied through a buffer.", &m.bytes_bounced},
                 {"files_lent", "Slabs mapped by clients.", &m.files_shared}},
                {{"peers", "Connected clients.", &m.peers},
                 {"area_bytes", "Memory shared with clients for transfers.", &m.area_bytes}},
                m.closes, out);
}

void add_rdma(const RdmaMetrics& m, MetricSink* out) {
  add_transport(
      "rdma",
      {{"received_bytes", "Bytes received.", &m.bytes_in},
       {"sent_bytes", "Bytes sent.", &m.bytes_out},
       {"received_messages", "Messages received.", &m.messages_in},
       {"sent_messages", "Messages sent.", &m.messages_out},
       {"bounced_bytes", "Bytes copied through a buffer.", &m.bounced_bytes},
       {"grants", "Memory accesses granted to clients.", &m.grants},
       {"path_failures", "Paths that failed.", &m.path_failures},
       {"paths_skipped", "Attempts to connect a path that failed.", &m.paths_skipped},
       {"paths_restored", "Failed paths that work again.", &m.paths_restored},
       {"spare_paths", "Paths over a slow or distant port, because no other pair worked.",
        &m.spare_paths},
       {"lane_resets", "Queue pairs replaced on a working path.", &m.lane_resets},
       {"registration_failures",
        "Regions that an RDMA card refused to register: see RLIMIT_MEMLOCK.",
        &m.registration_failures}},
      {{"queued_bytes", "Bytes accepted and not yet sent.", &m.queued_bytes},
       {"peers", "Connected clients.", &m.peers},
       {"paths", "Working paths of all clients.", &m.paths_up},
       {"paths_down", "Failed or skipped paths of all clients.", &m.paths_down},
       {"strict_ports", "Ports that refuse relaxed ordering.", &m.strict_ports},
       {"receive_buffers", "Buffers of 8 KiB for messages.", &m.receive_buffers},
       {"registered_bytes", "Memory registered with RDMA cards.", &m.registered_bytes},
       {"registrations_flying", "Registrations in progress; their bytes are copied meanwhile.",
        &m.registrations_flying}},
      m.closes, out);
}

void add_views(const ViewMetrics& m, MetricSink* out) {
  out->gauge("terrace_server_views", "Open views.", m.views);
  out->gauge("terrace_server_views_device", "Open views in GPU memory.", m.device);
  out->gauge("terrace_server_view_bytes", "Memory pinned by views.", m.bytes);
  out->counter("terrace_server_views_granted_total", "Views granted.", m.granted);
  out->counter("terrace_server_views_refused_total", "Views refused because of the quota.",
               m.refused);
  out->counter("terrace_server_views_revoked_total", "Views revoked to make room.", m.revoked);
}

void add_fleet(const ControllerLinkMetrics& m, MetricSink* out) {
  out->gauge("terrace_server_controller_silent",
             "1 while no controller answers. The node then learns alone.", m.silent);
  out->gauge("terrace_server_controller_parameters_version",
             "Version of the controller's learned parameters that the node uses.", m.version);
  out->counter("terrace_server_controller_exchanges_total", "Exchanges with the controller.",
               m.exchanges, {{"result", "ok"}});
  out->counter("terrace_server_controller_exchanges_total", "Exchanges with the controller.",
               m.failures, {{"result", "failed"}});
}

void add_cluster(const HeartbeatMetrics& m, MetricSink* out) {
  out->gauge("terrace_cluster_epoch", "Epoch of the node's cluster view; 0: it has none.", m.epoch);
  out->counter("terrace_cluster_heartbeat_failures_total",
               "Heartbeats that no controller accepted.", m.failures);
  out->gauge("terrace_cluster_controller_silent",
             "1 while heartbeats fail: the node keeps its last cluster view.", m.silent);
}

void add_credentials(const ServerCredentials& credentials, MetricSink* out) {
  const char* const name = "terrace_server_credentials_refused";
  const char* const help =
      "1 while a changed file of tokens or certificates is unusable, and the node keeps the old "
      "content.";
  out->add_gauge(name, help, credentials.tokens_refused() ? 1 : 0, {{"file", "tokens"}});
  const TlsCredentials::Shared tls = credentials.tls();
  if (tls == nullptr) return;
  out->add_gauge(name, help, credentials.certificate_refused() ? 1 : 0, {{"file", "certificate"}});
  out->add_gauge("terrace_server_tls_certificate_expiry_timestamp_seconds",
                 "When the node's certificate expires, in seconds since 1970.",
                 static_cast<double>(tls->expires()), {});
}

void add_all(const NodeContext& context, const TransportMetrics& transports, Nanos started,
             MetricSink* out) {
  add_operations(*context.counters, out);
  add_accounts(context.counters->accounts, context.store->metrics(), out);
  add_learning(context.prompts->metrics(), context.store->metrics(), out);
  add_pacing(context.pacer->metrics(), out);
  add_storage(context.store->metrics(), out);
  out->add_gauge("terrace_server_namespaces", "Namespaces of all tenants.",
                 static_cast<double>(context.namespaces->size()), {});
  out->counter("terrace_server_namespaces_dropped_total",
               "Namespaces of retired models that the node has dropped.",
               context.counters->namespaces_dropped);
  add_tcp(*transports.tcp, out);
  if (transports.shm != nullptr) add_shm(*transports.shm, out);
  if (transports.rdma != nullptr) add_rdma(*transports.rdma, out);
  if (transports.views != nullptr) add_views(*transports.views, out);
  if (transports.device_borrowers != nullptr) {
    out->gauge("terrace_server_device_borrowers", "Clients that map GPU memory of the node.",
               *transports.device_borrowers);
  }
  add_credentials(*context.credentials, out);
  add_link_reports(context.reports->metrics(), out);
  add_health(context.counters->health, out);
  if (context.fleet != nullptr) add_fleet(*context.fleet, out);
  if (context.cluster != nullptr) add_cluster(context.cluster->metrics(), out);
  if (context.index != nullptr) context.index->add_metrics(out);
  const Nanos up = context.loop->now() - started;
  out->add_gauge("terrace_server_uptime_seconds", "Time since start.",
                 static_cast<double>(up.count()) * 1e-9, {});
  out->add_gauge("terrace_server_build_info", "Version of the node.", 1,
                 {{"version", kVersion}, {"node", context.config->node_id}});
  out->add_gauge("terrace_server_event_loop_info", "What the event loop uses: io_uring or epoll.",
                 1, {{"backend", name_of(context.loop->kind())}});
}
}  // namespace

StatusOr<std::unique_ptr<MetricsServer>> MetricsServer::start(const NodeContext* context,
                                                              const TransportMetrics& transports) {
  const NodeConfig& config = *context->config;
  TERRACE_ASSIGN_OR_RETURN(Fd bound,
                           open_port("metrics-port", config.listen_host, config.metrics_port));
  TERRACE_ASSIGN_OR_RETURN(
      std::unique_ptr<ScrapeServer> server,
      ScrapeServer::start(std::move(bound),
                          [context, transports, started = context->loop->now()](MetricSink* out) {
                            add_all(*context, transports, started, out);
                          }));
  return std::unique_ptr<MetricsServer>(new MetricsServer(std::move(server)));
}
MetricsServer::MetricsServer(std::unique_ptr<ScrapeServer> server) : server_(std::move(server)) {}
MetricsServer::~MetricsServer() = default;
uint16_t MetricsServer::port() const {
  return server_->port();
}
}  // namespace terrace
