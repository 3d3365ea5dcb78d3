// Applies the purges that a store knows, and the maximum ages of its tenants, to the objects of its
// namespaces. storage/maintenance/purger.h erases them. Thread-confined.
#pragma once
#include <chrono>
#include <cstdint>
#include <map>
#include <string>
#include <unordered_map>

#include "base/chunk_key.h"
#include "base/purge/purge_rules.h"
#include "storage/format/namespace_owner.h"

namespace terrace {

class PurgeGuard {
 public:
  using MaxAges = std::map<std::string, std::chrono::seconds>;  // by tenant

  PurgeGuard();

  /// No purge selects the objects of a namespace without an owner.
  void set_owner(NamespaceId ns, const NamespaceOwner& owner) { owners_.try_emplace(ns, owner); }
  void forget_owner(NamespaceId ns) { owners_.erase(ns); }
  /// Null: it has none.
  const NamespaceOwner* owner_of(NamespaceId ns) const;
  const std::unordered_map<NamespaceId, NamespaceOwner>& owners() const { return owners_; }
  /// A controller tells this store of all purges. Without one it may never hear of those of other
  /// nodes, so its stamps follow its clock, and later copies are not refused for ever.
  void hears_all_purges() { hears_all_ = true; }
  /// The highest stamp that the store has given out by its clock.
  uint64_t clock_stamp() const;

  /// For a copy that leaves the store now.
  uint64_t stamp(NamespaceId ns) const;
  /// For a put that begins now, and has no stamp of its own. `copy`: as in PutSpec.
  uint64_t stamp_of_put(NamespaceId ns, bool copy) const;
  /// The lowest stamp of a second save. Without a controller, a store that takes claims has
  /// forgotten the purges before its start.
  uint64_t second_save_stamp_min() const { return hears_all_ ? 0 : stamp_after_start_; }
  /// Whether a purge that is newer than `stamp` selects the object.
  bool forbids(NamespaceId ns, const RetentionRecord& kept, uint64_t stamp) const;
  /// Of the namespace's tenant. 0: no limit.
  std::chrono::seconds max_age(NamespaceId ns) const;

  PurgeRules rules;
  MaxAges max_ages;

 private:
  std::unordered_map<NamespaceId, NamespaceOwner> owners_;
  bool hears_all_ = false;
  uint64_t stamp_after_start_;
};
}  // namespace terrace
