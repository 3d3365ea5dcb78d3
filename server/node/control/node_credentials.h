// The node's certificate and the tokens of its clients. Both are read again when their files
// change. If a new file cannot be used, the node keeps what it had, logs the reason and shows it in
// a metric. Thread-safe.
#pragma once
#include <atomic>
#include <functional>
#include <memory>
#include <mutex>
#include <vector>

#include "base/status.h"
#include "base/system/log.h"
#include "server/node/config/config.h"
#include "server/service/file_watch.h"
#include "server/service/server_certificate.h"

namespace terrace {

class NodeCredentials {
 public:
  using Tokens = std::shared_ptr<const std::vector<TokenConfig>>;
  /// Reads the certificate, if the configuration names one. Errors as TlsCredentials::load().
  static StatusOr<std::unique_ptr<NodeCredentials>> start(const NodeConfig& config);

  /// Null: the node does not use TLS.
  TlsCredentials::Shared tls() const { return certificate_->now(); }
  Tokens tokens() const;
  /// Whether the newest files could not be used.
  bool certificate_refused() const { return certificate_->refused(); }
  bool tokens_refused() const { return tokens_refused_; }
  /// Logs that `peer` was refused, at a limited rate. Returns `why`, which contains no token.
  Status refuse(const std::string& peer, Status why) const;

 private:
  explicit NodeCredentials(const NodeConfig& config);
  /// False: the new file cannot be used, and the old tokens stay in force.
  bool read_tokens();

  const std::vector<std::string> config_files_;
  mutable std::mutex mutex_;
  Tokens tokens_;  // guarded by mutex_
  std::atomic<bool> tokens_refused_{false};
  mutable FaultLog refusals_;
  std::unique_ptr<ServerCertificate> certificate_;
  std::unique_ptr<FileWatch> watch_;
};
}  // namespace terrace
