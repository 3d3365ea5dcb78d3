// A server's certificate, the tokens of its clients, and the tables of its tenants. All are read
// again when their files change. If a new file cannot be used, the server keeps what it had, logs
// the reason and shows it in a metric. Thread-safe.
#pragma once
#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <vector>

#include "base/status.h"
#include "base/system/log.h"
#include "server/service/file_watch.h"
#include "server/service/server_certificate.h"
#include "server/service/tenant_config.h"

namespace terrace {

class ServerCredentials {
 public:
  using Tokens = std::shared_ptr<const std::vector<TokenConfig>>;
  using Tenants = std::shared_ptr<const std::vector<TenantConfig>>;
  /// Reads the certificate, if the configuration names one. Errors as TlsCredentials::load().
  /// `apply_file` reads one of the program's configuration files.
  template <class Config>
  static StatusOr<std::unique_ptr<ServerCredentials>> start(const Config& config,
                                                            Status (*apply_file)(const std::string&,
                                                                                 Config*)) {
    const auto read = [files = config.config_files, apply_file]() -> StatusOr<Tables> {
      Config fresh;
      for (const std::string& file : files) TERRACE_RETURN_IF_ERROR(apply_file(file, &fresh));
      return Tables{std::move(fresh.tokens), std::move(fresh.tenants)};
    };
    std::unique_ptr<ServerCredentials> made(
        new ServerCredentials(config.dev, {config.tokens, config.tenants}, read));
    TERRACE_RETURN_IF_ERROR(made->watch(
        {config.tls_certificate, config.tls_key, config.tls_client_ca}, config.config_files));
    return made;
  }

  /// Whether callers need no token, and may name any tenant.
  bool dev() const { return dev_; }
  /// Null: the server does not use TLS.
  TlsCredentials::Shared tls() const { return certificate_->now(); }
  /// Those of the files and of the cluster. Each change makes a new list, as in tenants().
  Tokens tokens() const;
  Tenants tenants() const;
  /// `tokens`: as in TenantRules of cluster/tenant_rules.h.
  void follow_cluster(std::map<std::string, std::string> tokens);
  /// Whether the newest files could not be used.
  bool certificate_refused() const { return certificate_->refused(); }
  bool tokens_refused() const { return tokens_refused_; }
  /// Logs that `peer` was refused, at a limited rate. Returns `why`, which contains no token.
  Status refuse(const std::string& peer, Status why) const;

 private:
  struct Tables {
    std::vector<TokenConfig> tokens;
    std::vector<TenantConfig> tenants;
  };
  using ReadTokens = std::function<StatusOr<Tables>()>;
  ServerCredentials(bool dev, Tables tables, ReadTokens read);
  void take(Tables tables);
  /// With mutex_.
  void combine_tokens();
  Status watch(const TlsFiles& tls, const std::vector<std::string>& config_files);
  /// False: the new file cannot be used, and the old tokens stay in force.
  bool read_tokens();

  const bool dev_;
  const ReadTokens read_;
  mutable std::mutex mutex_;  // guards the next four
  std::vector<TokenConfig> file_tokens_;
  std::map<std::string, std::string> cluster_tokens_;
  Tokens tokens_;
  Tenants tenants_;
  std::atomic<bool> tokens_refused_{false};
  mutable FaultLog refusals_;
  std::unique_ptr<ServerCertificate> certificate_;
  std::unique_ptr<FileWatch> watch_;
};
}  // namespace terrace
