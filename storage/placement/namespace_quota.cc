#include "storage/placement/namespace_quota.h"

#include <algorithm>
#include <string>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/dram/arena.h"
#include "storage/placement/evictor.h"

namespace terrace {

void NamespaceQuota::object_added(uint32_t id, const ObjectFacts& facts) {
  store_.policy->entered(kQuotaLists, static_cast<uint32_t>(facts.ns), id);
}

void NamespaceQuota::object_unlinked(uint32_t id) {
  store_.policy->left(kQuotaLists, id);
}

NamespaceQuota::Limit NamespaceQuota::limit_of(NamespaceId ns, bool of_tenant) const {
  if (!of_tenant) return {false, store_.config.namespace_bytes_max, store_.usage.of(ns)};
  return {true, store_.config.tenant_bytes_max, store_.usage.of(store_.domains.of(ns)).usage};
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
  const std::string whose = limit.of_tenant ? "tenant" : "namespace", option = whose + "_bytes_max";
  const std::string what =
      (limit.of_tenant ? "quota of the tenant"
                       : "quota of namespace " + std::to_string(static_cast<uint32_t>(ns))) +
      ": the object takes " + std::to_string(bytes) + " bytes, " + option + "=" +
      std::to_string(limit.max);
  if (bytes > limit.max) return error(StatusCode::kResourceExhausted, what + ": raise it");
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
  if (!store_.config.has_quota()) return ok_status();
  for (const bool of_tenant : {false, true}) {
    const Limit limit = limit_of(name.ns, of_tenant);
    if (limit.max > 0 && !plan_quota(use_beside(name, limit.usage), bytes, limit.max))
      return refusal(name.ns, bytes, limit);
  }
  TERRACE_RETURN_IF_ERROR(make_room(name, bytes, limit_of(name.ns, false)));
  return make_room(name, bytes, limit_of(name.ns, true));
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
  return won >= need ? ok_status() : refusal(name.ns, bytes, limit);
}

std::shared_ptr<void> NamespaceQuota::reserve(NamespaceId ns, uint64_t bytes) {
  if (!store_.config.has_quota()) return nullptr;
  store_.usage.add(ns, &NamespaceUsage::reserved_bytes, bytes);
  for (const bool of_tenant : {false, true}) {
    constexpr uint64_t kScarce = 8;
    const auto [_, max, usage] = limit_of(ns, of_tenant);
    if (max > 0 && usage.bytes + usage.reserved_bytes > max - max / kScarce)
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
