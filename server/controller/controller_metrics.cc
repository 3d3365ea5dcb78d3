#include "server/controller/controller_metrics.h"

#include <algorithm>

#include "base/version.h"

namespace terrace {
namespace {

void add_member_metrics(const MemberRegistry::Overview& now, MetricSink* out) {
  const std::vector<ClusterMember>& members = now.view.members;
  for (const NodeState state :
       {NodeState::up, NodeState::suspect, NodeState::draining, NodeState::gone}) {
    const auto count = std::count_if(members.begin(), members.end(),
                                     [state](const auto& each) { return each.state == state; });
    out->add_gauge("terrace_controller_members", "Members of the cluster.",
                   static_cast<double>(count), {{"state", name_of(state)}});
  }
  for (const ClusterMember& member : members) {
    out->add_gauge("terrace_controller_member_state", "1 for the state that a member has.", 1,
                   {{"node", member.name}, {"state", name_of(member.state)}});
  }
  out->add_gauge("terrace_controller_cluster_epoch", "Epoch of the newest cluster view.",
                 static_cast<double>(now.view.epoch), {});
  out->add_gauge("terrace_controller_cut_off",
                 "1 while most members are silent. The controller then changes no member's state.",
                 now.cut_off ? 1 : 0, {});
}
}  // namespace

void add_controller_metrics(const ParameterExchange& exchange, const MemberRegistry& members,
                            MetricSink* out) {
  const MemberRegistry::Overview cluster = members.overview();
  if (cluster.leads) add_member_metrics(cluster, out);
  const ParameterExchange::Overview now = exchange.overview();
  out->add_gauge("terrace_controller_leads", "1 while this controller leads.", now.leads ? 1 : 0,
                 {});
  out->add_gauge("terrace_controller_parameters_version",
                 "Newest version of the learned parameters.",
                 now.newest == nullptr ? 0 : static_cast<double>(now.newest->version.number), {});
  out->add_counter("terrace_controller_store_failures_total",
                   "Failed calls of the store: its directory or etcd.",
                   static_cast<double>(now.store_failures + cluster.store_failures), {});
  out->add_gauge("terrace_controller_nodes",
                 "Nodes that have called this controller since its start.",
                 static_cast<double>(now.nodes.size()), {});
  for (const auto& entry : now.nodes) {
    const NodeRecord& record = entry.second;
    const std::string name = "terrace_controller_reports_total";
    const std::string help =
        "Reports of a node's learned parameters, by result: merged, clipped (merged in part) or "
        "refused.";
    const auto count = [&](const char* result, uint64_t reports) {
      out->add_counter(name, help, static_cast<double>(reports),
                       {{"node", entry.first}, {"result", result}});
    };
    count("merged", record.merged - record.clipped);
    count("clipped", record.clipped);
    count("refused", record.refused);
  }
  out->add_gauge("terrace_controller_build_info", "Version of the controller.", 1,
                 {{"version", kVersion}});
}

void add_call_metrics(const ControllerCallCounts& calls, MetricSink* out) {
  const auto count = [out](const char* call, uint64_t number) {
    out->add_counter("terrace_controller_calls_total",
                     "Calls of the controller, including refused calls.",
                     static_cast<double>(number), {{"call", call}});
  };
  count("exchange", calls.exchange);
  count("controller_status", calls.controller_status);
  count("heartbeat", calls.heartbeat);
  count("cluster_status", calls.cluster_status);
  count("set_node_state", calls.set_node_state);
  count("sync_purges", calls.sync_purges);
  count("sync_tenants", calls.sync_tenants);
}

void add_credential_metrics(const NodeTokens& tokens, const ServerCertificate& certificate,
                            MetricSink* out) {
  const char* const name = "terrace_controller_credentials_refused";
  const char* const help =
      "1 while a changed file of tokens or certificates is unusable, and the server keeps the old "
      "content.";
  out->add_gauge(name, help, tokens.refused() ? 1 : 0, {{"file", "tokens"}});
  out->add_gauge(name, help, certificate.refused() ? 1 : 0, {{"file", "certificate"}});
  const TlsCredentials::Shared tls = certificate.now();
  if (tls == nullptr) return;
  out->add_gauge("terrace_controller_tls_certificate_expiry_timestamp_seconds",
                 "When the controller's certificate expires, in seconds since 1970.",
                 static_cast<double>(tls->expires()), {});
}
}  // namespace terrace
