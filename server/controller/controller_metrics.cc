#include "server/controller/controller_metrics.h"

#include "base/version.h"

namespace terrace {

void add_controller_metrics(const ParameterExchange& exchange, MetricSink* out) {
  const ParameterExchange::Overview now = exchange.overview();
  out->add_gauge("terrace_controller_leads", "1 while this controller leads.", now.leads ? 1 : 0,
                 {});
  out->add_gauge("terrace_controller_parameters_version", "Newest version of the parameters.",
                 now.newest == nullptr ? 0 : static_cast<double>(now.newest->version.number), {});
  out->add_counter("terrace_controller_store_failures_total",
                   "Failed calls of the store: its directory or etcd.",
                   static_cast<double>(now.store_failures), {});
  out->add_gauge("terrace_controller_nodes", "Nodes that asked since this controller started.",
                 static_cast<double>(now.nodes.size()), {});
  for (const auto& entry : now.nodes) {
    const NodeRecord& record = entry.second;
    const std::string name = "terrace_controller_reports_total";
    const std::string help = "Reports of a node: merged, clipped (merged in part), refused.";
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

void add_credential_metrics(const NodeTokens& tokens, const ServerCertificate& certificate,
                            MetricSink* out) {
  const char* const name = "terrace_controller_credentials_refused";
  const char* const help = "1 while the newest file cannot be used and the old one stays.";
  out->add_gauge(name, help, tokens.refused() ? 1 : 0, {{"file", "tokens"}});
  out->add_gauge(name, help, certificate.refused() ? 1 : 0, {{"file", "certificate"}});
}
}  // namespace terrace
