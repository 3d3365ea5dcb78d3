// The stage of `terrace cluster drain` in which a node publishes its objects in the shared tier.
#pragma once
#include <cstdint>
#include <string>

#include "base/status.h"
#include "tools/cli/connection.h"

namespace terrace {

struct PublishResult {
  uint64_t objects = 0;  // that the node has published during the call
  Status status;         // why the shared tier may still lack some
};

/// Asks the node at this address.
StatusOr<bool> has_shared_tier(const Globals& globals, const std::string& node);
/// Blocks until the shared tier has the node's objects, or until the first failure. Shows progress.
PublishResult publish_all(const Globals& globals, const std::string& node);
}  // namespace terrace
