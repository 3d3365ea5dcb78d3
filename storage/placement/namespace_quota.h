// Keeps each namespace within namespace_bytes_max, and each tenant within tenant_bytes_max and its
// own limit, over all tiers of this node. A new object evicts the least valuable objects under the
// same limit. Thread-confined.
#pragma once
#include <cstdint>
#include <memory>
#include <unordered_set>
#include <vector>

#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/store_parts.h"
#include "storage/policy/quota_plan.h"
#include "storage/types/object_name.h"
#include "storage/types/tenant_limit.h"

namespace terrace {

class NamespaceQuota final : public CatalogObserver {
 public:
  explicit NamespaceQuota(StoreParts& store)
      : store_(store), listed_end_(store.has_quota ? kNoEntry : 0) {}
  ~NamespaceQuota() override { store_.loop->disarm(&timer_); }

  /// As ChunkStore::limit_tenants.
  void limit_tenants(TenantLimits limits);

  /// Evicts objects until a new object of this name and size fits. kResourceExhausted: it does not
  /// fit beside the objects that must stay, and nothing was evicted. Evicts nothing either if DRAM
  /// has no room for the object.
  Status make_room(const ObjectName& name, uint64_t bytes);
  /// Counts the bytes of a running put or load until the result is destroyed. Destroy it before the
  /// object becomes visible, which then counts itself.
  std::shared_ptr<void> reserve(NamespaceId ns, uint64_t bytes);
  /// The namespaces that reserved space since the last call and have less than an eighth of a
  /// quota free: their next objects evict others.
  std::vector<NamespaceId> take_scarce();

  void object_added(uint32_t id, const ObjectFacts& facts) override;
  void object_unlinked(uint32_t id) override;

 private:
  /// Of a namespace or of its tenant.
  struct Limit {
    bool of_tenant = false;
    uint64_t max = 0;  // 0: none
    NamespaceUsage usage;
    bool is_own = false;  // of limit_tenants()
  };
  void step();
  /// Returns whether some tenant may have more to lose.
  bool trim_tenants();
  /// `bytes`: of the object that wants room.
  Limit limit_of(NamespaceId ns, bool of_tenant, uint64_t bytes) const;
  Status make_room(const ObjectName& name, uint64_t bytes, const Limit& limit);
  QuotaUse use_beside(const ObjectName& name, const NamespaceUsage& usage) const;
  uint64_t evict_from_tenant(DomainId domain, uint64_t need);
  static Status refusal(NamespaceId ns, uint64_t bytes, const Limit& limit);

  StoreParts& store_;
  /// Objects with lower index ids are in the lists of the quotas. kNoEntry: all are.
  uint32_t listed_end_;
  TenantLimits own_limits_;
  std::unordered_set<DomainId> trimmed_;  // they have more than their kept_bytes
  Timer timer_{[this] { step(); }};
  std::unordered_set<uint32_t> scarce_;  // namespaces for take_scarce()
};
}  // namespace terrace
