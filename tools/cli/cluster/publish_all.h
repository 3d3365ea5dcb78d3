// The stage of `terrace cluster drain` in which a node publishes its objects in the shared tier.
#pragma once
#include <cstdint>
#include <string>

#include "base/status.h"
#include "tools/cli/connection.h"

namespace terrace {

struct PublishResult {
  uint64_t objects = 0;  // that the node has published during the call
  uint64_t lacking = 0;  // objects of the node that the tier does not have afterwards
  Status status;         // why the call has ended early; `lacking` is then unknown
};

/// Asks the node at this address.
StatusOr<bool> has_shared_tier(const Globals& globals, const std::string& node);
/// Blocks until other nodes can find the published objects, or until the first failure. Shows
/// progress.
PublishResult publish_all(const Globals& globals, const std::string& node);
}  // namespace terrace
