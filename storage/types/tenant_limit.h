// The limits that a cluster's quotas set for one node, and the evictions that concern a cluster.
// Values. All sizes are stored bytes.
#pragma once
#include <cstdint>
#include <unordered_map>

#include "storage/types/tenant_domain.h"

namespace terrace {

struct TenantLimit {
  uint64_t quota = 0;  // of the cluster, above 0. No object is larger
  /// Beyond these, a new object evicts others of the tenant. One object may be larger alone.
  uint64_t bytes_max = 0;
  uint64_t kept_bytes = 0;  // the store evicts down to these once, in the background
  bool operator==(const TenantLimit&) const = default;
};
using TenantLimits = std::unordered_map<DomainId, TenantLimit>;

/// Bytes of one tenant that have left the node, and that another node might have kept. A quota of
/// the cluster, a maximum age and a purge hold on every node, so they do not count.
struct DisplacedBytes {
  uint64_t for_space = 0;       // of unclaimed objects, because a tier lacked space
  uint64_t for_node_quota = 0;  // because of namespace_bytes_max or tenant_bytes_max
};
using Displacements = std::unordered_map<DomainId, DisplacedBytes>;
}  // namespace terrace
