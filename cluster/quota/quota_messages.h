// What a node and its controller tell each other about the quotas of tenants. Values. All sizes are
// stored bytes, with headers and padding.
#pragma once
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>

namespace terrace {

/// Of one heartbeat.
inline constexpr size_t kReportedTenantsMax = 4096;
/// Of one tenant on one node. The sum over kClusterNodesMax nodes does not overflow.
inline constexpr uint64_t kReportedBytesMax = uint64_t{1} << 50;

/// What one node has of one tenant.
struct TenantUse {
  uint64_t bytes = 0;
  uint64_t pinned_bytes = 0;  // the part of `bytes` that the node cannot evict
  uint64_t added_bytes = 0;   // since the node's start, whether or not they are still there
};
using TenantUses = std::map<std::string, TenantUse>;  // by tenant

/// What one node may have of one tenant until its next heartbeat.
struct QuotaGrant {
  uint64_t quota = 0;       // of the cluster, from which the controller has made the grant
  uint64_t kept_bytes = 0;  // of the reported bytes; the node evicts the others
  uint64_t bytes_max = 0;   // beyond these, a new object evicts others
};

struct QuotaAnswer {
  enum class Kind : uint8_t {
    granted,   // each reported tenant with a quota has a grant
    withheld,  // the controller lacks the sums, or does not count this node
    unaware,   // a controller of release 0.4, which never has the sums
  };
  Kind kind = Kind::withheld;
  std::map<std::string, QuotaGrant> grants{};  // by tenant
};
}  // namespace terrace
