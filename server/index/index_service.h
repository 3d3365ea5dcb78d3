// The gRPC service Index over a store: it finds the caller's tenant and counts the calls.
// terrace-index and terraced --dev serve it. Thread-safe.
#pragma once
#include <memory>

#include "base/clock.h"
#include "base/status.h"
#include "server/index/store/index_store.h"
#include "server/service/metric_sink.h"
#include "server/service/server_credentials.h"

namespace grpc {
class Service;
}

namespace terrace {

class IndexService {
 public:
  /// Returns when all stored entries can be searched. The pointers outlive the service. Errors as
  /// IndexStore::open().
  static StatusOr<std::unique_ptr<IndexService>> open(IndexStoreOptions options,
                                                      const ServerCredentials* credentials,
                                                      const Clock* clock);
  /// The gRPC server must have ended.
  ~IndexService();

  /// For one gRPC server.
  grpc::Service* calls();
  IndexStore& store() { return *store_; }
  /// Applies the max_age of these tenants, and of no others.
  void limit_ages(const std::vector<TenantConfig>& tenants);
  void add_metrics(MetricSink* out) const;

 private:
  class Calls;
  IndexService(std::unique_ptr<IndexStore> store, const ServerCredentials* credentials,
               const Clock* clock);
  const std::unique_ptr<IndexStore> store_;
  const std::unique_ptr<Calls> calls_;
};
}  // namespace terrace
