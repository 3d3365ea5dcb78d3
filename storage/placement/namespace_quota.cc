#include "storage/placement/namespace_quota.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/limits.h"
#include "storage/catalog/object_catalog.h"
#include "storage/dram/arena.h"
#include "storage/placement/evictor.h"

namespace terrace {

void NamespaceQuota::object_added(uint32_t id, const ObjectFacts& facts) {
  if (id < listed_end_) store_.policy->entered(kQuotaLists, static_cast<uint32_t>(facts.ns), id);
}

void NamespaceQuota::object_unlinked(uint32_t id) {
  if (id < listed_end_) store_.policy->left(kQuotaLists, id);
}

void NamespaceQuota::limit_tenants(TenantLimits limits) {
  own_limits_ = std::move(limits);
  trimmed_.clear();
  if (own_limits_.empty()) return;
  store_.has_quota = true;
  for (const auto& [domain, limit] : own_limits_) {
    if (store_.usage.of(domain).usage.bytes > limit.kept_bytes) trimmed_.insert(domain);
  }
  if (listed_end_ != kNoEntry || !trimmed_.empty()) store_.loop->arm(&timer_, store_.loop->now());
}

/// A store without quotas keeps no lists for them, so they are filled first. Then the tenants that
/// are over their limits lose objects, also if they store nothing more.
void NamespaceQuota::step() {
  constexpr uint32_t kListedMax = 1024;  // in one step
  if (store_.closing()) return;
  bool goes_on = listed_end_ != kNoEntry;
  if (goes_on) {
    const uint32_t end = std::min(store_.index.ids_end(), listed_end_ + kListedMax);
    for (; listed_end_ < end; ++listed_end_) {
      const IndexEntry& entry = store_.index[listed_end_];
      if (!entry.has(IndexEntry::used) || entry.has(IndexEntry::unlinked)) continue;
      store_.policy->entered(kQuotaLists, static_cast<uint32_t>(entry.ns), listed_end_);
      store_.catalog->update_hold(listed_end_);
    }
    if (listed_end_ == store_.index.ids_end()) listed_end_ = kNoEntry;
  } else {
    goes_on = trim_tenants();
  }
  if (goes_on) store_.loop->arm(&timer_, store_.loop->now());
}

bool NamespaceQuota::trim_tenants() {
  constexpr uint64_t kEvictedBytesMax = 16 * kMiB;  // of one tenant in one step
  for (const DomainId domain : std::exchange(trimmed_, {})) {
    const UsageTable::Domain& tenant = store_.usage.of(domain);
    const uint64_t kept = own_limits_.at(domain).kept_bytes;
    if (tenant.usage.bytes <= kept) continue;
    for (const NamespaceId ns : tenant.namespaces) scarce_.insert(static_cast<uint32_t>(ns));
    const uint64_t need = std::min(tenant.usage.bytes - kept, kEvictedBytesMax);
    const uint64_t won = evict_from_tenant(domain, need);
    if (won > 0 && tenant.usage.bytes > kept) trimmed_.insert(domain);
  }
  return !trimmed_.empty();
}

NamespaceQuota::Limit NamespaceQuota::limit_of(NamespaceId ns, bool of_tenant,
                                               uint64_t bytes) const {
  if (!of_tenant) return {false, store_.config.namespace_bytes_max, store_.usage.of(ns)};
  const DomainId domain = store_.domains.of(ns);
  const Limit of_node{true, store_.config.tenant_bytes_max, store_.usage.of(domain).usage};
  const auto own = own_limits_.find(domain);
  if (own == own_limits_.end()) return of_node;
  // The cluster makes room only for bytes that a node has stored, so one object must always fit.
  const uint64_t one_object = std::min(bytes, own->second.quota);
  const uint64_t max = std::max(own->second.bytes_max, one_object);
  if (of_node.max > 0 && of_node.max <= max) return of_node;
  return {true, max, of_node.usage, true};
}

/// Without the present object of this name, which the new one replaces.
QuotaUse NamespaceQuota::use_beside(const ObjectName& name, const NamespaceUsage& usage) const {
  QuotaUse use{usage.bytes, usage.pinned_bytes + usage.in_use_bytes, usage.reserved_bytes};
  if (const uint32_t old = store_.index.find(name.ns, name.key); old != kNoEntry) {
    const IndexEntry& entry = store_.index[old];
    use.stored -= std::min(use.stored, entry.stored_bytes());
    if (entry.stay != IndexEntry::Stay::none)
      use.staying -= std::min(use.staying, entry.stored_bytes());
  }
  return use;
}

Status NamespaceQuota::refusal(NamespaceId ns, uint64_t bytes, const Limit& limit) {
  const std::string whose = limit.of_tenant ? "tenant" : "namespace";
  const std::string option =
      limit.is_own ? "the node's part of the tenant's bytes_max" : whose + "_bytes_max";
  const std::string what =
      (limit.of_tenant ? "quota of the tenant"
                       : "quota of namespace " + std::to_string(static_cast<uint32_t>(ns))) +
      ": the object takes " + std::to_string(bytes) + " bytes, " + option + "=" +
      std::to_string(limit.max);
  const char* const command = limit.is_own ? " with `terrace cluster tenant set --bytes-max`" : "";
  if (bytes > limit.max)
    return error(StatusCode::kResourceExhausted, what + ": raise it" + command);
  return error(StatusCode::kResourceExhausted,
               what + "; " + std::to_string(limit.usage.pinned_bytes) + " bytes of the " + whose +
                   " are pinned and " +
                   std::to_string(limit.usage.in_use_bytes + limit.usage.reserved_bytes) +
                   " are in use by readers, leases and writes; it does not fit beside them, so "
                   "nothing was evicted: unpin objects, try again when they are not in use, or "
                   "raise " +
                   option);
}

/// Evicts from the namespace whose next victim has the lowest value. 0: none has a victim.
uint64_t NamespaceQuota::evict_from_tenant(DomainId domain, uint64_t need) {
  const Nanos now = store_.loop->now();
  std::vector<std::pair<double, NamespaceId>> order;
  for (const NamespaceId ns : store_.usage.of(domain).namespaces) {
    const NamespaceUsage usage = store_.usage.of(ns);
    if (usage.bytes <= usage.pinned_bytes + usage.in_use_bytes) continue;
    for (const uint32_t id :
         first_victims(*store_.policy, kQuotaLists, static_cast<uint32_t>(ns), now, 1))
      order.emplace_back(store_.policy->value(id, now), ns);
  }
  std::ranges::sort(order);
  // The search takes a step for each namespace, so it must free more than one small object.
  need = std::max(need, store_.config.tenant_bytes_max / 1000);
  for (const auto& [value, ns] : order) {
    if (const uint64_t won = store_.evictor->evict_from_namespace(ns, need); won > 0) return won;
  }
  return 0;
}

Status NamespaceQuota::make_room(const ObjectName& name, uint64_t bytes) {
  if (listed_end_ != kNoEntry) return ok_status();
  for (const bool of_tenant : {false, true}) {
    const Limit limit = limit_of(name.ns, of_tenant, bytes);
    if (limit.max > 0 && !plan_quota(use_beside(name, limit.usage), bytes, limit.max))
      return refusal(name.ns, bytes, limit);
  }
  TERRACE_RETURN_IF_ERROR(make_room(name, bytes, limit_of(name.ns, false, bytes)));
  return make_room(name, bytes, limit_of(name.ns, true, bytes));
}

Status NamespaceQuota::make_room(const ObjectName& name, uint64_t bytes, const Limit& limit) {
  if (limit.max == 0) return ok_status();
  const uint64_t excess = plan_quota(use_beside(name, limit.usage), bytes, limit.max).value_or(0);
  const DomainId domain = store_.domains.of(name.ns);
  if (excess == 0 || !store_.arena->fits_after_eviction(domain, bytes)) return ok_status();
  // The object that the new one replaces counts no more, so evicting it would free nothing.
  const uint32_t old = store_.index.find(name.ns, name.key);
  if (old != kNoEntry) store_.catalog->pin(old);
  // After a limit was lowered, the excess may be millions of objects. Each new object then evicts
  // at least its own size.
  const uint64_t need = std::min(excess, bytes);
  uint64_t won = 0;
  while (won < need) {
    const uint64_t now = limit.of_tenant
                             ? evict_from_tenant(domain, excess - won)
                             : store_.evictor->evict_from_namespace(name.ns, excess - won);
    if (now == 0) break;
    won += now;
  }
  if (old != kNoEntry) store_.catalog->unpin(old);
  if (won > 0 && !limit.is_own) store_.displacements[domain].for_node_quota += won;
  return won >= need ? ok_status() : refusal(name.ns, bytes, limit);
}

std::shared_ptr<void> NamespaceQuota::reserve(NamespaceId ns, uint64_t bytes) {
  if (!store_.has_quota) return nullptr;
  store_.usage.add(ns, &NamespaceUsage::reserved_bytes, bytes);
  for (const bool of_tenant : {false, true}) {
    constexpr uint64_t kScarce = 8;
    const Limit limit = limit_of(ns, of_tenant, bytes);
    const uint64_t used = limit.usage.bytes + limit.usage.reserved_bytes;
    if (limit.max > 0 && used > limit.max - limit.max / kScarce)
      scarce_.insert(static_cast<uint32_t>(ns));
  }
  return std::shared_ptr<void>(nullptr, [this, ns, bytes](void*) {
    store_.usage.remove(ns, &NamespaceUsage::reserved_bytes, bytes);
  });
}

std::vector<NamespaceId> NamespaceQuota::take_scarce() {
  std::vector<NamespaceId> out;
  for (const uint32_t number : std::exchange(scarce_, {})) out.push_back(NamespaceId{number});
  return out;
}
}  // namespace terrace
