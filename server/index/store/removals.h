// Plans which entries and scopes leave with a change. It only reads the catalog, so a change that
// cannot be written has removed nothing.
#pragma once
#include <cstdint>
#include <map>
#include <unordered_set>
#include <vector>

#include "server/index/store/catalog.h"

namespace terrace::vectors {

/// Lives under the store's lock.
class Removals {
 public:
  /// `target` is the scope that the change fills. It stays even without entries. May be null.
  explicit Removals(const Scope* target) : target_(target) {}

  /// False if the entry is in the plan already.
  bool add(const Entry& entry);
  /// Adds what the tenant loses first, until freed() reaches `bytes` or nothing is left: scopes
  /// without entries, then entries by rank. Never `spared`. Returns the number of entries.
  uint64_t evict(const Catalog& catalog, const Tenant& tenant, uint64_t bytes, const Entry* spared);
  /// Of entries, and of scopes that evict() has taken.
  uint64_t freed() const { return freed_; }
  /// A scope that is left without entries and notes goes too.
  void write(Change* change) const;

 private:
  struct OfScope {
    std::vector<uint64_t> ids;
    uint64_t bytes = 0;
    bool dropped = false;
  };
  void drop(const Scope& scope);

  const Scope* const target_;
  std::map<const Scope*, OfScope> scopes_;
  std::unordered_set<const Entry*> entries_;
  uint64_t freed_ = 0;
};
}  // namespace terrace::vectors
