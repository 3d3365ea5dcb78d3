#include "server/index/index_server.h"

#include <utility>

#include "base/system/log.h"
#include "base/version.h"
#include "server/service/listen_port.h"

namespace terrace {

StatusOr<std::unique_ptr<IndexServer>> IndexServer::start(const IndexConfig& config) {
  std::unique_ptr<IndexServer> server(new IndexServer(config));
  TERRACE_RETURN_IF_ERROR(server->open());
  return server;
}

Status IndexServer::open() {
  if (!config_.dev) {
    for (const std::string& warning : tenants_without_token(config_.tenants, config_.tokens)) {
      log_warning("event=config_without_effect reason=\"{}\"", warning);
    }
  }
  // Before the store opens, which may take long.
  const ServerPort control{"control-port", config_.control_port};
  TERRACE_RETURN_IF_ERROR(
      check_ports(config_.listen_host, {control, {"metrics-port", config_.metrics_port}}));
  TERRACE_ASSIGN_OR_RETURN(credentials_, ServerCredentials::start(config_, apply_index_file));
  IndexStoreOptions options = config_.store;
  options.quota_bytes = config_.quotas();
  TERRACE_ASSIGN_OR_RETURN(service_,
                           IndexService::open(std::move(options), credentials_.get(), &clock_));
  service_->limit_ages(config_.tenants);
  if (!config_.config_files.empty()) {
    quota_watch_ =
        std::make_unique<FileWatch>(config_.config_files, [this] { return read_quotas(); });
  }
  TERRACE_ASSIGN_OR_RETURN(
      server_,
      GrpcServer::start(control, config_.listen_host, [this] { return credentials_->tls(); },
                        !config_.tls_client_ca.empty(), {service_->calls()}));
  TERRACE_ASSIGN_OR_RETURN(Fd bound,
                           open_port("metrics-port", config_.listen_host, config_.metrics_port));
  TERRACE_ASSIGN_OR_RETURN(metrics_,
                           ScrapeServer::start(
                               std::move(bound), [this](MetricSink* out) { add_metrics(out); },
                               [this] { return service_->store().health(); }));
  return ok_status();
}

bool IndexServer::read_quotas() {
  IndexConfig fresh;
  Status status;
  for (const std::string& file : config_.config_files) {
    if (status.ok()) status = apply_index_file(file, &fresh);
  }
  // A file that was emptied by mistake must not take the quotas away.
  if (status.ok() && !config_.dev) status = check_tokens(fresh.tokens);
  if (!status.ok()) {
    log_warning("event=quotas_refused kept=old error=\"{}\"", status.message());
    return false;
  }
  service_->store().set_quotas(fresh.quotas(), config_.store.default_quota_bytes);
  service_->limit_ages(fresh.tenants);
  log_info("event=quotas_read tenants={}", fresh.tenants.size());
  return true;
}

void IndexServer::add_metrics(MetricSink* out) const {
  service_->add_metrics(out);
  out->add_gauge("terrace_vectors_memory_bytes", "Memory for the entries of all tenants.",
                 static_cast<double>(config_.store.memory_bytes), {});
  out->add_gauge("terrace_vectors_build_info", "Version of the index service.", 1,
                 {{"version", kVersion}});
  const char* const name = "terrace_vectors_credentials_refused";
  const char* const help =
      "1 while a changed file of tokens or certificates is unusable, and the server keeps the old "
      "content.";
  out->add_gauge(name, help, credentials_->tokens_refused() ? 1 : 0, {{"file", "tokens"}});
  const TlsCredentials::Shared tls = credentials_->tls();
  if (tls == nullptr) return;
  out->add_gauge(name, help, credentials_->certificate_refused() ? 1 : 0,
                 {{"file", "certificate"}});
  out->add_gauge("terrace_vectors_tls_certificate_expiry_timestamp_seconds",
                 "When the service's certificate expires, in seconds since 1970.",
                 static_cast<double>(tls->expires()), {});
}
}  // namespace terrace
