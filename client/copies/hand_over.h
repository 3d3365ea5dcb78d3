// Hands what a draining node holds over to the other nodes, prompt by prompt.
#pragma once
#include <functional>
#include <map>
#include <span>

#include "base/clock.h"
#include "client/copies/copier.h"

namespace terrace {

/// What a node can take.
struct TargetRoom {
  uint64_t free_bytes = 0;
  /// The value of its next victim, in the unit of the draining node. 0: it has room, or its unit
  /// differs.
  double price = 0;
};

struct HandOverOptions {
  /// Called now and then with the bytes that are done and those of all. False: stop.
  std::function<bool(uint64_t done_bytes, uint64_t all_bytes)> progress{};
  /// A target that is missing here counts as full, and takes objects of any value.
  std::map<NodeId, TargetRoom> rooms{};
  /// How long the nodes may take to connect.
  Nanos patience{0};
};

/// Copies the objects of these namespaces from the node `from` to the client's other nodes that are
/// up, most valuable first. Blocks. Conversations fill the free space of 16 to 20 nodes first, and
/// then spread by weight. Each goes to one node with its whole prefix, and so do all its ranks if
/// they have one session tag or one length. If a node fails, the others get its share. The status
/// is OK if no object has failed; kCancelled: `progress` has stopped it. A second call copies only
/// what is new.
CopyResult hand_over(Client* client, std::span<const NamespaceId> namespaces, NodeId from,
                     const HandOverOptions& options);
}  // namespace terrace
