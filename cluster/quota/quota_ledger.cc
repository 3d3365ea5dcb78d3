#include "cluster/quota/quota_ledger.h"

#include <algorithm>
#include <cmath>
#include <utility>

namespace terrace {
namespace {
/// The nodes may exceed a quota by this part of it before their next heartbeats. So a node that has
/// nothing of a full tenant can take new prompts, and the others then evict for them.
constexpr uint64_t kQuotaHeadroomDivisor = 8;
/// A byte shows in all grants after at most so many periods of the heartbeat.
constexpr double kQuotaDelayBeats = 3;
/// With the headroom, it does not overflow.
constexpr uint64_t kCountedQuotaMax = uint64_t{1} << 62;
constexpr double kWeightUnits = 1 << 20;  // of a weight of 1

constexpr uint64_t TenantSums::*kTenantSumFields[] = {
    &TenantSums::bytes,   &TenantSums::evictable, &TenantSums::cut,  &TenantSums::written,
    &TenantSums::writers, &TenantSums::nodes,     &TenantSums::fresh};

/// 0 if `bytes` is within the limit.
uint64_t bytes_above(uint64_t bytes, uint64_t limit) {
  return std::max(bytes, limit) - limit;
}

/// `bytes` * `part` / `whole`, rounded up. `part` is at most `whole`.
uint64_t proportion_of(uint64_t bytes, uint64_t part, uint64_t whole) {
  if (part == 0) return 0;
  const unsigned __int128 product = static_cast<unsigned __int128>(bytes) * part;
  return static_cast<uint64_t>((product + whole - 1) / whole);
}

/// Each node evicts the same fraction of its older bytes, and of its fresh ones only if those do
/// not suffice. The cuts of the other nodes count as done, although their reports do not show them
/// yet. Otherwise the excess would be evicted twice.
uint64_t quota_cut(uint64_t quota, const TenantSums& sums, const TenantSums& own) {
  const uint64_t excess = bytes_above(sums.bytes, quota);
  const uint64_t older = sums.evictable - sums.fresh;
  const uint64_t of_older =
      proportion_of(std::min(excess, older), own.evictable - own.fresh, older);
  const uint64_t of_fresh = proportion_of(bytes_above(excess, older), own.fresh, sums.fresh);
  const uint64_t unassigned = bytes_above(excess, sums.cut);
  return std::min({of_older + of_fresh, unassigned, own.evictable});
}

/// The writers share the part of `free_bytes` that they will need at their present rate. The rest
/// is open to each node, because the controller cannot tell where the next long prompt arrives.
/// That rest counts several times, so any prompt within the quota fits while the tenant writes
/// little.
uint64_t quota_room(uint64_t free_bytes, const TenantSums& sums, bool writes) {
  const double expected = kQuotaDelayBeats * static_cast<double>(sums.written);
  const auto needed = static_cast<uint64_t>(std::min(expected, static_cast<double>(free_bytes)));
  const uint64_t open = bytes_above(free_bytes, needed);
  const uint64_t writers = sums.writers + (writes ? 0 : 1);
  const uint64_t scaled = std::min(open, kCountedQuotaMax / kQuotaHeadroomDivisor);
  return scaled * kQuotaHeadroomDivisor + needed / writers;
}
}  // namespace

QuotaGrant grant_quota(uint64_t quota, const TenantSums& sums, const TenantSums& own) {
  const uint64_t counted = std::min(quota, kCountedQuotaMax);
  const uint64_t cut = quota_cut(counted, sums, own);
  const uint64_t kept = own.bytes - cut;
  const uint64_t ceiling = counted + counted / kQuotaHeadroomDivisor;
  const uint64_t kept_by_all = sums.bytes - sums.cut - cut;
  const uint64_t room = quota_room(bytes_above(ceiling, kept_by_all), sums, own.writers > 0);
  return {quota, kept, std::min(kept + room, quota)};
}

QuotaLedger::Node QuotaLedger::node_of(const Report& report, const Node& before, Nanos now) {
  const double units = std::ceil(report.weight * kWeightUnits);
  Node node;
  node.heard_at = now;
  node.weight = static_cast<uint64_t>(std::clamp(units, 1.0, double{kReportedBytesMax}));
  node.has_uses = report.uses.has_value();
  node.used_bytes = std::min(report.used_bytes, kReportedBytesMax);
  if (!report.uses) return node;
  for (const auto& [tenant, use] : *report.uses) {
    Part& part = node.parts[tenant];
    part.added_bytes = use.added_bytes;
    part.sums.bytes = use.bytes;
    part.sums.evictable = bytes_above(use.bytes, use.pinned_bytes);
    part.sums.nodes = 1;
    const auto earlier = before.parts.find(tenant);
    if (earlier == before.parts.end()) continue;
    const uint64_t written = bytes_above(use.added_bytes, earlier->second.added_bytes);
    part.sums.written = std::min(written, kReportedBytesMax);
    part.sums.fresh = std::min(part.sums.written, part.sums.evictable);
    part.sums.writers = written > 0 ? 1 : 0;
  }
  return node;
}

void QuotaLedger::add(const Node& node) {
  weights_ += node.weight;
  if (!node.has_uses) {
    earlier_weights_ += node.weight;
    earlier_used_bytes_ += node.used_bytes;
  }
  for (const auto& [tenant, part] : node.parts) {
    TenantSums& sums = tenants_[tenant];
    for (const auto field : kTenantSumFields) sums.*field += part.sums.*field;
  }
}

void QuotaLedger::subtract(const Node& node) {
  weights_ -= node.weight;
  if (!node.has_uses) {
    earlier_weights_ -= node.weight;
    earlier_used_bytes_ -= node.used_bytes;
  }
  for (const auto& [tenant, part] : node.parts) {
    TenantSums& sums = tenants_.at(tenant);
    for (const auto field : kTenantSumFields) sums.*field -= part.sums.*field;
    if (sums.nodes == 0) tenants_.erase(tenant);
  }
}

/// The most that the nodes of release 0.4 can have of a tenant.
uint64_t QuotaLedger::reserved_for_earlier_nodes(uint64_t quota) const {
  const uint64_t shares = proportion_of(quota, earlier_weights_, weights_);
  return std::min(shares, earlier_used_bytes_);
}

QuotaAnswer QuotaLedger::report(const std::string& node, const Report& report,
                                const TenantRules::Limits& quotas, Nanos now) {
  if (nodes_.empty()) gathers_until_ = now + kReportLifetime;
  Node& entry = nodes_[node];
  const Node before = std::exchange(entry, node_of(report, entry, now));
  add(entry);
  subtract(before);
  if (now < gathers_until_ || !report.uses) return {QuotaAnswer::Kind::withheld};

  QuotaAnswer answer{QuotaAnswer::Kind::granted};
  for (const auto& [tenant, use] : *report.uses) {
    const auto rule = quotas.find(tenant);
    if (rule == quotas.end() || rule->second.value == 0) continue;
    const uint64_t quota = rule->second.value;
    TenantSums& reported = tenants_.at(tenant);
    TenantSums& own = entry.parts.at(tenant).sums;
    TenantSums all = reported;
    all.bytes += reserved_for_earlier_nodes(quota);
    const QuotaGrant grant = grant_quota(quota, all, own);
    own.cut = use.bytes - grant.kept_bytes;
    reported.cut += own.cut;
    answer.grants[tenant] = grant;
  }
  return answer;
}

void QuotaLedger::forget(const std::string& node) {
  const auto entry = nodes_.extract(node);
  if (entry) subtract(entry.mapped());
}

void QuotaLedger::tick(Nanos now) {
  for (auto at = nodes_.begin(); at != nodes_.end();) {
    if (now - at->second.heard_at < kReportLifetime) {
      ++at;
      continue;
    }
    subtract(at->second);
    at = nodes_.erase(at);
  }
}

std::map<std::string, uint64_t> QuotaLedger::bytes_by_tenant() const {
  std::map<std::string, uint64_t> bytes;
  for (const auto& [tenant, sums] : tenants_) bytes[tenant] = sums.bytes;
  return bytes;
}

bool QuotaLedger::has_uses_of(const std::string& node) const {
  const auto entry = nodes_.find(node);
  return entry != nodes_.end() && entry->second.has_uses;
}
}  // namespace terrace
