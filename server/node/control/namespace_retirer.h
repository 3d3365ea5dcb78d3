// Drops the namespaces of retired models, as server/node/namespaces/retirement_plan.h plans it. It
// has a thread, because dropping writes files. Thread-safe, but not for the loop's thread.
#pragma once
#include <string>
#include <thread>
#include <vector>

#include "kernels/mutex.h"
#include "server/node/namespaces/retirement_plan.h"
#include "server/node/requests/session.h"

namespace terrace {

/// The tenants that have no room for a namespace, and nothing that could retire. Loop thread.
size_t tenants_without_room(const NodeContext& context);

class NamespaceRetirer {
 public:
  /// `context` outlives this object, and its loop runs until then.
  explicit NamespaceRetirer(NodeContext* context);

  /// For a tenant that may create no more namespaces. It may evict the objects of idle models.
  /// Blocks until the tenant has room, or nothing more can retire.
  Status make_room(const std::string& tenant);

 private:
  using Uses = std::vector<NamespaceTable::Use>;
  void run(const std::stop_token& stop);
  Status drop_unused();
  StatusOr<std::vector<NamespaceState>> states_of(const Uses& uses) const;
  Status evict(const std::vector<NamespaceId>& ids) const;
  Status drop(const std::vector<NamespaceId>& ids, const Uses& uses, const char* reason) const;

  NodeContext* const context_;
  Mutex mutex_;          // held during a retirement
  std::jthread thread_;  // the last member, so it ends first
};
}  // namespace terrace
