// The index service as a program of its own: credentials, store and ports, from start to shutdown.
#pragma once
#include <cstdint>
#include <memory>

#include "base/clock.h"
#include "base/status.h"
#include "server/index/index_config.h"
#include "server/index/index_service.h"
#include "server/service/file_watch.h"
#include "server/service/grpc_server.h"
#include "server/service/serve_metrics.h"

namespace terrace {

/// Members are declared in the order in which they start, and are destroyed in reverse.
class IndexServer {
 public:
  /// Reads the data directory, then listens; calls run on gRPC's threads. `config` is valid.
  /// kUnavailable: a port is in use. Other errors: those of the certificate and of the store.
  static StatusOr<std::unique_ptr<IndexServer>> start(const IndexConfig& config);
  uint16_t port() const { return server_->port(); }
  uint16_t metrics_port() const { return metrics_->port(); }

 private:
  explicit IndexServer(const IndexConfig& config) : config_(config) {}
  Status open();
  /// False: the new files cannot be used, and the old quotas stay in force.
  bool read_quotas();
  void add_metrics(MetricSink* out) const;

  const IndexConfig config_;
  const SystemClock clock_;
  std::unique_ptr<ServerCredentials> credentials_;
  std::unique_ptr<IndexService> service_;
  std::unique_ptr<FileWatch> quota_watch_;
  std::unique_ptr<GrpcServer> server_;
  std::unique_ptr<ScrapeServer> metrics_;
};
}  // namespace terrace
