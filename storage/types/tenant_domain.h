// Sharing domains: which namespaces may have objects in the same slab of the arena.
#pragma once
#include <cstdint>
#include <unordered_map>

#include "base/check.h"
#include "base/chunk_key.h"

namespace terrace {

/// The clients that may read each other's objects: a tenant. The server numbers domains from 1.
enum class DomainId : uint32_t {};
inline constexpr DomainId kNoDomain{0};
/// This bit marks the domains of namespaces that the server assigned to no domain.
inline constexpr uint32_t kOwnDomainBit = uint32_t{1} << 31;

/// The domain of a namespace that shares slabs with no other.
constexpr DomainId own_domain_of(NamespaceId ns) {
  return DomainId{static_cast<uint32_t>(ns) | kOwnDomainBit};
}

/// The domain of each namespace. Thread-confined.
class TenantDomains {
 public:
  DomainId of(NamespaceId ns) const {
    const auto it = assigned_.find(static_cast<uint32_t>(ns));
    return it == assigned_.end() ? own_domain_of(ns) : it->second;
  }
  void assign(NamespaceId ns, DomainId domain) {
    TERRACE_CHECK(domain != kNoDomain && static_cast<uint32_t>(domain) < kOwnDomainBit);
    assigned_[static_cast<uint32_t>(ns)] = domain;
  }
  void forget(NamespaceId ns) { assigned_.erase(static_cast<uint32_t>(ns)); }

 private:
  std::unordered_map<uint32_t, DomainId> assigned_;  // by namespace
};
}  // namespace terrace
