// Objects that another node should get.
#pragma once
#include <vector>

#include "client/types.h"

namespace terrace {

struct CopyJob {
  NamespaceId ns{};
  std::vector<ChunkKey> keys;  // any number, parents first
  NodeId from{};
  NodeId to{};
  /// True: the copies are replicas, which `to` evicts first. False: `from` leaves, so they take
  /// over its pins, and its durability if `to` has the tier.
  bool keeps_source = true;
};
}  // namespace terrace
