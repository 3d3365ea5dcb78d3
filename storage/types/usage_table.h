// What each namespace and each sharing domain holds. Thread-confined.
#pragma once
#include <algorithm>
#include <cstdint>
#include <optional>
#include <unordered_map>
#include <unordered_set>

#include "base/chunk_key.h"
#include "base/clock.h"
#include "storage/types/tenant_domain.h"

namespace terrace {

/// The visible objects of a namespace, or of all namespaces of a domain.
struct NamespaceUsage {
  uint64_t bytes = 0;  // stored, with headers and padding
  uint64_t objects = 0;
  uint64_t added_bytes = 0;  // all that `bytes` has gained in this run
  // The part of `bytes` that eviction may not remove. Counted only with a quota.
  uint64_t pinned_bytes = 0;
  uint64_t in_use_bytes = 0;
  uint64_t reserved_bytes = 0;  // for running puts and loads. Counted only with a quota
  /// Logical bytes that are pinned, or will be by running puts. The limits of pins count these.
  uint64_t pins_bytes = 0;
  uint64_t newest = 0;  // of a namespace: the highest generation, also from an earlier run
  std::optional<Nanos> last_use;  // of a namespace, by the loop's clock; nullopt: not in this run
};

class UsageTable {
 public:
  using Field = uint64_t NamespaceUsage::*;
  struct Domain {
    NamespaceUsage usage;
    std::unordered_set<NamespaceId> namespaces;
  };

  NamespaceUsage of(NamespaceId ns) const {
    const auto it = namespaces_.find(ns);
    return it == namespaces_.end() ? NamespaceUsage() : it->second.usage;
  }
  /// Has only the namespaces that were assigned to the domain.
  const Domain& of(DomainId domain) const {
    static const Domain none;
    const auto it = domains_.find(domain);
    return it == domains_.end() ? none : it->second;
  }
  void add(NamespaceId ns, Field field, uint64_t amount) { namespaces_[ns].add(field, amount); }
  void remove(NamespaceId ns, Field field, uint64_t amount) { add(ns, field, 0 - amount); }
  void used(NamespaceId ns, Nanos now) { namespaces_[ns].usage.last_use = now; }
  /// Counts a new object.
  void stored(NamespaceId ns, uint64_t bytes, uint64_t generation) {
    Entry& entry = namespaces_[ns];
    entry.add(&NamespaceUsage::bytes, bytes);
    entry.add(&NamespaceUsage::added_bytes, bytes);
    entry.add(&NamespaceUsage::objects, 1);
    entry.usage.newest = std::max(entry.usage.newest, generation);
  }
  /// The namespace counts in this domain from now on. Later calls are ignored.
  void assign(NamespaceId ns, DomainId domain) {
    Entry& entry = namespaces_[ns];
    if (entry.domain != nullptr) return;
    entry.domain = &domains_[domain];
    entry.domain->namespaces.insert(ns);
    for (const Field field :
         {&NamespaceUsage::bytes, &NamespaceUsage::objects, &NamespaceUsage::pinned_bytes,
          &NamespaceUsage::in_use_bytes, &NamespaceUsage::reserved_bytes,
          &NamespaceUsage::pins_bytes, &NamespaceUsage::added_bytes}) {
      entry.domain->usage.*field += entry.usage.*field;
    }
  }
  /// The namespace has no objects, and gets none.
  void forget(NamespaceId ns) {
    const auto entry = namespaces_.extract(ns);
    if (entry && entry.mapped().domain != nullptr) entry.mapped().domain->namespaces.erase(ns);
  }

 private:
  struct Entry {
    void add(Field field, uint64_t amount) {
      usage.*field += amount;
      if (domain != nullptr) domain->usage.*field += amount;
    }
    NamespaceUsage usage;
    Domain* domain = nullptr;
  };
  std::unordered_map<NamespaceId, Entry> namespaces_;
  std::unordered_map<DomainId, Domain> domains_;
};
}  // namespace terrace
