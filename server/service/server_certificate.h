// The certificate of a server program. It is read again when its files change. If the new files
// cannot be used, the program keeps what it had, logs the reason and shows it in a metric.
// Thread-safe.
#pragma once
#include <atomic>
#include <memory>
#include <mutex>

#include "base/status.h"
#include "server/service/file_watch.h"
#include "transport/tls/tls_credentials.h"

namespace terrace {

/// Checks the options tls-certificate, tls-key and tls-client-ca. kInvalidArgument.
Status check_tls_options(const TlsFiles& files);

class ServerCertificate {
 public:
  /// Without a certificate in `files`, the program does not use TLS. Errors as
  /// TlsCredentials::load().
  static StatusOr<std::unique_ptr<ServerCertificate>> start(const TlsFiles& files);

  /// Null: no TLS.
  TlsCredentials::Shared now() const;
  /// Whether the newest files could not be used.
  bool refused() const { return refused_; }

 private:
  explicit ServerCertificate(const TlsFiles& files) : files_(files) {}
  /// False: the new files cannot be used, and the old ones stay in force.
  bool read();

  const TlsFiles files_;
  mutable std::mutex mutex_;
  TlsCredentials::Shared now_;  // guarded by mutex_
  std::atomic<bool> refused_{false};
  std::unique_ptr<FileWatch> watch_;
};
}  // namespace terrace
