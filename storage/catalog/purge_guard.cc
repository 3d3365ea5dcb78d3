#include "storage/catalog/purge_guard.h"

#include <algorithm>

#include "base/clock.h"

namespace terrace {
namespace {
/// A stamp by the clock is so old that a purge seldom needs longer to reach the node.
constexpr int64_t kClockStampLagSeconds = 10;

uint64_t lagging_stamp() {
  return purge_stamp_at(unix_seconds() - kClockStampLagSeconds);
}
}  // namespace

PurgeGuard::PurgeGuard() : stamp_after_start_(lagging_stamp() + 1) {}

const NamespaceOwner* PurgeGuard::owner_of(NamespaceId ns) const {
  const auto found = owners_.find(ns);
  return found == owners_.end() ? nullptr : &found->second;
}

uint64_t PurgeGuard::clock_stamp() const {
  return hears_all_ ? 0 : lagging_stamp();
}

uint64_t PurgeGuard::stamp(NamespaceId ns) const {
  const NamespaceOwner* const owner = owner_of(ns);
  const uint64_t carried_out = owner == nullptr ? 0 : rules.stamp(owner->tenant);
  return rules.erasing() ? carried_out : std::max(carried_out, clock_stamp());
}

uint64_t PurgeGuard::stamp_of_put(NamespaceId ns, bool copy) const {
  if (rules.log().purges().empty()) return 0;
  if (copy) return lagging_stamp();
  const NamespaceOwner* const owner = owner_of(ns);
  return owner == nullptr ? 0 : rules.log().newest(owner->tenant);
}

bool PurgeGuard::forbids(NamespaceId ns, const RetentionRecord& kept, uint64_t stamp) const {
  if (rules.log().purges().empty()) return false;
  const NamespaceOwner* const owner = owner_of(ns);
  return owner != nullptr && rules.index()->forbids(owner->tags(kept), stamp);
}

std::chrono::seconds PurgeGuard::max_age(NamespaceId ns) const {
  const NamespaceOwner* const owner = max_ages.empty() ? nullptr : owner_of(ns);
  const auto found = owner == nullptr ? max_ages.end() : max_ages.find(owner->tenant);
  return found == max_ages.end() ? seconds(0) : found->second;
}
}  // namespace terrace
