#include "cluster/quota/quota_follower.h"

#include <algorithm>
#include <utility>

namespace terrace {
namespace {
uint64_t fraction_of_bytes(uint64_t bytes, double fraction) {
  if (fraction >= 1) return bytes;
  return static_cast<uint64_t>(static_cast<double>(bytes) * fraction);
}
}  // namespace

void QuotaFollower::answered(TenantUses reported, QuotaAnswer answer, Nanos now) {
  reported_ = std::move(reported);
  answer_ = std::move(answer);
  answer_ends_ = now + kGrantLifetime;
}

QuotaLimit QuotaFollower::limit(const std::string& tenant, uint64_t quota, const TenantUse& use,
                                double share, Nanos now) {
  const bool has_grants = answer_.kind == QuotaAnswer::Kind::granted && now < answer_ends_;
  if (!has_grants) return limit_without_grant(tenant, quota, use.bytes, share);
  const auto reported = reported_.find(tenant);
  if (reported == reported_.end() && reported_.size() < kReportedTenantsMax) {
    // The tenant is new on this node. The next heartbeat brings its grant.
    holdings_[tenant] = {quota, 0, true};
    return {quota, quota};
  }
  // A controller that has lost its data may have an outdated quota for a moment.
  const auto grant = answer_.grants.find(tenant);
  if (reported == reported_.end() || grant == answer_.grants.end() ||
      grant->second.quota != quota) {
    return limit_without_grant(tenant, quota, use.bytes, share);
  }
  holdings_[tenant] = {quota, 0, true};
  const uint64_t bytes_max = std::min(grant->second.bytes_max, quota);
  const uint64_t added_since = use.added_bytes - reported->second.added_bytes;
  const uint64_t kept = grant->second.kept_bytes + added_since;
  return {bytes_max, std::min(kept, quota)};
}

/// The node keeps what it had, because that may well be within the quota. It grows only up to its
/// share, because the other nodes may do the same.
QuotaLimit QuotaFollower::limit_without_grant(const std::string& tenant, uint64_t quota,
                                              uint64_t bytes, double share) {
  // Such a controller will never order a cut, so the node follows a new or lower quota by itself.
  const bool cuts_alone = answer_.kind == QuotaAnswer::Kind::unaware;
  const Holding first{quota, cuts_alone ? 0 : bytes};
  Holding& holding = holdings_.try_emplace(tenant, first).first->second;
  if (std::exchange(holding.is_granted, false)) holding.bytes = bytes;
  if (cuts_alone) {
    const double change = static_cast<double>(quota) / static_cast<double>(holding.quota);
    holding.bytes = fraction_of_bytes(holding.bytes, change);
  }
  holding.quota = quota;
  const uint64_t by_weight = fraction_of_bytes(quota, share);
  const uint64_t bytes_max = std::clamp(holding.bytes, std::min(by_weight, quota), quota);
  return {bytes_max, cuts_alone ? bytes_max : quota};
}
}  // namespace terrace
