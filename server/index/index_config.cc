#include "server/index/index_config.h"

#include "base/limits.h"
#include "server/service/command_line.h"
#include "server/service/server_certificate.h"

namespace terrace {
namespace {
constexpr char kIndexQuotaName[] = "bytes_max";

std::vector<Option> index_options_of(IndexConfig* c) {
  IndexStoreOptions* const s = &c->store;
  return {
      text("listen-host", "Address on which both ports listen", &c->listen_host),
      number("control-port", "Port of gRPC, for clients. 0 picks a free port", &c->control_port),
      number("metrics-port", "Port of /metrics and /health. 0 picks a free port", &c->metrics_port),
      text("data-directory", "Keep the entries in this directory. Empty, with dev: in memory only",
           &s->directory),
      bytes("memory-bytes", "Memory for the entries of all tenants, at least 1 MiB",
            &s->memory_bytes),
      bytes("tenant-bytes-max",
            "Quota of each tenant without a table [[tenant]], at least 1 MiB. 0: memory_bytes",
            &s->default_quota_bytes),
      bytes("exact-bytes-max", "Size of a scope's vectors up to which a search is exact",
            &s->exact_bytes_max),
      number("binary-entries-min", "Entries of a scope above which binary codes replace its graph",
             &s->binary_entries_min),
      boolean("dev", "Accept every client without a token, as any tenant. For tests", &c->dev),
      text("tls-certificate",
           "Use TLS: PEM file with the certificate, then its intermediate ones. Empty: off",
           &c->tls_certificate),
      text("tls-key", "PEM file with the key of tls_certificate", &c->tls_key),
      text("tls-client-ca",
           "Accept only clients with a certificate that these CAs signed. Empty: all clients",
           &c->tls_client_ca),
      text("log-level", "debug, info, warn, error or off", &c->log_level),
  };
}

ProgramHelp help_of_index() {
  return {"terrace-index", "finds objects of a Terrace cluster by their vectors",
          "  terrace-index --dev\n"
          "  terrace-index --dev --data-directory /var/lib/terrace-index --memory-bytes 16GiB\n"
          "  terrace-index --config /etc/terrace/index.toml\n"};
}
}  // namespace

Status IndexConfig::validate() const {
  if (!dev) TERRACE_RETURN_IF_ERROR(check_tokens(tokens));
  if (!dev && store.directory.empty()) {
    return bad_value("data-directory", "", "name a directory for the entries, or add --dev");
  }
  if (store.memory_bytes < kMiB) {
    return bad_value("memory-bytes", std::to_string(store.memory_bytes), "at least 1MiB");
  }
  const uint64_t quota = store.default_quota_bytes;
  if (quota != 0 && (quota < kMiB || quota > store.memory_bytes)) {
    return bad_value("tenant-bytes-max", std::to_string(quota),
                     "1MiB to memory-bytes=" + std::to_string(store.memory_bytes) + ", or 0");
  }
  return check_tls_options({tls_certificate, tls_key, tls_client_ca});
}

std::map<std::string, uint64_t> IndexConfig::quotas() const {
  std::map<std::string, uint64_t> by_name;
  for (const TenantConfig& tenant : tenants) by_name[tenant.name] = tenant.limit;
  return by_name;
}

Status apply_index_file(const std::string& path, IndexConfig* config) {
  TERRACE_ASSIGN_OR_RETURN(const std::string content, read_tenant_file(path));
  return apply_tenant_toml(content, path, index_options_of(config),
                           {"index service", kIndexQuotaName, &config->tokens, &config->tenants});
}

std::string to_toml(const IndexConfig& config) {
  IndexConfig copy = config;
  return tenant_toml_of(index_options_of(&copy), config.tenants, kIndexQuotaName);
}

StatusOr<IndexConfig> parse_index_options(int argc, const char* const* argv, std::string* help) {
  return parse_options(argc, argv, help_of_index(), index_options_of, apply_index_file, help);
}
}  // namespace terrace
