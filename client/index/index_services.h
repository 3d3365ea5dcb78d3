// Finds the index service of a scope.
//
// A new scope goes to the first service in its rendezvous order. A service that joins later may
// come before that one, so the client asks the first few which of them holds the scope.
#pragma once
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "client/index/grpc_index_link.h"
#include "cluster/candidates.h"

namespace terrace {

/// Thread-safe.
class IndexServices {
 public:
  using Link = std::shared_ptr<IndexLink>;
  /// Returns the endpoints of the services at present, or why there are none. Does not block.
  using Source = std::function<StatusOr<std::vector<std::string>>()>;

  IndexServices(ClientConfig config, Source source)
      : config_(std::move(config)), source_(std::move(source)) {}

  /// The service that holds the scope, or else the one that gets it. Blocks for `timeout` at most.
  /// Fails if no service holds the scope and the first does not answer.
  StatusOr<Link> home_of(const proto::IndexScope& scope, Nanos timeout);
  /// The services that may hold the scope, in its order.
  StatusOr<std::vector<Link>> order_of(const std::string& scope);
  void forget_home(const std::string& scope) {
    const MutexLock lock(&mutex_);
    homes_.erase(scope);
  }

 private:
  struct Home {
    Link link;
    Nanos until{0};
  };
  Status follow_source(Nanos now) TERRACE_REQUIRES(mutex_);

  const ClientConfig config_;
  const Source source_;
  const SystemClock clock_{};
  Mutex mutex_;
  Nanos followed_at_ TERRACE_GUARDED_BY(mutex_){0};
  std::vector<Link> links_ TERRACE_GUARDED_BY(mutex_);            // by endpoint
  std::vector<Candidate> candidates_ TERRACE_GUARDED_BY(mutex_);  // of the links
  std::map<std::string, Home> homes_ TERRACE_GUARDED_BY(mutex_);  // by scope
};
}  // namespace terrace
