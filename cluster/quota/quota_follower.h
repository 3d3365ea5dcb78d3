// Decides how many bytes one node may have of a tenant with a quota: by the controller's grant, or
// without one by what the node has and by its weight. Pure: no I/O, no clock; times are those of
// one monotonic clock. Thread-confined.
#pragma once
#include <cstdint>
#include <map>
#include <string>

#include "base/clock.h"
#include "cluster/quota/quota_messages.h"

namespace terrace {

/// In bytes.
struct QuotaLimit {
  uint64_t bytes_max = 0;   // beyond these, a new object evicts others
  uint64_t kept_bytes = 0;  // the node evicts down to these now
};

class QuotaFollower {
 public:
  /// A grant holds so long after its arrival.
  static constexpr Nanos kGrantLifetime = seconds(3);

  /// Takes the answer to the heartbeat that had `reported`.
  void answered(TenantUses reported, QuotaAnswer answer, Nanos now);
  /// The present limit, which is at most `quota`. `quota`: of the cluster, above 0. `use`: the
  /// present one. `share`: the node's part of all weights, up to 1. Call it after each answer, and
  /// at least once a second.
  QuotaLimit limit(const std::string& tenant, uint64_t quota, const TenantUse& use, double share,
                   Nanos now);
  /// The tenant has no quota any more.
  void forget(const std::string& tenant) { holdings_.erase(tenant); }

 private:
  /// What the node may keep of a tenant while it has no grant.
  struct Holding {
    uint64_t quota = 0;
    uint64_t bytes = 0;
    bool is_granted = false;  // `bytes` is set when the grants end
  };
  QuotaLimit limit_without_grant(const std::string& tenant, uint64_t quota, uint64_t bytes,
                                 double share);

  TenantUses reported_;
  QuotaAnswer answer_;
  Nanos answer_ends_ = Nanos::min();
  std::map<std::string, Holding> holdings_;  // by tenant
};
}  // namespace terrace
