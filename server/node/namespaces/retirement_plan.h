// Plans which namespaces of a tenant the node drops. Pure functions.
#pragma once
#include <cstddef>
#include <span>
#include <string>
#include <vector>

#include "base/chunk_key.h"
#include "base/clock.h"

namespace terrace {

struct NamespaceState {
  NamespaceId id{};
  /// Namespaces with the same weights belong to one model, and retire together. Empty: the
  /// namespace holds no KV, so the node never evicts its objects to drop it.
  std::string weights;
  Nanos idle{0};        // since its last session ended
  bool open = false;    // a session has it
  bool empty = false;   // on this node
  bool pinned = false;  // it has pinned objects
  bool label = false;   // it only names its model, so it leaves last
  uint64_t newest = 0;  // the highest generation of its objects; decides after a restart
  /// It has copies in the shared tier. A model then retires only for a new namespace, because
  /// administrators find and purge it by its namespaces.
  bool shared = false;
};

/// The namespaces that are empty and have been idle for `idle`, as all others of their model.
std::vector<NamespaceId> plan_unused(std::span<const NamespaceState> tenant, Nanos idle);
/// For a tenant at its limit: the empty models without a session. If there are none, the models
/// that have been idle longest, with about `wanted` namespaces. Their objects must be evicted.
std::vector<NamespaceId> plan_room(std::span<const NamespaceState> tenant, size_t wanted);
}  // namespace terrace
