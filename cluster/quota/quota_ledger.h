// Adds up what the nodes have of each tenant, and answers each heartbeat with the node's grants.
// docs/design/placement.md describes the rule. Pure: no I/O, no clock; times are those of one
// monotonic clock. Thread-confined.
//
// Nothing of it is stored. A sum that lacks nodes is too low, so it never causes an eviction.
#pragma once
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <unordered_map>

#include "base/clock.h"
#include "cluster/quota/quota_messages.h"
#include "cluster/tenant_rules.h"

namespace terrace {

/// One tenant on all nodes that count, in bytes.
struct TenantSums {
  uint64_t bytes = 0;      // as reported
  uint64_t evictable = 0;  // the part that is not pinned
  uint64_t fresh = 0;      // the part of `evictable` that is in `written`
  uint64_t cut = 0;        // the part that the nodes were told to evict
  uint64_t written = 0;    // between the last two heartbeats of each node
  uint64_t writers = 0;    // nodes with a part in `written`
  uint64_t nodes = 0;      // that report the tenant
};

/// The grant for a node that has just reported `own`, which `sums` includes with no cut. `quota`:
/// above 0.
QuotaGrant grant_quota(uint64_t quota, const TenantSums& sums, const TenantSums& own);

class QuotaLedger {
 public:
  /// A node counts for this long after its heartbeat. A ledger without nodes also waits so long
  /// after the first heartbeat, before it makes grants.
  static constexpr Nanos kReportLifetime = seconds(3);

  struct Report {
    /// Nullopt: a node of release 0.4, which limits each tenant to its share of the weights.
    std::optional<TenantUses> uses;  // each size at most kReportedBytesMax
    double weight = 1;
    uint64_t used_bytes = 0;  // by all tenants
  };
  /// Replaces the node's last report. `quotas`: TenantRules::bytes_max. The work grows with the
  /// tenants of the report, and not with the number of nodes.
  QuotaAnswer report(const std::string& node, const Report& report,
                     const TenantRules::Limits& quotas, Nanos now);
  /// The node counts no more, until its next report.
  void forget(const std::string& node);
  /// Forgets the nodes whose reports have expired. Call it several times a second. O(nodes).
  void tick(Nanos now);

  /// The reported bytes of each tenant that some node knows.
  std::map<std::string, uint64_t> bytes_by_tenant() const;
  /// Whether bytes_by_tenant() includes this node.
  bool has_uses_of(const std::string& node) const;

 private:
  /// What one node adds to the sums of one tenant.
  struct Part {
    TenantSums sums;
    uint64_t added_bytes = 0;  // of its TenantUse
  };
  struct Node {
    Nanos heard_at{0};
    uint64_t weight = 0;  // an integer, so that the sums do not drift
    bool has_uses = false;
    uint64_t used_bytes = 0;
    std::map<std::string, Part> parts;  // by tenant
  };

  static Node node_of(const Report& report, const Node& before, Nanos now);
  void add(const Node& node);
  void subtract(const Node& node);
  uint64_t reserved_for_earlier_nodes(uint64_t quota) const;

  std::unordered_map<std::string, Node> nodes_;
  std::unordered_map<std::string, TenantSums> tenants_;
  uint64_t weights_ = 0;
  // Of the nodes without uses.
  uint64_t earlier_weights_ = 0;
  uint64_t earlier_used_bytes_ = 0;
  Nanos gathers_until_{0};
};
}  // namespace terrace
